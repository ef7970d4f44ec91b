"""The session table, which makes commands take effect exactly once.

It records which entries of each client were applied and what their commands returned. Only applied entries change it,
in the order of the log, so it is equal on every member (PROTOCOL 6.3). This file knows neither the time,
nor what a command does.
"""

import enum
import zlib
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

from raftfast.hot import batch as hot_batch
from raftfast.version import since

MAX_WINDOW: Final = 1 << 20

CLOSING: Final = (1 << 64) - 1
"""The sequence number of the entry that closes a session."""

IN_ORDER: Final = 1 << 62
"""The entries of an *ordered* session count from here. Each is applied only right after the number before it."""

SKIPPING: Final = 1 << 63
"""Added to a number of an ordered session, it gives the entry that gives up all numbers up to that one."""

_STAMP_DIGITS: Final = 16
_OWNER_DIGITS: Final = 8

_run = hot_batch.run
_pack_results = hot_batch.pack_results


def stamped_id(random_id: str, commit_index: int, owner: str = "") -> str:
    """Returns the id for a new session. It begins with a committed index and the `owner_tag` of its node."""
    return f"{commit_index:0{_STAMP_DIGITS}x}{owner}{random_id[_STAMP_DIGITS + len(owner) :]}"


def owner_tag(node_id: str) -> str:
    """Returns the digits by which a node knows its sessions, also after a crash."""
    return f"{zlib.crc32(node_id.encode()):0{_OWNER_DIGITS}x}"


def owner_of(client_id: str) -> str:
    """Returns the `owner_tag` in the id of a session. The ids of older releases have random digits there."""
    return client_id[_STAMP_DIGITS : _STAMP_DIGITS + _OWNER_DIGITS]


def _stamp_of(client_id: str, index: int) -> int:
    """Returns the stamp in the id of the entry at `index`. The random ids of older releases count as 0."""
    stamp = int(client_id[:_STAMP_DIGITS], 16)
    return stamp if stamp < index else 0


class EntryStatus(enum.Enum):
    """The status of an entry that the table has not recorded as applied."""

    FRESH = "fresh"
    """The entry must be applied now."""
    TOO_OLD = "too old"
    """The entry is below the window: the table no longer knows whether it was applied, so it is not applied again."""
    NOT_OPEN = "not open"
    """The client has no open session, so none of its entries are applied."""
    OUT_OF_ORDER = "out of order"
    """The entry of an ordered session is not the next one, so it has no effect."""


@dataclass(frozen=True, slots=True)
class Duplicate:
    """The entry was applied before. If its answers are still `kept`, `result` has them, packed."""

    result: bytes | None
    kept: bool


_NO_RESULT: Final = Duplicate(None, kept=True)
_RESULT_DROPPED: Final = Duplicate(None, kept=False)


def _run_apart(
    apply: Callable[[int, bytes], Any], first: int, commands: Sequence[bytes], limit: int, keeps_all: bool
) -> tuple[list[Any], bytes | None]:
    """Applies commands as if each had an entry of its own. Returns their answers, and the newest that fit `limit`."""
    results: list[Any] = []
    stored = [] if keeps_all else results
    dropped = []
    room = free = max(0, limit - 4 * len(commands))
    oldest = 0
    for number, command in enumerate(commands, first):
        results += _run(apply, number, (command,), keeps_all)
        if keeps_all:
            stored.append(results[-1])
        if isinstance(stored[-1], bytes):
            free -= len(stored[-1])
            while free < 0:
                at = len(stored) - 1 if len(stored[-1]) > room else oldest
                oldest += at == oldest
                if stored[at] and isinstance(stored[at], bytes):
                    free += len(stored[at])
                    stored[at] = b""
                    dropped.append(at)
    packed = _pack_results(stored)
    try:
        return results, hot_batch.mark_dropped(packed, dropped) if packed and dropped else packed
    finally:
        del results, stored  # a failed command's traceback keeps this frame


class SessionRecord:
    """The session of one client.

    Bit *i* of `applied` stands for the sequence `greatest - i`. `results` are in the order of the log. If `shared` is
    true, a copy of the table uses the same `results`, which must be copied before they change.
    """

    def __init__(self, last_index: int) -> None:
        self.last_index = last_index
        self.greatest = 0
        self.applied = 1
        self.results: dict[int, bytes | None] = {}
        self.result_bytes = 0
        self.shared = False


