"""Faults during the founding of a cluster whose nodes list each other in `peers`.

Until all nodes have stored the founding, every folder may be lost. After that, a majority of the folders must survive.
"""

from collections.abc import Set
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from raftfast.core.consensus import Standing
from raftfast.core.consensus.voters import VoterHistory, is_majority
from raftfast.hot import nodesconf
from raftfast.testing.world.process import SimulatedNode

if TYPE_CHECKING:
    from raftfast.testing.simulation import Simulation


_MAX_FAULTS = 8
_KINDS = ("crash", "lose", "lose", "pause", "cut", "stall", "drift")


@dataclass(slots=True)
class _SeenClusters:
    """The clusters that existed at any time while faults were injected.

    `begun` are those that may have begun: a node had more than the founding entries, or all founders have stored them.
    Their last messages may still be on the way. `holders` are the nodes that have ever stored each founding.
    """

    begun: set[str] = field(default_factory=set)
    holders: dict[str, set[str]] = field(default_factory=dict)


def disturb_founding(simulation: Simulation) -> None:
    """Injects a few faults while the nodes form their cluster, then restores all nodes.

    In some runs a name has two processes for a while. Then an operator ends one of them, chosen at random unless the
    cluster needs it.
    """
    rng = simulation.rng
    timeout = simulation.config.node_timeout
    seen = _SeenClusters()
    kinds = rng.choice((_KINDS, _KINDS, ("lose",)))
    twins = [rng.choice(simulation.nodes)] if simulation.size > 2 and rng.random() < 0.2 else []
    if twins:
        simulation.run_for(rng.choice((0.0, 0.05, 0.2, 3.0)) * timeout * rng.random())
        twins.append(simulation.add_twin(twins[0]))
    for _ in range(rng.randrange(_MAX_FAULTS)):
        simulation.run_for(rng.choice((0.01, 0.05, 0.2, 1.0)) * timeout * rng.random())
        _inject_fault(simulation, rng.choice(simulation.nodes), rng.choice(kinds), seen)
    simulation.run_for(rng.choice((0.01, 0.1, 1.0)) * timeout * rng.random())
    if twins:
        ended = twins.pop(rng.randrange(2))
        if not _leaves_majority(simulation, ended, _clusters(simulation, seen)):
            ended, twins = twins[0], [ended]
        simulation.retire(ended)
        _wipe_stuck_founder(simulation, twins[0])
    simulation.network.unblock()
    for node in simulation.nodes:
        node.recover()
        if not node.is_up:
            node.start()


def _wipe_stuck_founder(simulation: Simulation, node: SimulatedNode) -> None:
    """Wipes `node` if it waits for a founding that the other nodes have abandoned.

    This can happen to the remaining one of two processes with the same name: the others gave up the founding because
    the other process told them to. The node cannot notice that, but an operator sees that it waits for nodes that are
    gone.
    """
    simulation.run_for(5 * simulation.config.node_timeout)
    member = node.member
    if member is not None and member.raft.standing is Standing.JOINER and not member.raft.commit_index:
        others = {other.node_id for other in simulation.nodes if other is not node}
        if member.raft.log.last_index and not is_majority(member.raft.voters, others | {node.node_id}):
            node.wipe()
            node.start()


def _inject_fault(simulation: Simulation, node: SimulatedNode, kind: str, seen: _SeenClusters) -> None:
    rng = simulation.rng
    timeout = simulation.config.node_timeout
    if kind == "lose" and _may_lose(simulation, node, seen):
        node.wipe()
        simulation.restart_later(node, timeout * rng.random() * rng.choice((0.05, 2.0)))
    elif kind in ("crash", "lose"):
        node.crash(power=rng.random() < 0.3)
        simulation.restart_later(node, timeout * rng.random() * rng.choice((0.05, 2.0)))
    elif kind == "pause":
        node.pause(timeout * rng.random() * 3)
    elif kind == "drift":
        node.drift(rng.uniform(0.6, 1.8))
    elif kind == "stall":
        node.stall_disk(timeout * rng.random() * 3)
    else:
        others = {other.number for other in simulation.nodes if other is not node and rng.random() < 0.7}
        pairs = {(node.number, other) for other in others} | {(other, node.number) for other in others}
        simulation.network.block(pairs)
        simulation.timeline.at(simulation.timeline.now + timeout * 3 * rng.random(), simulation.network.unblock, pairs)


def _may_lose(simulation: Simulation, node: SimulatedNode, seen: _SeenClusters) -> bool:
    """Returns whether the node's folder may be lost: no cluster has begun, or a majority of its voters keep theirs."""
    begun = _clusters(simulation, seen)
    if begun and len(simulation.nodes) > simulation.size:
        return False  # the operator will end one of the two processes, and that one may be a voter
    return _leaves_majority(simulation, node, begun)


def _leaves_majority(simulation: Simulation, node: SimulatedNode, begun: set[str]) -> bool:
    """Returns whether each cluster in `begun` keeps a majority if `node` loses its folder."""
    disks = {other.node_id: _cluster_on(other) for other in simulation.nodes}
    left = {node_id for node_id, (cluster, _, _) in disks.items() if cluster in begun} - {node.node_id}
    return all(is_majority(voters, left) for cluster, _, voters in disks.values() if cluster in begun)


def _clusters(simulation: Simulation, seen: _SeenClusters) -> set[str]:
    """Returns the clusters that may have begun by now, except those of which nothing is left."""
    disks = {other.node_id: _cluster_on(other) for other in simulation.nodes}
    begun = seen.begun
    for node_id, (cluster, has_begun, voters) in disks.items():
        holders = seen.holders.setdefault(cluster, set())
        holders.add(node_id)
        if cluster and (has_begun or voters <= holders):
            begun.add(cluster)
    # a write that is under way cannot be undone
    for member in filter(None, (other.member for other in simulation.nodes)):
        if member.cluster_id is not None and member.raft.log.last_index and not member.raft.holds_only_founding:
            begun.add(member.cluster_id)
    begun &= {cluster for cluster, _, _ in disks.values()}
    return begun


def _cluster_on(node: SimulatedNode) -> tuple[str, bool, Set[str]]:
    """Returns what a node's disk says about its cluster: (cluster id or "", has it begun, ids of its voters).

    A cluster has begun if the log has more than the founding entries.
    """
    lines = node.disk.lines
    stored = node.disk.stored
    applied = stored.last_applied if stored is not None else 0
    records = stored.nodes if stored is not None and applied else ()
    history = VoterHistory(record.id for record in records if "learner" not in record.flags)
    for index, line in enumerate(lines, applied + 1):
        history.on_appended(index, line)
    if stored is not None and applied:
        return stored.cluster_id or "", True, history.current
    if not lines:
        return "", False, frozenset()
    founder = nodesconf.parse_address(lines[0].split(b" ")[3].decode())
    return founder.aux["shard-id"], history.last_founding_index < len(lines), history.current
