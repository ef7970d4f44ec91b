"""Tracks the entries that a process has applied with other code than that in force (PROTOCOL 14.4).

Their range is a note in the session table. So a snapshot has it, and it outlasts a restart and reaches an installer.
"""

from collections.abc import Sequence

from raftfast.core.member import Member

from .interfaces import CodeInForce


class Unconfirmed:
    """Tells up to which entry this process's state is known to be right."""

    def __init__(self, member: Member, code: CodeInForce) -> None:
        self._member = member
        self._code = code
        self.is_recording = False
        """Whether the last confirmation does not count yet, because a crash would undo it."""
        self.checked_until = member.doubt.confirmed_at
        """Up to this index, only the state was compared, so the answers in the session table may be wrong."""
        self.edited_until = 0
        """Up to this index, a client counts as having other code, because its member does. Perhaps no voter is left
        that gives those calls the meaning in force.
        """
        self.has_differed = False
        """Whether this process's code has given another answer or state than the code in force."""
        self._wrong: object = None
        """The session table of a state that is known to be wrong."""

    @property
    def first(self) -> int:
        """The first entry that may have had a wrong effect, or 0."""
        return self._member.sessions.unconfirmed[0]

    @property
    def is_in_force(self) -> bool:
        return not self._code.other_commands() and self.edited_until <= self._member.raft.last_applied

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

    def on_commands(self, index: int, commands: Sequence[bytes]) -> None:
        """Is `Applier.on_commands`."""
        code = self._code
        if code.has_other_calls(commands) or (index <= self.edited_until and any(map(code.may_have_calls, commands))):
            self.add(index)

    def add(self, index: int) -> None:
        """Notes an entry that may have had a wrong effect."""
        if index > self._member.doubt.confirmed_at:
            self._member.sessions.unconfirmed = self.first or index, index

    def confirm(self, index: int, *, may_end: bool) -> None:
        """Notes that the state was right after this entry. Unless the range `may_end`, the next entry stays in it."""
        first, last = self._member.sessions.unconfirmed
        self._wrong = None
        if first:
            self.checked_until = max(self.checked_until, min(last, index)) if first <= index else self.checked_until
            first = max(first, index + 1)
            has_ended = may_end and (last <= index or first == last > self._member.raft.last_applied)
            self._member.sessions.unconfirmed = (0, 0) if has_ended else (first, max(first, last))

    def on_other_outcome(self) -> None:
        self.has_differed = True

    def on_overruled(self) -> None:
        self.has_differed |= not self.is_in_force
        self._wrong = self._member.sessions
