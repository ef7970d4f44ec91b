"""What the checks of a run must know in addition if it has clients, and if operators restore the cluster."""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

from raftfast.core.member import Member
from raftfast.messages import AppendEntries, Message, Module
from raftfast.testing.checks.invariants import ClusterTruth
from raftfast.testing.world.process import SimulatedNode
from strict import StrictChecks
from strict.readiness import ReadinessCheck, _Contact

__all__ = ["ClientChecks", "FormerCopy", "MemberReadiness"]


class FormerCopy(NamedTuple):
    """A client's copy of the state, in a history that a restore has abandoned."""

    truth: ClusterTruth
    cluster_id: str | None
    last_index: int
    revision: int

    def is_part_of(self, truth: ClusterTruth) -> bool:
        """Returns whether all entries of the copy are committed in that history too."""
        return self.truth.committed[: self.last_index + 1] == truth.committed[: self.last_index + 1]

    def add_commands_to(self, truth: ClusterTruth) -> None:
        """Records the commands of the copy in a history that it is part of, if no node has applied them there."""
        former = self.truth
        new = slice(len(truth.applied), bisect_right(former.command_indexes, self.revision))
        indexes = set(former.command_indexes[new])
        truth.commands.update({number: each for number, each in former.commands.items() if each.at in indexes})
        truth.applied += former.applied[new]
        truth.command_indexes += former.command_indexes[new]
        truth.digests += former.digests[new]


class MemberReadiness(ReadinessCheck):
    """Also records what each member has heard of a leader, by which its clients are judged."""

    def __init__(self) -> None:
        super().__init__()
        self._heard: dict[tuple[str, int], deque[_Contact]] = {}
        self.clock_rates: dict[str, set[float]] = {}
        """The rates at which the clock of each member has run."""

    def forget_rounds(self) -> None:
        """Notes that the cluster is restored. Its leaders may use the same terms and rounds again."""
        self._committed.clear()

    def heard(self, node_id: str, term: int) -> Sequence[_Contact]:
        """Returns the last contacts of a member in a term, in virtual time. A leader is in contact with itself."""
        return self._heard.get((node_id, term), ())

    def on_read(self, node: SimulatedNode, member: Member, message: Message | None) -> None:
        super().on_read(node, member, message)
        raft = member.raft
        if type(message) is Module and raft.is_leader:  # it answers a client's poll before the end of its turn
            self._note_heard(node, raft.current_term, raft.commit_index, None)
        elif type(message) is AppendEntries:
            contact = self._following_of(node, message.term).contacts[-1]
            self._note_heard(node, message.term, contact.committed, contact.told)

    def check(self, node: SimulatedNode, member: Member, committed_in: list[int]) -> None:
        raft = member.raft
        if raft.is_leader:
            self._note_heard(node, raft.current_term, raft.commit_index, raft.commit_index)
        super().check(node, member, committed_in)

    def _note_heard(self, node: SimulatedNode, term: int, committed: int, told: int | None) -> None:
        heard = self._heard.setdefault((node.node_id, term), deque())
        now = node.simulation.timeline.now
        heard.append(_Contact(now, committed, told))
        rates = self.clock_rates.setdefault(node.node_id, set())
        rates.add(node._rate)
        while (now - heard[0].at) * min(1.0, *rates) > 2 * node.config.node_timeout:
            heard.popleft()


class ClientChecks(StrictChecks):
    """Judges a process that has the copy of an abandoned history by that history."""

    def __init__(self, nodes: list[SimulatedNode], *, one_cluster: bool = False) -> None:
        super().__init__(nodes, one_cluster=one_cluster)
        self.readiness = MemberReadiness()
        self.former_truths: dict[int, ClusterTruth] = {}
        """The history that a restore has abandoned, by the number of each client that still has it."""
        self.inherited: dict[tuple[int, int], FormerCopy] = {}
        """The copy of each such client that has become a member, by the member's number and life."""

    def cluster_truth_of(self, node: SimulatedNode) -> ClusterTruth | None:
        former = None if node.log_cluster_id is None else self.former_truths.get(node.number)
        return former or super().cluster_truth_of(node)

    def _learn_commit(self, node: SimulatedNode, member: Member, truth: ClusterTruth, before: int) -> None:
        super()._learn_commit(node, member, truth, before)
        copy = self.inherited.get((node.number, node.life))
        if copy is not None and before < copy.last_index <= member.raft.commit_index and copy.is_part_of(truth):
            # This member does not apply the commands of the copy again, and perhaps no other node has applied them.
            copy.add_commands_to(truth)
