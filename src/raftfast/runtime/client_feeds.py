"""A member's side of its clients: sends them committed entries, and forwards their requests (PROTOCOL 17).

Raft knows nothing of clients. Their commands and reads join those of this process. A client that falls behind the log
gets a snapshot, so the member keeps nothing for it but one window of unsent bytes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Protocol

from raftfast.core.member import Member
from raftfast.core.older_clients import ClientLevel
from raftfast.core.replication.feed_messages import (
    BEGIN,
    BYE,
    PIECE,
    POLL,
    REFUSAL,
    WINDOW_BYTES,
    FeedOffer,
    FeedPoll,
    module,
)
from raftfast.core.replication.links import TOOLS
from raftfast.core.severity import WARNING
from raftfast.errors import EntryError, NodeClosed, RaftError, Rejected, StorageError
from raftfast.hot import batch
from raftfast.messages import (
    AppendEntries,
    Message,
    Module,
    Propose,
    Publish,
    ReadIndex,
    ReadIndexNo,
    ReadIndexOk,
    Reject,
)
from raftfast.records import AppFile
from raftfast.version import since

from .install_snapshot_io import Transfers
from .ready import is_ready, waits_for
from .storage import SnapshotFile, Storage
from .world import Jobs, Link, World

__all__ = ["Feeds"]


_SEND_PAUSE = 0.01
"""Seconds between two rounds of entries to the clients that do not wait for any. Fewer messages take less time."""

_PART_BYTES = WINDOW_BYTES // 4
"""Bytes of entries, or of a snapshot, in one message."""

_HEAD_BYTES = 70
"""The term, the type and the client id of an entry line fit into this many bytes."""

_SILENT_TIMEOUTS = 10
"""Node timeouts after which a silent client is dropped, and an unused snapshot is deleted."""

_RETRY_TIMEOUTS = 4
"""Node timeouts after which a snapshot that failed is tried again. Each attempt may pause this member."""

_ORPHAN_TIMEOUTS = 4
"""Node timeouts for which the session of a lost client must be unused. By then none of its commands is open."""


@dataclass(slots=True, eq=False)
class _Snapshot:
    """A snapshot for clients. `file` is None until it is written. `stored` is set if it is the stored state."""

    index: int
    term: int
    used_at: float
    stored: AppFile | None = None
    file: SnapshotFile | None = None


@dataclass(slots=True, eq=False)
class _Feed:
    """One client.

    - `after`: the last entry that it has or was sent. None until it follows this member.
    - `sent`, `acknowledged`: bytes of entries and pieces.
    - `offset`: the next byte of `snapshot` to send.
    - `waiting_bytes`: its commands that wait for room.
    """

    link: Link
    heard_at: float
    program: str = ""
    level: int = since.CLIENTS
    after: int | None = None
    needs_state: bool = False
    sent: int = 0
    acknowledged: int = 0
    snapshot: _Snapshot | None = None
    offset: int = 0
    is_reading: bool = False
    is_closed: bool = False
    partial_bytes: int = 0
    waiting_bytes: int = 0
    sessions: set[str] = field(default_factory=set)

    @property
    def has_window_space(self) -> bool:
        return self.sent - self.acknowledged < WINDOW_BYTES


@dataclass(slots=True, eq=False)
class _Request:
    """Stands for a client's command or read among those of this process, in the place of a future."""

    feed: _Feed
    set_result: Callable[[Any], object]
    set_exception: Callable[[Exception], object]

    def done(self) -> bool:
        return self.feed.is_closed


class FeedsOwner(Jobs, Protocol):
    """The parts and calls of the driver that `Feeds` uses."""

    member: Member
    storage: Storage
    transfers: Transfers
    world: World

    def schedule(self) -> None: ...
    def request_turn(self) -> None: ...


