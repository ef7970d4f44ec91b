"""The cluster as clients see it: which node has which slots, and which node is a replica of which primary.

All replies about the cluster use this view. `as_assigned` returns it for nodes without the built-in store,
`as_one_shard` for nodes with it.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from raftfast.core.metadata.members import ClusterMember
from raftfast.core.metadata.view import Metadata, one_shard
from raftfast.node import Node
from raftfast.records import OpenSlots

_NONE = OpenSlots()


@dataclass(frozen=True, slots=True)
class Topology:
    """A snapshot of the cluster as clients see it."""

    cluster: Metadata
    offsets: Mapping[str, int]
    """Replication offsets by node id. A replica without an offset is loading if its primary has one."""
    open_slots: OpenSlots = _NONE
    """Slots that this node is importing or migrating."""

    def health(self, member: ClusterMember) -> str:
        """Returns the health of a member: `online`, `loading` or `fail`."""
        if member.failed:
            return "fail"
        is_behind = self.offsets.get(member.primary_id or "") and not self.offsets.get(member.id)
        return "loading" if is_behind else "online"

    def replicas_of(self, primary_id: str) -> list[ClusterMember]:
        """Returns the replicas of a primary, sorted by id."""
        found = [member for member in self.cluster.nodes.values() if member.primary_id == primary_id]
        return sorted(found, key=lambda member: member.id)


def as_assigned(node: Node[Any]) -> Topology:
    """Returns the view for a node without the built-in store: slots and shards as they were assigned."""
    return Topology(node.cluster, node.repl_offsets, node.open_slots)


def as_one_shard(node: Node[Any]) -> Topology:
    """Returns the view for a node with the built-in store: one shard whose primary is the leader.

    While this node has no link to a leader, it names itself as the primary, and commands wait here for the next leader.
    Otherwise clients would be sent to the previous leader, which may be gone.
    """
    cluster = node.cluster
    status = node.status()
    if status.standing != "member" or node.node_id not in cluster.nodes:
        return as_assigned(node)  # not a member, so clients must use other nodes
    linked = {peer.node_id: peer for peer in status.peers if peer.connected}
    primary_id = status.leader_id if status.leader_id in linked else node.node_id
    offsets = dict.fromkeys(cluster.nodes, status.commit_index)
    offsets |= {peer.node_id: peer.match_index for peer in status.peers if peer.match_index is not None}
    return Topology(one_shard(cluster.nodes, primary_id, status.cluster_id or status.shard_id, status.term), offsets)
