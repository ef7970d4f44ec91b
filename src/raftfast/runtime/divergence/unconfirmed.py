"""Tracks the entries that a process has applied with other code than that in force (PROTOCOL 14.4).

Their range is a note in the session table. So a snapshot has it, and it outlasts a restart and reaches an installer.
"""

from collections import deque
from collections.abc import Sequence

from raftfast.core.member import FeedClient, Member

from .interfaces import CodeInForce

_KEPT_RANGES = 64


class Unconfirmed:
    """Tells up to which entry this process's state is known to be right."""

    def __init__(self, member: Member, code: CodeInForce) -> None:
        self._member = member
        self._code = code
        self.is_recording = False
        """Whether the last confirmation does not count yet, because a crash would undo it."""
        self.checked_until = member.doubt.confirmed_at
        """Up to this index, only the state was compared, so the answers in the session table may be wrong."""
        self.has_differed = False
        """Whether this process's code has given another state than the code in force."""
        self._wrong: object = None
        """The session table of a state that is known to be wrong."""
        self._had_same_effects = True
        """At the last call of `on_change`."""
        self._unproven: tuple[object, int] = None, 0
        """A session table, and the result of `_last_unproven` for it."""
        self._loaded: tuple[object, int] = member.sessions, max(member.raft.last_applied, member.ahead.index)
        """The session table with which this process has started, and its index."""
        self._history: deque[range] = deque(maxlen=_KEPT_RANGES)
        """The last entries for which `has_history_at` is true."""

    @property
    def first(self) -> int:
        """The first entry that may have had a wrong effect, or 0."""
        return self._member.sessions.unconfirmed[0]

    @property
    def is_in_force(self) -> bool:
        """Whether the next calls leave a confirmed state confirmed."""
        return not (self._code.other_commands() or self._is_unbacked(self._member.raft.last_applied + 1))

    def _is_unbacked(self, index: int) -> bool:
        """Returns whether the voters may give an entry another meaning without asking this process, whatever its code.

        They wait only for each other, and for none that is absent. So a client relies on its member, and a learner on
        the voters.
        """
        member = self._member
        absent = self._code.absent()
        backer = member.node_id if member.node_id in member.raft.voters else member.raft.leader_id
        if isinstance(member, FeedClient):
            backer = None if member.upstreams.current is None else member.upstreams.current.info.node_id
        return index <= member.doubt.backers_edited_until() or (backer in absent if backer else bool(absent))

    @property
    def will_vouch(self) -> bool:
        """Whether this state is confirmed, and stays so."""
        return self.is_in_force and not (self.first or self.is_recording)

    @property
    def is_wrong(self) -> bool:
        """Whether this state waits for a repair."""
        return self._wrong is self._member.sessions

    def is_right_at(self, index: int) -> bool:
        """Returns whether the state after this entry is that of the cluster."""
        return not (self.is_recording or 0 < self.first <= index)

    @property
    def copied_until(self) -> int:
        """Up to this index, the results are from a snapshot, which does not tell whether they were right."""
        if self._loaded[0] is not self._member.sessions:
            self._loaded = None, 0
        return max(self._loaded[1], self._member.installed_app[0])

    def has_right_results_at(self, index: int) -> bool:
        """Returns whether this process has applied an entry itself, to a confirmed state and with the code in force."""
        return index > max(self.checked_until, self.copied_until) and self.is_right_at(index)

    def has_history_at(self, index: int) -> bool:
        """Returns whether an entry's results here are those that count, if a comparison confirms the asker's state."""
        return any(index in each and each.stop > self.copied_until for each in self._history)

    def on_chosen(self, index: int) -> None:
        """Notes that this unconfirmed state counts after an entry. Others may have come to it in another way."""
        if 0 < self.first <= index:
            self._note_history(index + 1)

    def _note_history(self, stop: int) -> None:
        if entries := range(min(max(self.checked_until, self.copied_until) + 1, self.first), stop):
            self._history.append(entries)

    @property
    def is_proven(self) -> bool:
        """Whether the source proves that each unconfirmed entry has had the right effect.

        A comparison can't show that, because a later call may erase a difference.
        """
        return self._last_unproven() < self.first

    @property
    def awaits_proof(self) -> bool:
        """Whether `is_proven` is false only because of entries that a comparison would confirm."""
        code = self._code
        return bool(self.first and code.other_commands() and code.has_same_effects() and not self.is_proven)

    def _last_unproven(self) -> int:
        sessions = self._member.sessions
        if self._unproven[0] is not sessions:  # a snapshot does not tell which code has applied its entries
            self._unproven = sessions, sessions.unconfirmed[1]
        return self._unproven[1]

    def on_change(self, *, is_switch: bool) -> None:
        """A switch leaves all states unconfirmed, because no voter with the new code may have the right one yet.

        Until one has, a call may mean what either code does.
        """
        index = self._member.applier.entry_index
        if not self._had_same_effects:  # one switch may cause several calls
            self._unproven = self._member.sessions, max(self._last_unproven(), index)
        self._had_same_effects = self._code.has_same_effects()
        if is_switch:
            self.add(index)

    def on_commands(self, index: int, commands: Sequence[bytes]) -> None:
        """Is `Applier.on_commands`."""
        code = self._code
        if code.has_other_calls(commands) or (self._is_unbacked(index) and any(map(code.may_have_calls, commands))):
            self.add(index)

    def add(self, index: int) -> None:
        """Notes an entry that may have had a wrong effect."""
        if index > self._member.doubt.confirmed_at:
            sessions, unproven = self._member.sessions, self._last_unproven()
            self._unproven = sessions, unproven if self._code.has_same_effects() else index
            sessions.unconfirmed = self.first or index, index

    def confirm(self, index: int) -> None:
        """Notes that the state was right after this entry."""
        first, last = self._member.sessions.unconfirmed
        self._wrong = None
        if 0 < first <= index:
            self._note_history(first)
            self.checked_until = max(self.checked_until, index)  # entries after `last` have met that state too
        if first:
            first = max(first, index + 1)
            has_ended = last <= index or first == last > self._member.raft.last_applied
            self._member.sessions.unconfirmed = (0, 0) if has_ended else (first, max(first, last))

    def on_overruled(self) -> None:
        self.has_differed |= bool(self._code.other_commands())
        self._wrong = self._member.sessions