class Feeds:
    """The clients of one member."""

    def __init__(self, driver: FeedsOwner, wake: Callable[[float], None]) -> None:
        """`wake` has `tick` called at that time, at the latest."""
        self.by_link: dict[int, _Feed] = {}
        self.on_publish: Callable[[Publish, Link], None] = lambda message, link: None
        """Called with each message that a client has published."""
        self._driver = driver
        self._member = driver.member
        self._config = driver.member.config
        self._clock = driver.world.clock
        self._wake = wake
        self._by_session: dict[str, _Feed] = {}
        self._seen_commit = 0
        self._send_at = 0.0
        self._is_send_due = False
        self._check_at = 0.0
        self._snapshots: list[_Snapshot] = []
        self._failed_app: AppFile | None = None
        self._failure = ("", 0.0)
        """Why the last snapshot has failed, and until when clients that need one are refused."""
        self._orphans: dict[str, int | None] = {}
        """The sessions of lost clients, each with the index of its last entry at the previous check."""
        self._orphans_at = 0.0
        self._member.on_log_dropped = self._reset
        self._member.older_clients.own = self._levels

    def links(self) -> Iterator[Link]:
        """Yields the links of the clients that follow this member."""
        return (feed.link for feed in self.by_link.values() if feed.after is not None)

    def programs(self) -> set[str]:
        """Returns the digests of the clients' programs."""
        return {feed.program for feed in self.by_link.values() if feed.program}

    def _levels(self) -> list[ClientLevel]:
        return [ClientLevel(feed.level, feed.link.peer_ip) for feed in self.by_link.values()]

    # ------------------------------------------------------------------ links

    def adopt(self, link: Link, message: Message) -> bool:
        """Takes the link from the member if this is the first message of a client. Returns whether it is."""
        if type(message) is not Module or (message.module_id, message.type) != (TOOLS, POLL):
            return False
        infos = self._member.links.infos
        info = infos.get(link.id)
        if info is None or info.outbound or info.node_id is not None:
            return False
        del infos[link.id]
        feed = self.by_link[link.id] = _Feed(link, self._clock())
        if len(self.by_link) > self._config.max_client_nodes:
            self._refuse(feed, f"it has its limit of {self._config.max_client_nodes} clients (max_client_nodes)")
        return True

    def _refuse(self, feed: _Feed, reason: str) -> None:
        self._member.count("clients_refused")
        feed.link.send(module(REFUSAL, reason.encode()))
        self._close(feed, reason)

    def _close(self, feed: _Feed, reason: str) -> None:
        feed.link.close(reason)
        self.on_link_closed(feed.link)

    def on_link_closed(self, link: Link) -> None:
        feed = self.by_link.pop(link.id, None)
        if feed is not None:
            feed.is_closed = True
            self._orphans |= dict.fromkeys(each for each in sorted(feed.sessions) if self._by_session.get(each) is feed)
            self._forget_sessions(feed, set(feed.sessions))

    def on_messages(self, link: Link, messages: list[Message]) -> None:
        feed = self.by_link.get(link.id)
        if feed is None:
            return
        now = feed.heard_at = self._clock()
        for message in messages:
            if feed.is_closed or self._member.closed:
                return
            try:
                self._on_message(feed, message, now)
            except (EntryError, ValueError) as error:
                self._refuse(feed, f"a malformed message: {error}")

    def _on_message(self, feed: _Feed, message: Message, now: float) -> None:
        match message:
            case Module(type=kind) if kind == POLL:
                self._on_poll(feed, FeedPoll.decode(message.data))
            case _ if feed.after is None:
                raise ValueError("the client does not follow this member")
            case Propose():
                self._on_propose(feed, message.entry, now)
            case ReadIndex():
                self._on_read_index(feed, message.number)
            case Publish():
                self.on_publish(message, feed.link)
            case Module(type=kind) if kind == BYE:
                self._close_sessions(sorted(feed.sessions), now)
                self._close(feed, "the client has ended")

    def _on_poll(self, feed: _Feed, poll: FeedPoll) -> None:
        member = self._member
        config = self._config
        refusal = self._refusal() or (self._recent_failure() if poll.needs_state and feed.after is None else "")
        if refusal:
            self._refuse(feed, refusal)
            return
        feed.program = poll.program[:64]
        feed.level = max(poll.level, since.CLIENTS)
        feed.acknowledged = poll.received
        if feed.after is None and poll.after is not None:
            feed.after = poll.after
            feed.needs_state = poll.needs_state
        trouble = ""
        if not is_ready(member):
            trouble = waits_for(member)
        elif member.next_level < since.CLIENTS:
            trouble = f"waiting for the cluster to agree on level {since.CLIENTS}"
        raft = member.raft
        limits = [config.session_window, config.session_result_bytes, config.max_sessions]
        place = (raft.current_term, raft.leader_id, raft.last_applied)
        feed.link.send(
            FeedOffer(member.node_id, member.cluster_id, trouble, *place, limits, member.next_level).encode()
        )
        self._send(feed)

    def _refusal(self) -> str:
        """Returns why this member serves no clients, or an empty text."""
        member = self._member
        if member.state_machine is None:
            return "it has no state machine"
        if member.next_level < since.CLIENTS and is_ready(member):
            levels = [member.own_level, *(info.level for info in member.links.outbound.values())]
            if min(levels) < since.CLIENTS:
                return f"clients need level {since.CLIENTS}: run raftfast 0.3 on all members, and check `max_level`"
        return ""

    # ------------------------------------------------------------------ requests

    def _on_propose(self, feed: _Feed, entry: bytes, now: float) -> None:
        """Adds a client's entry to the proposals of this process, which send it to each leader until it is decided."""
        unpacked = batch.unpack(b"0 " + entry)
        if unpacked is None or unpacked[1] is None:
            raise ValueError("a client may only propose the commands of a session")
        key, client_id, sequence, commands = unpacked
        member = self._member
        proposals = member.proposals
        self._note_session(feed, client_id or "")
        request = _Request(feed, lambda _: None, partial(_reject, feed.link, b"APP " + key))

        def add(now: float) -> None:
            feed.waiting_bytes -= len(entry)
            proposals.add_forwarded(key, entry, request, now)

        feed.waiting_bytes += len(entry)
        try:
            frees_space = (
                proposals.low_disk_reason and not proposals.is_disk_full and all(map(member.frees_disk_space, commands))
            )
            if not sequence or frees_space:
                add(now)
            else:
                proposals.admit(request, 1, len(entry), add, now, wait=True)
        except RaftError as error:
            feed.waiting_bytes -= len(entry)
            request.set_exception(error)
        if feed.waiting_bytes > self._config.max_pending_bytes + self._config.max_frame:
            self._close(feed, "too many of its commands wait for room")
        if proposals.waiting:
            self._driver.schedule()
        else:
            self._driver.request_turn()

    def _on_read_index(self, feed: _Feed, number: int) -> None:
        send = feed.link.send

        def confirm(index: int) -> None:
            self._send(feed)
            send(ReadIndexOk(number, index))

        request = _Request(feed, confirm, lambda _: send(ReadIndexNo(number)))
        self._member.barriers.add_forwarded(request, self._clock())
        self._driver.schedule()

    # ------------------------------------------------------------------ sessions

    def _note_session(self, feed: _Feed, client_id: str) -> None:
        if client_id not in feed.sessions:
            if len(feed.sessions) > 2 * self._config.max_sessions:
                self._forget_sessions(feed, {each for each in feed.sessions if each not in self._member.sessions})
            feed.sessions.add(client_id)
            self._by_session[client_id] = feed
            self._orphans.pop(client_id, None)

    def _forget_sessions(self, feed: _Feed, client_ids: set[str]) -> None:
        feed.sessions -= client_ids
        for client_id in client_ids:
            if self._by_session.get(client_id) is feed:
                del self._by_session[client_id]

    def _close_sessions(self, client_ids: list[str], now: float) -> None:
        for client_id in client_ids:
            self._member.proposals.close_session(client_id, now)
            self._driver.schedule()

    def _close_orphans(self, now: float) -> None:
        """Closes the sessions of lost clients that were not used since the last call.

        Such a client may follow another member by now. It then opens a new session for its next command.
        """
        before = self._orphans
        last_index = self._member.sessions.last_index
        self._orphans = {client_id: index for client_id in before if (index := last_index(client_id)) is not None}
        self._close_sessions([each for each, index in self._orphans.items() if index == before[each]], now)

    # ------------------------------------------------------------------ entries

    def on_commit(self) -> None:
        """Sends newly committed entries: at once to the clients that proposed them, and soon to the others.

        Call it before they are applied, so that the member and its clients apply them at the same time.
        """
        raft = self._member.raft
        first = max(self._seen_commit, raft.last_applied, raft.log.boundary_index) + 1
        self._seen_commit = raft.commit_index
        if first > raft.commit_index:
            return
        for line in raft.log.lines(first, raft.commit_index + 1) if self._by_session else ():
            identity = line[:_HEAD_BYTES].split(b" ", 3)[2:3]
            feed = self._by_session.get(b"".join(identity).partition(b":")[0].decode("latin-1"))
            if feed is not None:
                self._send(feed)
        now = self._clock()
        if now >= self._send_at:
            self._send_to_all(now)
        elif not self._is_send_due:
            self._is_send_due = True
            self._wake(self._send_at)

    def _send_to_all(self, now: float) -> None:
        self._is_send_due = False
        sent = [self._send(feed) for feed in list(self.by_link.values())]
        if any(sent):
            self._send_at = now + min(_SEND_PAUSE, self._config.trim_keep_time / 4)  # before entries are trimmed

    def _send(self, feed: _Feed) -> bool:
        """Sends what the client lacks, as far as its window allows. Returns whether there were entries."""
        member = self._member
        raft = member.raft
        log = raft.log
        if feed.after is None or feed.is_closed or not feed.has_window_space:
            return False
        if feed.needs_state or feed.after < log.boundary_index:
            self._begin_snapshot(feed, feed.after)
        if feed.needs_state:
            return False
        self._send_piece(feed)
        before = feed.after
        while feed.after < raft.commit_index and feed.has_window_space:
            terms, lines = log.entries(feed.after + 1, raft.commit_index + 1, _PART_BYTES)
            previous = (feed.after, log.term_at(feed.after))
            feed.after += len(lines)
            feed.sent += sum(map(len, lines))
            feed.link.send(AppendEntries(member.node_id, raft.current_term, *previous, feed.after, terms, lines))
        return feed.after > before

    # ------------------------------------------------------------------ snapshots

    def _begin_snapshot(self, feed: _Feed, least_index: int) -> None:
        """Starts to send a snapshot, unless this member must catch up first. Clients that start together share one."""
        member = self._member
        feed.needs_state = True
        feed.snapshot = None
        least_index = max(least_index, member.raft.log.boundary_index)
        if not self._snapshots or self._snapshots[-1].index < least_index:
            if member.raft.last_applied < max(least_index, member.ahead.index) or member.installing:
                return
            if refusal := self._recent_failure():
                self._refuse(feed, refusal)
                return
            try:
                self._make_snapshot(least_index)
            except Exception as error:  # also of the user's `snapshot`: no client may end its member
                refusal = f"it can't write a snapshot: {error}"
                self._note_failure(refusal)
                self._refuse(feed, refusal)
                return
        snapshot = feed.snapshot = self._snapshots[-1]
        snapshot.used_at = self._clock()
        feed.needs_state = False
        feed.after = snapshot.index
        feed.offset = 0
        feed.link.send(module(BEGIN, b"%d %d" % (snapshot.index, snapshot.term)))

    def _make_snapshot(self, least_index: int) -> None:
        """Opens the stored state if it is new enough, which costs no pause. Otherwise writes the present one."""
        driver = self._driver
        transfers = driver.transfers
        stored = driver.storage.stored_state
        if transfers.can_send(stored) and stored.last_applied >= least_index and stored.app != self._failed_app:
            snapshot = _Snapshot(stored.last_applied, stored.snapshot_term, self._clock(), stored.app)
            driver.run("pieces", partial(_attempt, transfers.open_stored, stored), partial(self._on_file, snapshot))
        elif self._member.proposals.is_disk_full:
            raise StorageError(self._member.proposals.low_disk_reason)
        else:
            capture = self._member.capture()
            snapshot = _Snapshot(capture.index, capture.term, self._clock())
            self._member.count("snapshots_for_clients")
            write = partial(_attempt, transfers.write_snapshot, capture)
            driver.run_state(write, partial(self._on_file, snapshot), capture.live)
        self._snapshots.append(snapshot)

    def _on_file(self, snapshot: _Snapshot, file: SnapshotFile | Exception) -> None:
        if not isinstance(file, Exception):
            snapshot.file = file
            self._send_to_all(self._clock())
        else:
            self._give_up(snapshot, f"it can't write a snapshot: {file}")

    def _send_piece(self, feed: _Feed) -> None:
        snapshot = feed.snapshot
        if snapshot is None or snapshot.file is None or feed.is_reading:
            return
        total = snapshot.file.total

        def send(data: bytes | Exception) -> None:
            feed.is_reading = False
            if isinstance(data, Exception):
                self._give_up(snapshot, f"it can't read its snapshot: {data}")
            elif feed.snapshot is snapshot and not feed.is_closed:
                feed.offset += len(data)
                feed.sent += len(data)
                feed.link.send(module(PIECE, data))
                if feed.offset == total:
                    feed.snapshot = None
                    feed.link.send(module(PIECE))
            self._send(feed)

        feed.is_reading = True
        self._driver.run("pieces", partial(_attempt, snapshot.file.read, feed.offset, _PART_BYTES), send)

    def _give_up(self, snapshot: _Snapshot, reason: str) -> None:
        """Drops a snapshot that failed. Its clients get a new one if it was the stored state, and else are refused."""
        if snapshot not in self._snapshots:
            return
        self._delete(snapshot)
        self._failed_app = snapshot.stored  # a rewrite may have replaced it
        if snapshot.stored is None:
            self._note_failure(reason)
        for feed in [feed for feed in self.by_link.values() if feed.snapshot is snapshot]:
            if snapshot.stored is None:
                self._refuse(feed, reason)
            else:
                self._begin_snapshot(feed, snapshot.index)

    def _note_failure(self, reason: str) -> None:
        self._failure = (reason, self._clock() + _RETRY_TIMEOUTS * self._config.node_timeout)
        self._driver.world.log(WARNING, f"this member refuses a client: {reason}")

    def _recent_failure(self) -> str:
        """Returns why a snapshot has failed lately, or an empty text."""
        reason, until = self._failure
        return reason if self._clock() < until else ""

    def _delete(self, snapshot: _Snapshot) -> None:
        self._snapshots.remove(snapshot)
        if snapshot.file is not None:
            self._driver.transfers.release_snapshot(snapshot.file)

    # ------------------------------------------------------------------ time

    def tick(self, now: float) -> None:
        """Sends the entries that are due, and drops silent clients with what they leave behind."""
        if self._is_send_due:
            if now >= self._send_at:
                self._send_to_all(now)
            else:
                self._wake(self._send_at)
        timeout = self._config.node_timeout
        if now >= self._check_at and (self.by_link or self._snapshots):
            was_paused = now > self._check_at + timeout
            self._check_at = now + timeout / 2
            self._drop_unused(now, was_paused)
        if now >= self._orphans_at and self._orphans:
            self._orphans_at = now + _ORPHAN_TIMEOUTS * timeout
            self._close_orphans(now)

    def _drop_unused(self, now: float, was_paused: bool) -> None:
        long_ago = now - _SILENT_TIMEOUTS * self._config.node_timeout
        for feed in list(self.by_link.values()):
            if was_paused or feed.link.partial_bytes != feed.partial_bytes:
                feed.partial_bytes = feed.link.partial_bytes
                feed.heard_at = now
                feed.link.send(ReadIndexNo(0))  # the client's polls may wait behind a long frame
            if feed.heard_at < long_ago:
                self._member.count("clients_silent")
                self._close(feed, "the client is silent")
        in_use = {feed.snapshot for feed in self.by_link.values()}
        for snapshot in list(self._snapshots):
            is_outdated = snapshot is not self._snapshots[-1] or snapshot.index < self._member.raft.log.boundary_index
            if snapshot.file is not None and snapshot not in in_use and (is_outdated or snapshot.used_at < long_ago):
                self._delete(snapshot)

    def _reset(self) -> None:
        """Drops all clients and their snapshots, because this node leaves its cluster."""
        for feed in list(self.by_link.values()):
            self._close(feed, "the member was reset")
        self._seen_commit = 0
        self._orphans.clear()
        for snapshot in self._snapshots:
            snapshot.index = -1  # no client gets it any more, and it is deleted once it is written


def _reject(link: Link, entry: bytes, error: Exception) -> None:
    """Tells a client that its entry was refused. The client finds other outcomes in the log, or by its own timeout."""
    if isinstance(error, NodeClosed):  # also if this member is forgotten: the client sends the entry to another one
        return
    if isinstance(error, Rejected | StorageError) and not error.may_take_effect:
        link.send(Reject("full" if isinstance(error, StorageError) else "rejected", entry))


def _attempt(work: Callable[..., Any], *args: Any) -> Any:
    """Returns the result of `work`, or its error."""
    try:
        return work(*args)
    except Exception as error:
        return error
