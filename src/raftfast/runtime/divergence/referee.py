"""The leader's rules for the verdict of a comparison, also if some states are unconfirmed (PROTOCOL 14.1, 14.4)."""

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence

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


def verdict_among(votes: Mapping[str, Digest], voter_count: int, majority: Majority) -> Digest | None:
    """Returns the best state of these votes, or None if they do not tell. Unconfirmed states outvote nobody."""
    if 2 * len(votes) <= voter_count:
        return None
    if confirmed := [vote for vote in votes.values() if not vote.basis.first]:
        best = max(confirmed, key=lambda vote: vote.basis.is_in_force)
        confirmed = [vote for vote in confirmed if vote.form == best.form]
        if len({vote.state for vote in confirmed}) == 1:
            return best
        return majority(confirmed, voter_count - len(votes) + len(confirmed))
    return max(votes.values(), key=lambda vote: (vote.basis, vote.state))  # a repeated round must choose the same


class Referee:
    """What a leader knows of the voters' code."""

    def __init__(self, member: Member, code: CodeInForce) -> None:
        self._member = member
        self._code = code
        self._bases: dict[str, tuple[Basis, int | None]] = {}
        self._unknown_since: dict[str, float] = {}
        """For each voter without a basis, the time of the first verdict that has found it so."""
        self._term = 0

    def note(self, node_id: str, basis: Basis, link: int | None = None) -> None:
        """Takes the basis of a member's last digest, which came on a `link` unless it is this one's.

        Pass an empty one if the member has given no digest.
        """
        if self._term != self._member.raft.current_term:
            self._term = self._member.raft.current_term
            self._bases.clear()
            self._unknown_since.clear()
        self._bases[node_id] = basis, link
        if basis.source:
            self._unknown_since.pop(node_id, None)

    def _known_bases(self) -> dict[str, Basis]:
        """Returns those of the voters. A basis ends with its link, because the member may restart with other code."""
        member = self._member
        return {
            each: basis
            for each, (basis, link) in self._bases.items()
            if basis.source and each in member.raft.voters and (link is None or link in member.links.infos)
            if not self._is_silent(each)
        }

    def _is_silent(self, voter: str) -> bool:
        """A voter that is back answers before the log stops marking it as failed."""
        member = self._member
        node = member.state.nodes.get(voter)
        return node is not None and node.failed and voter != member.node_id and not member.raft.may_lead_next(voter)

    def verdict(self, votes: Mapping[str, Digest], majority: Majority, expected: Collection[str] = ()) -> Digest | None:
        """Does `verdict_among`. An unconfirmed state counts only if no other voter may have answered a later call.

        The votes of the `expected` voters are on their way, so an operator is not told that they are missing.
        """
        member = self._member
        best = verdict_among(votes, len(member.raft.voters), majority)
        missing = sorted(member.raft.voters - votes.keys())
        if all(vote.basis.first for vote in votes.values()):
            first = max(vote.basis.first for vote in votes.values())
            awaited = [each for each in missing if member.doubt.may_have_answered(each, first)]
        else:
            awaited = []
        member.doubt.awaited_voters = [each for each in awaited if each not in expected]
        return None if awaited else best

    def wanted_source(self, verdict: Digest, now: float) -> str:
        """Returns the source of most voters. If the code in force has no voter left, that of the verdict will do.

        No call is answered between a switch and the next verdict. So the source is `UNKNOWN` as long as that verdict
        would have to wait for a voter.
        """
        voters = self._member.raft.voters
        bases = self._known_bases()
        absent = self._code.absent()
        if absent != self._wanted_absent(now) or not all(each in bases or absent.get(each) for each in voters):
            return UNKNOWN
        for source, count in Counter(basis.source for basis in bases.values()).most_common(1):
            if 2 * count > len(voters):
                return source
        if not any(basis.is_in_force for basis in bases.values()):
            return verdict.basis.source
        # A voter that lags may complete a majority, and a rollout must not go on before that switch.
        return NO_MAJORITY if self._knows_live_voters() else UNKNOWN

    def _knows_live_voters(self) -> bool:
        bases = self._known_bases()
        return all(each in bases or self._is_silent(each) for each in self._member.raft.voters)

    def _wanted_absent(self, now: float) -> dict[str, int]:
        """Returns what `CodeInForce.absent` should be. A voter's index is written once its name is applied."""
        member = self._member
        bases = self._known_bases()
        absent = self._code.absent()
        unknown = sorted(member.raft.voters - bases.keys())
        vouching = [basis.is_in_force and not basis.first for basis in bases.values()]
        if all(vouching) and all(each in absent or self._is_silent(each) for each in unknown):
            return {}
        has_code_in_force = any(basis.is_in_force for basis in bases.values())

        def is_away(voter: str) -> bool:
            if self._is_silent(voter) or not (has_code_in_force or voter in member.links.outbound):
                return True
            return any(vouching) and now > self._unknown_since.setdefault(voter, now) + member.config.node_timeout

        staying = {each: absent[each] or member.raft.last_applied for each in unknown if each in absent}
        before = (
            member.sessions.unconfirmed[0] - 1
        )  # if all others have restarted together, nobody has listed it in time
        for each in filter(member.doubt.may_know_better, unknown):
            if member.doubt.is_down_since(each, before):
                staying[each] = before
        return {each: 0 for each in unknown if not all(vouching) and is_away(each)} | staying

    def list_absent(self, now: float) -> None:
        """Begins to bring `CodeInForce.absent` up to date. Call it once the voters have had time to answer."""
        if (absent := self._wanted_absent(now)) != self._code.absent():
            self._code.note_absent(absent)

    def on_verdict(self, verdict: Digest, votes: Collection[Digest], now: float) -> None:
        """Notes in the log which voters are absent from an edit, and whether that edit has made a difference."""
        self._member.doubt.awaited_voters = []
        self.list_absent(now)
        if any(vote.basis.first and verdict.overrules(vote) for vote in votes):
            if not self._code.has_differed():
                self._code.note_difference(True)
        elif self._code.has_differed():
            bases = self._known_bases().values()
            if self._knows_live_voters() and all(basis.is_in_force and not basis.first for basis in bases):
                self._code.note_difference(False)
