"""Checks the promise of `ready` against what leaders had really committed, whatever their messages said about it."""

from __future__ import annotations

from collections import defaultdict, deque
from dataclasses import dataclass, field
from typing import NamedTuple

from raftfast.core.member import Member
from raftfast.core.replication.message_table import NO_READ
from raftfast.messages import AppendEntries, Message, ReadIndexOk
from raftfast.runtime.ready import is_ready
from raftfast.testing import BrokenInvariant
from raftfast.testing.world.process import SimulatedNode

MARGIN = 0.2
"""A member may notice that it is T behind this much earlier or later, as a part of T."""


class _Contact(NamedTuple):
    """An AppendEntries that a member has read at the time `at` of its own clock.

    Its leader had committed at least `committed` when it sent it. `told` is the highest commit index that this leader
    had told the member by then, or None if the message tells none.
    """

    at: float
    committed: int
    told: int | None


@dataclass(slots=True)
class _Following:
    """One term in one life of a member.

    `ready_on` is its link to the leader if it was ready at the last check. `overdue` is the highest index that the
    leader has called older than T.
    """

    contacts: deque[_Contact] = field(default_factory=deque)
    told: int = 0
    overdue: int = 0
    ready_on: int | None = None


class ReadinessCheck:
    """Checks three rules for each member:

    1. If it is ready, it has applied what was committed in earlier terms.
    2. If it is ready, it has applied what its leader had committed when it sent a message that came within the last T.
       So a member that has just met its leader must have applied what was committed then.
    3. It stays ready while it keeps its leader, its link and its vote, and is less than T behind, unless its disk is
       stalled or it is in doubt.

    A member that pauses applying to store a large state is judged by what it has committed.
    """

    def __init__(self) -> None:
        self._committed: dict[tuple[str, int, int | None], int] = {}
        """The commit index at the start of each round, by leader, term and round."""
        self._following: dict[tuple[int, int, str, int], _Following] = defaultdict(_Following)

    def on_sent(self, member: Member, message: Message) -> None:
        """Records the commit index of a leader that has ordered a message."""
        if type(message) is AppendEntries:
            self._committed.setdefault((message.leader_id, message.term, message.round), member.raft.commit_index)

    def on_read(self, node: SimulatedNode, member: Member, message: Message | None) -> None:
        """Records a message that a member is about to handle."""
        if type(message) is ReadIndexOk and message.number == NO_READ:
            following = self._following_of(node, member.raft.current_term)
            following.overdue = max(following.overdue, message.index)
        if type(message) is not AppendEntries:
            return
        following = self._following_of(node, message.term)
        following.told = max(following.told, message.leader_commit)
        committed = self._committed.get((message.leader_id, message.term, message.round), 0)
        now = node.clock()
        contacts = following.contacts
        contacts.append(_Contact(now, committed, following.told if message.leader_commit else None))
        while now - contacts[0].at > 2 * member.config.node_timeout:
            contacts.popleft()

    def _following_of(self, node: SimulatedNode, term: int) -> _Following:
        return self._following[node.number, node.life, node.node_id, term]

    def check(self, node: SimulatedNode, member: Member, committed_in: list[int]) -> None:
        """Raises BrokenInvariant if a rule is broken. `committed_in` has the term in which each entry was committed."""
        raft = member.raft
        following = self._following_of(node, raft.current_term)
        link = member.leader_link
        ready_on = following.ready_on
        following.ready_on = None
        if is_ready(member, node.clock()):
            self._check_earlier_terms(node, member, committed_in)
            if not raft.is_leader:
                self._check_applied(node, member, following)
                following.ready_on = link.link if link is not None else None
        elif link is not None and link.link == ready_on and member.phase.is_inside and member.is_voter(node.node_id):
            self._check_behind(node, member, following, committed_in)

    def _check_earlier_terms(self, node: SimulatedNode, member: Member, committed_in: list[int]) -> None:
        lacking = _reached(node, member) + 1
        if lacking < len(committed_in) and committed_in[lacking] < member.raft.current_term:
            raise BrokenInvariant(f"node {node.number} is ready, but has not applied entry {lacking} of a former term")

    def _check_applied(self, node: SimulatedNode, member: Member, following: _Following) -> None:
        since = node.clock() - (1 + MARGIN) * member.config.node_timeout
        applied = _reached(node, member)
        if not any(each.committed <= applied and each.at >= since for each in reversed(following.contacts)):
            committed = min((each.committed for each in following.contacts if each.at >= since), default=None)
            truth = "has sent it no AppendEntries within T" if committed is None else f"had committed {committed}"
            raise BrokenInvariant(f"node {node.number} is ready with {applied} applied entries, but its leader {truth}")

    def _check_behind(
        self, node: SimulatedNode, member: Member, following: _Following, committed_in: list[int]
    ) -> None:
        since = node.clock() - (1 - MARGIN) * member.config.node_timeout
        applied = _reached(node, member)
        if applied < following.overdue or member.raft.disk_stalled or member.raft.doubt:
            return
        told = [each.told for each in following.contacts if each.told is not None and each.at >= since]
        # A leader does not know how much is committed until it has committed an entry itself (PROTOCOL 5.7).
        if any(index <= applied and committed_in[index] >= member.raft.current_term for index in told):
            raise BrokenInvariant(f"node {node.number} is no longer ready, although it is less than T behind")


def _reached(node: SimulatedNode, member: Member) -> int:
    """Returns the applied index, or the commit index if a pause explains the lag."""
    raft = member.raft
    return raft.commit_index if member.pause.explains_lag(node.clock()) else raft.last_applied
