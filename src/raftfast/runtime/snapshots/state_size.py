"""Estimates how large a member's state is, without writing it, and how much log is worth keeping beside it."""

import sys
from collections.abc import Callable

from raftfast.core.member import FeedClient, Member
from raftfast.errors import describe
from raftfast.runtime.disk_space import DiskSpace
from raftfast.runtime.storage import Storage
from raftfast.statemachine import LeveledMachine, StateMachine

_MIN_SENT_STATE = 4 << 20
"""The log after a stored state of this size is kept in memory. A smaller snapshot is quickly made again."""

_MAX_GUESSED_GROWTH = 4 << 20
"""Bytes by which a state of unknown size is assumed to have grown at most since it was stored."""

_SEARCH_PAUSE_TIMEOUTS = 10
"""After a search has found a wrong value, the log is kept for this many `node_timeout`s without another search."""

_SEARCH_PAUSE_BYTES = 4 << 20
"""That pause ends early once the log has grown by a quarter plus this size, because the value may be corrected."""


class StateSize:
    """Combines the size of the stored state with what `StateMachine.snapshot_bytes` reports. All sizes are bytes."""

    def __init__(self, member: Member, storage: Storage) -> None:
        self._member = member
        self._storage = storage
        self._when_stored = None if isinstance(member, FeedClient) else self.reported()
        self._when_captured = self._when_stored
        self._last_search = (0, False)
        """The applied index at the last search for a wrong value, and whether it has found one."""
        self._next_search_at = 0.0
        self._next_search_bytes = 0

    def on_captured(self) -> None:
        """Notes that a compaction begins."""
        self._when_captured = self.reported()

    def on_stored(self) -> None:
        """Notes that the captured state is now the stored one."""
        self._when_stored = self._when_captured

    def on_restored(self) -> None:
        self.on_captured()
        self.on_stored()

    def reported(self) -> int | None:
        """Returns the size that the state machine reports, or None."""
        machine = self._member.state_machine
        return machine.snapshot_bytes() if isinstance(machine, StateMachine) else None

    def growth(self) -> int:
        """Returns how much the state has grown since it was stored. 0 if it does not report its size."""
        size = self.reported()
        return 0 if size is None else size - (self._when_stored or 0)

    def expected(self) -> int:
        """Returns about how much a compaction would write: the state and the unapplied log lines."""
        _, unapplied = self._storage.bytes_up_to(self._member.raft.last_applied)
        return max(0, self._storage.state_bytes + self.growth()) + unapplied

    def of_snapshot(self) -> int:
        """Returns about how large a snapshot would be now."""
        reported = self.reported()
        if reported is not None:
            return reported
        growth, _ = self._storage.bytes_up_to(self._member.raft.log.boundary_index)
        return self._storage.state_bytes + min(growth, _MAX_GUESSED_GROWTH)

    def may_fit(self, space: DiskSpace) -> bool:
        """Returns whether a compaction is worth an attempt. The smallest estimate decides, because the file is counted.

        A state of unknown size may have shrunk. It is tried, unless the disk is full and the stored one is too large.
        """
        size = self.reported()
        if size is None:
            return not space.is_full or space.fits(self._storage.state_bytes)
        return space.fits(min(size, self.expected(), self._storage.rewrite_bytes))

    def _has_wrong_value(self) -> bool:
        machine = self._member.state_machine
        index = self._member.raft.last_applied
        now = self._member.raft.now
        log_bytes = self._member.raft.log.nbytes
        searched_index, is_found = self._last_search
        is_paused = is_found and now < self._next_search_at and log_bytes < self._next_search_bytes
        if index != searched_index and not is_paused and isinstance(machine, LeveledMachine):
            try:
                is_found = machine.has_wrong_value()
            except Exception as error:  # the user's code must not end the node, and would fail a snapshot too
                text = f"the state can't be written, so the log is kept for a silent member: {describe(error)}"
                self._member.report(text, once=f"search {type(error).__name__}")
                is_found = True
            self._last_search = (index, is_found)
            self._next_search_at = now + _SEARCH_PAUSE_TIMEOUTS * self._member.config.node_timeout
            self._next_search_bytes = log_bytes + log_bytes // 4 + _SEARCH_PAUSE_BYTES
        return is_found

    def set_log_retention(self, next_index: int | None, is_replay_slower: Callable[[], bool]) -> None:
        """Tells Raft up to which size the log is cheaper than a new snapshot. A compaction is storing `next_index`.

        `is_replay_slower` tells whether a member would get a new snapshot even now, in place of the log.
        """
        member = self._member
        leadership = member.raft.leadership
        if leadership is not None and member.state_machine is not None and not member.installing:
            leadership.snapshot_bytes = self.of_snapshot()
            # If no snapshot can be written, only the log can bring a silent member up to date. The search for a wrong
            # value takes the loop's time, so it runs only just before that member's entries would be dropped. Until
            # then they are held, because Raft also trims between two calls of this method.
            needed = leadership.silent_index(member.raft.now)
            if needed is not None and (member.raft.trim_target() <= needed or self._has_wrong_value()):
                leadership.snapshot_bytes = sys.maxsize
        index = self._storage.stored_index
        stored_bytes = self._storage.state_bytes
        if next_index is not None and (index < member.raft.log.boundary_index or stored_bytes < _MIN_SENT_STATE):
            # Otherwise the entries after the new state would be gone when it is stored, and it could not be sent.
            index = next_index
            stored_bytes = self._storage.rewrite_bytes
        # The other half of `max_log_bytes` is for the entries that are added during the transfer.
        tail_bytes = min(stored_bytes, member.config.max_log_bytes) // 2 if stored_bytes >= _MIN_SENT_STATE else 0
        if stored_bytes // 4 < min(tail_bytes, member.raft.log.nbytes) and is_replay_slower():
            tail_bytes = stored_bytes // 4  # it serves only clients, and is the largest use of memory after the state
        member.raft.keep_log_above(index, tail_bytes)