class SessionTable:
    """The open sessions, ordered by their last entry in the log, oldest first.

    A session remembers the last `window` sequence numbers. Its stored results take at most `result_bytes`. At most
    `max_sessions` sessions are open. All three limits must be the same on every member.

    Invariants:
    1. `last_index` grows from the first session to the last;
    2. there are at most `max_sessions` sessions;
    3. each session's `applied` has bit 0, and no bit at or above `window` or below sequence 0;
    4. only applied sequences have a stored result, and a session's results fit in `result_bytes`;
    5. at most `max_sessions` closed sessions are remembered, and none of them is open.
    """

    def __init__(self, window: int = 1024, result_bytes: int = 1 << 20, max_sessions: int = 10_000) -> None:
        if not 1 <= window <= MAX_WINDOW or result_bytes < 0 or max_sessions < 1:
            raise ValueError(
                f"invalid session limits: {max_sessions} sessions, window {window}, {result_bytes} result bytes"
            )
        self._window = window
        self._mask = (1 << window) - 1
        self._max_result_bytes = result_bytes
        self._sessions: OrderedDict[str, SessionRecord] = OrderedDict()
        self.revision = 0
        """The number of the last applied command."""
        self._max_sessions = max_sessions
        self._closed: OrderedDict[str, None] = OrderedDict()
        self.floor = 0
        """No session is opened whose id has a lower stamp. From level 3 it is above the stamps of all closed ones."""

    @property
    def has_applied_commands(self) -> bool:
        """Whether a command was ever applied, or a session opened for one."""
        return self.revision > 0 or len(self._sessions) > 0 or self.floor > 0

    def __len__(self) -> int:
        return len(self._sessions)

    def __contains__(self, client_id: object) -> bool:
        return client_id in self._sessions

    def __iter__(self) -> Iterator[str]:
        return iter(self._sessions)

    def apply(
        self,
        apply: Callable[[int, bytes], Any],
        client_id: str | None,
        sequence: int,
        index: int,
        commands: Sequence[bytes],
        is_awaited: bool = True,
    ) -> Any:
        """Applies the commands of an entry exactly once, as `batch.run` does, and records their answers.

        Returns the answers as a list, or what is known of an entry that must not be applied.
        """
        first = self.begin(client_id, sequence, index, len(commands))
        if type(first) is not int:
            return first
        results = _run(apply, first, commands, is_awaited)
        if client_id is not None:
            self.record(client_id, sequence, index, _pack_results(results))
        try:
            return results
        finally:
            del results  # a failed command's traceback keeps this frame, and a cycle would wait for the collector

    def apply_in_order(
        self,
        apply: Callable[[int, bytes], Any],
        client_id: str,
        sequence: int,
        index: int,
        commands: Sequence[bytes],
        is_awaited: bool,
    ) -> Any:
        """Does `apply` for an entry of an ordered session. Its commands share no limit for their answers.

        Unless the entry `is_awaited` here, the list has only the answers that are stored.
        """
        if client_id not in self._sessions:
            return EntryStatus.NOT_OPEN
        expected = self.next_in_order(client_id)
        if sequence > SKIPPING:
            if sequence - SKIPPING >= expected:
                self.record(client_id, sequence - SKIPPING, index, None)
            return _NO_RESULT
        if sequence != expected:
            known = self.status_of(client_id, sequence)
            return EntryStatus.OUT_OF_ORDER if known is EntryStatus.FRESH else known
        first = self.begin(client_id, sequence, index, len(commands))
        results, packed = _run_apart(apply, first, commands, self._max_result_bytes, is_awaited)
        self.record(client_id, sequence, index, packed)
        try:
            return results
        finally:
            del results  # as in `apply`

    def next_in_order(self, client_id: str) -> int:
        """Returns the only sequence that an open ordered session may apply next."""
        return max(self._sessions[client_id].greatest, IN_ORDER) + 1

    def begin(self, client_id: str | None, sequence: int, index: int, count: int) -> Any:
        """Returns the number of the entry's first command if it must be applied now, or else what is known of it.

        The numbers grow from one command to the next. As long as every entry has one command, they are the entries'
        indexes. They depend only on what is applied, so they are equal on every member (PROTOCOL 6.3).
        """
        if client_id is not None:
            session = self._sessions.get(client_id)
            if session is None or sequence != session.greatest + 1:
                known = self.status_of(client_id, sequence)
                if known is not EntryStatus.FRESH:
                    return known
        first = index if index > self.revision else self.revision + 1
        self.revision = first + count - 1
        return first

    def record(self, client_id: str, sequence: int, index: int, result: bytes | None) -> None:
        """Records that a fresh entry was applied at `index` and that its commands returned `result`, packed.

        A result that is larger than `result_bytes` is not stored. Otherwise the session drops its oldest results for
        it. Raises ValueError if the entry is not fresh. The cost is constant on average if the sequences have no gaps.
        """
        session = self._sessions.get(client_id)
        if session is None or sequence < 1:
            raise ValueError(f"entry {client_id}:{sequence} is not fresh")
        if session.shared:
            session.results = session.results.copy()
            session.shared = False
        if sequence == session.greatest + 1:
            session.applied = (session.applied << 1 | 1) & self._mask
            session.greatest = sequence
            gone = session.results.pop(sequence - self._window, None)
            session.result_bytes -= len(gone) if gone else 0
        else:
            self._mark(session, client_id, sequence)
        session.last_index = index
        self._sessions.move_to_end(client_id)
        size = 0 if result is None else len(result)
        if size <= self._max_result_bytes:
            session.results[sequence] = result
            session.result_bytes += size
            if session.result_bytes > self._max_result_bytes:
                self._evict_results(session)

    def revision_after(self, index: int) -> int:
        """Returns the revision of the state whose last entry is `index`. Later commands get greater numbers."""
        return max(self.revision, index)

    def status_of(self, client_id: str, sequence: int) -> EntryStatus | Duplicate:
        """Returns what is known of an entry, without changing anything. Sequence 0 is the opening of the session."""
        session = self._sessions.get(client_id)
        if sequence == 0:
            return EntryStatus.FRESH if session is None else _NO_RESULT
        if session is None:
            return EntryStatus.NOT_OPEN
        age = session.greatest - sequence
        if age < 0:
            return EntryStatus.FRESH
        if age >= self._window:
            return EntryStatus.TOO_OLD
        if not session.applied >> age & 1:
            return EntryStatus.FRESH
        return Duplicate(session.results[sequence], kept=True) if sequence in session.results else _RESULT_DROPPED

    def last_index(self, client_id: str) -> int | None:
        session = self._sessions.get(client_id)
        return None if session is None else session.last_index

    def is_closed_for_good(self, client_id: str, index: int) -> bool:
        """Returns whether a session is not open, and can't be opened by an entry at `index` or later."""
        if client_id in self._sessions:
            return False
        return client_id in self._closed or (self.floor > 0 and _stamp_of(client_id, index) < self.floor)

    def open(self, client_id: str, index: int, level: int = 1) -> bool:
        """Applies `<client-id>:0` and returns whether it opened a session. If there are too many, it closes the oldest.

        A closed session is not opened again: the entry may be a copy of the original opening, and commands that were
        already applied would then be applied again. Below level 3, the table remembers as many closed sessions as may
        be open.
        """
        if client_id in self._sessions:
            self.touch(client_id, index)
            return False
        if level >= since.CLOSED_SESSIONS and self._closed:
            self._closed.clear()
            self.floor = index
        if self.is_closed_for_good(client_id, index):
            return False
        self._sessions[client_id] = SessionRecord(index)
        if len(self._sessions) > self._max_sessions and level >= since.CLOSED_SESSIONS:
            self.close(next(iter(self._sessions)))
        elif len(self._sessions) > self._max_sessions:
            self._close_oldest()
        return True

    def close(self, client_id: str) -> None:
        """Closes a session for good, if it is open. Needs level 3."""
        session = self._sessions.pop(client_id, None)
        if session is not None:
            self.floor = max(self.floor, _stamp_of(client_id, session.last_index) + 1)

    def _close_oldest(self) -> None:
        self._closed[self._sessions.popitem(last=False)[0]] = None
        if len(self._closed) > self._max_sessions:
            self._closed.popitem(last=False)

    def touch(self, client_id: str, index: int) -> None:
        """Marks the client's session, if it is open, as used by the entry at `index`, which applies nothing."""
        session = self._sessions.get(client_id)
        if session is not None:
            session.last_index = index
            self._sessions.move_to_end(client_id)

    def _mark(self, session: SessionRecord, client_id: str, sequence: int) -> None:
        """Marks a sequence as applied that does not follow the greatest one."""
        ahead = sequence - session.greatest
        if ahead > 0:
            self._advance(session, ahead)
        elif -ahead >= self._window or session.applied >> -ahead & 1:
            raise ValueError(f"entry {client_id}:{sequence} is not fresh")
        else:
            session.applied |= 1 << -ahead

    def _advance(self, session: SessionRecord, ahead: int) -> None:
        """Moves the window up by `ahead` and drops the results that leave it."""
        window = self._window
        results = session.results
        if ahead >= window:
            session.applied = 1
            results.clear()
            session.result_bytes = 0
        else:
            session.applied = (session.applied << ahead | 1) & self._mask
            floor = session.greatest - window
            for sequence in range(floor + 1, floor + ahead + 1):
                session.result_bytes -= len(results.pop(sequence, None) or b"")
        session.greatest += ahead

    def _evict_results(self, session: SessionRecord) -> None:
        results = session.results
        while session.result_bytes > self._max_result_bytes:
            oldest = next(iter(results))
            session.result_bytes -= len(results.pop(oldest) or b"")
