"""The human operators of a simulated cluster: they wipe nodes, have the cluster forget them, and add new ones.

They send requests to any member, as people and tools do, and know only what members show. There is one exception:
`may_lose` uses global knowledge, because losing the data of a majority would lose entries.
"""

from typing import TYPE_CHECKING

from raftfast.core.member import Member, Phase
from raftfast.core.metadata.entries import Entry, Failover, NodeForget, SlotChange
from raftfast.core.metadata.state import ClusterState
from raftfast.testing.world.process import SimulatedNode

if TYPE_CHECKING:
    from raftfast.testing.simulation import Simulation


_VOTER_CHANGES = (b" ADD_VOTER ", b" DEL_VOTER ")


class Operators:
    """The operators of a cluster."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._is_repairing = False
        self._losing: dict[str, float] = {}
        """Ids of nodes that were told to start over, with the time. A paused node or a leader does so later."""

    @property
    def lost(self) -> list[str]:
        """Ids of nodes that were reset or wiped, and that the cluster must still forget."""
        simulation = self._simulation
        if simulation.cluster_id is None:
            return []
        truth = simulation.checks.truth(simulation.cluster_id)
        return sorted(truth.lost & truth.state.nodes.keys())

    @property
    def _gone(self) -> set[str]:
        """Ids of the nodes that have lost their data, and of those that were told to."""
        simulation = self._simulation
        late = simulation.timeline.now - 20 * simulation.config.node_timeout
        told = {node_id for node_id, since in self._losing.items() if since > late}
        return told if simulation.cluster_id is None else told | simulation.checks.truth(simulation.cluster_id).lost

    def may_remove(self, member: Member, node_id: str) -> bool:
        """Returns whether the vote of a node may be removed.

        Returns False while another member still has to start over. That member could confirm the removal, and its
        loss would then leave only one of two voters.
        """
        gone = (self._gone - set(self.lost)) & member.state.nodes.keys()
        return not gone or node_id in gone

    # ------------------------------------------------------------------ losing nodes

    def may_lose(self, node: SimulatedNode) -> bool:
        """Returns whether the node's data may be destroyed: each present or possible voter set must keep a majority.

        Returns False while a removal is under way, because a leader that has not yet noticed that the node is gone
        would count on it. A leader may also remove a silent voter at any time, to make room for a learner.
        """
        simulation = self._simulation
        cluster_id = simulation.cluster_id
        if cluster_id is None or not node.is_member or node.cluster_id != cluster_id:
            return False
        if simulation.timeline.now - simulation.workload.removal_at < 4 * simulation.config.node_timeout:
            return False
        truth = simulation.checks.truth(cluster_id)
        sets = {truth.state.voters()}
        for other in simulation.nodes:
            if other.member is not None and other.cluster_id == cluster_id:
                voters = other.member.raft.voters
                sets |= {voters, *(voters - {silent} for silent in _silent_voters(other.member))}
            elif other.member is None and _may_change_voters(other, len(truth.committed)):
                return False
        gone = self._gone | {node.node_id}
        return all(2 * len(voters - gone) > len(voters | {node.node_id}) for voters in sets)

    def lose(self, node: SimulatedNode, *, wiped: bool, down: float) -> None:
        """Destroys the node's data: wipes and restarts it after `down` seconds if `wiped`, else resets it."""
        simulation = self._simulation
        self._losing[node.node_id] = simulation.timeline.now
        if wiped:
            node.wipe()
            simulation.restart_later(node, down)
        else:
            node.reset()
        if not self._is_repairing and not self._simulation.names.listed:
            self._is_repairing = True
            self._schedule_repair()

    # ------------------------------------------------------------------ repairing the cluster

    def _schedule_repair(self) -> None:
        simulation = self._simulation
        delay = simulation.config.node_timeout * simulation.rng.uniform(0.2, 3.0)
        simulation.timeline.at(simulation.timeline.now + delay, self._repair)

    def _repair(self) -> None:
        simulation = self._simulation
        self.forget_lost()
        simulation.bring_in()
        alone = any(node.member is not None and node.member.phase is Phase.ALONE for node in simulation.nodes)
        self._is_repairing = simulation.storm.is_active and (alone or bool(self.lost))
        if self._is_repairing:
            self._schedule_repair()

    def forget_lost(self) -> None:
        """Asks members to forget each lost node, or to take the next step towards that."""
        simulation = self._simulation
        members = [node for node in simulation.members() if node.cluster_id == simulation.cluster_id]
        for lost in self.lost:
            asked = [node for node in members if node.node_id != lost]
            if asked:
                self.forget(simulation.rng.choice(asked), lost)

    def forget(self, node: SimulatedNode, node_id: str) -> None:
        """Asks `node` to forget a member, or to do first what must come before that."""
        member = node.member
        if member is not None and node_id in member.state.nodes:
            self._simulation.workload.change(node, _next_step_to_forget(member.state, node_id))


def _silent_voters(member: Member) -> list[str]:
    """Returns the voters that this leader may soon remove because they are silent."""
    leadership = member.raft.leadership
    long = member.config.replace_timeout / 2
    if leadership is None:
        return []
    silent = [peer for peer, progress in leadership.peers.items() if member.now - progress.silent_since > long]
    return [peer for peer in silent if peer in member.raft.voters]


def _may_change_voters(node: SimulatedNode, committed: int) -> bool:
    """Returns whether the log of a stopped node ends in a voter change that may or may not become committed."""
    first = max(0, committed - node.disk.stored_index - 1)
    return any(kind in line for line in node.disk.lines[first:] for kind in _VOTER_CHANGES)


def _next_step_to_forget(state: ClusterState, node_id: str) -> Entry:
    """Returns the next entry on the way to forget a node: a primary must first give away its replicas and slots."""
    shard = state.nodes[node_id].shard_id
    epoch = state.shard_epoch(shard)
    replica = next((other.id for other in state.nodes.values() if other.primary_id == node_id), None)
    if replica is not None:
        return Failover(replica, node_id, shard, epoch)
    slots = state.slots_of(node_id)
    return SlotChange(node_id, epoch, None, 0, slots) if slots else NodeForget(node_id, epoch)
