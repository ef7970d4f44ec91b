"""The leader's rules for the verdict of a comparison, also if some states are unconfirmed (PROTOCOL 14.1, 14.4)."""

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence

from raftfast.core.consensus import ProgressState
from raftfast.core.member import Member

from .digests import AGREED, Basis, Digest
from .interfaces import CodeInForce

NO_MAJORITY, UNKNOWN = "-", "?"
"""What a verdict names instead of the source that should be in force."""

Majority = Callable[[Sequence[Digest], int], Digest | None]
"""Gives the verdict among confirmed states, for a number of voters."""


def verdict_of(votes: Sequence[Digest], voter_count: int, standing: Digest | None) -> Digest | None:
    """Returns the state that counts, or None if these votes do not tell. They have one form, the leader's first.

    `standing` is the verdict of an earlier comparison, if no command was applied since. Only a change outside a command
    contradicts it, so it counts as long as one voter has that state.
    """
    is_complete = len(votes) == voter_count
    if standing is not None and standing.form == votes[0].form:
        if any(vote.state == standing.state for vote in votes):
            return standing
        if not is_complete:
            return None
    state, count = Counter(vote.state for vote in votes).most_common(1)[0]
    if 2 * count > voter_count:
        return min((vote for vote in votes if vote.state == state), key=lambda vote: vote.program != AGREED)
    return votes[0] if is_complete and all(vote.program == AGREED for vote in votes) else None


def verdict_among(
    votes: Mapping[str, Digest], voters: Collection[str], absent: Collection[str], majority: Majority
) -> Digest | None:
    """Returns the state that counts, or None if these votes do not tell. Unconfirmed states outvote nobody."""
    if 2 * len(votes) <= len(voters):
        return None
    if confirmed := [vote for vote in votes.values() if not vote.basis.first]:
        confirmed = [vote for vote in confirmed if vote.form == confirmed[0].form]
        if len({vote.state for vote in confirmed}) == 1:
            return confirmed[0]
        return majority(confirmed, len(voters) - len(votes) + len(confirmed))
    if any(each not in votes and each not in absent for each in voters):
        return None  # that voter may have answered later calls
    return max(votes.values(), key=lambda vote: vote.basis)


class Referee:
    """What a leader knows of the voters' code."""

    def __init__(self, member: Member, code: CodeInForce) -> None:
        self._member = member
        self._code = code
        self._bases: dict[str, tuple[Basis, int | None]] = {}
        self._term = 0

    def note(self, node_id: str, basis: Basis, link: int | None = None) -> None:
        """Takes what a member has last said of itself, on a `link` unless it is this one."""
        if self._term != self._member.raft.current_term:
            self._term = self._member.raft.current_term
            self._bases.clear()
        if basis.source:
            self._bases[node_id] = basis, link

    def _basis_of(self, node_id: str) -> Basis | None:
        """A basis ends with its link, because the member may have restarted with other code."""
        basis, link = self._bases.get(node_id, (None, None))
        return basis if link is None or link in self._member.links.infos else None

    def _failed(self) -> set[str]:
        """A voter that is back may answer calls, and become ready, before its mark is gone."""
        marked = (node.id for node in self._member.state.nodes.values() if node.voter and node.failed)
        return {each for each in marked if not self._member.raft.may_lead_next(each)}

    def verdict(self, votes: Mapping[str, Digest], majority: Majority, now: float) -> Digest | None:
        """Does `verdict_among`. Once an edit has made a difference, it waits for each voter that fails."""
        raft = self._member.raft
        killed = self._member.doubt.killed_members(now)
        failed_before = self._code.difference()
        absent = self._failed() | killed if failed_before is None else self._failed().intersection(failed_before)
        # A snapshot replaces their states anyway, and calls must not wait for as long as that takes.
        peers = {} if raft.leadership is None else raft.leadership.peers
        absent |= {each for each, it in peers.items() if it.state is ProgressState.SNAPSHOT and it.linked} - killed
        return verdict_among(votes, raft.voters, absent, majority)

    def wanted_source(self, verdict: Digest) -> str:
        """Returns the source of most voters. If the code in force has no voter left, that of the verdict will do."""
        voters = self._member.raft.voters
        live = sorted(voters - self._failed())
        bases = [basis for basis in map(self._basis_of, live) if basis is not None]
        for source, count in Counter(basis.source for basis in bases).most_common(1):
            if 2 * count > len(voters):
                return source
        if len(bases) < len(live):
            return UNKNOWN
        return NO_MAJORITY if any(basis.is_in_force for basis in bases) else verdict.basis.source

    def on_verdict(self, verdict: Digest, votes: Collection[Digest]) -> None:
        """Notes in the log that an edit has made a difference, or that no voter has such code any more."""
        is_noted = self._code.difference() is not None
        if any(vote.basis.first and verdict.overrules(vote) for vote in votes):
            if not is_noted:
                self._code.note_difference(sorted(self._failed()))
        elif is_noted:
            bases = map(self._basis_of, self._member.raft.voters - self._failed())
            if all(basis and basis.is_in_force and not basis.first for basis in bases):
                self._code.note_difference(None)
