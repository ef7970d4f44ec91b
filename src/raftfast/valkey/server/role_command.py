"""The ROLE command and the replication section of INFO: this node's primary, and its replicas.

Both describe the replication of data (see `topology`), not the roles in Raft.
"""

from __future__ import annotations

from raftfast.core.metadata.members import ClusterMember
from raftfast.valkey.resp.replies import Value

from .cluster_views import endpoint
from .command import Client, commands

COMMANDS, command = commands("server")


def _primary(client: Client) -> ClusterMember | None:
    """Returns the primary of this node, or None if this node is not a replica."""
    cluster = client.topology.cluster
    return cluster.nodes.get(cluster.primary_of(client.node.node_id) or "")


def role_of(client: Client) -> str:
    """Returns the role of this node as HELLO shows it: `master` or `replica`."""
    return "master" if _primary(client) is None else "replica"


def lines(client: Client) -> list[tuple[str, object]]:
    """Returns the fields of INFO replication."""
    topology = client.topology
    node_id = client.node.node_id
    primary = _primary(client)
    replicas = topology.replicas_of(node_id)
    offset = topology.offsets.get(node_id, 0)
    found: list[tuple[str, object]] = [("role", "master" if primary is None else "slave")]
    if primary is not None:
        ip, port = endpoint(primary.address, client)
        link = "up" if primary.id in client.node.linked else "down"
        found += [("master_host", ip), ("master_port", port), ("master_link_status", link)]
        found += [("slave_repl_offset", offset), ("slave_read_only", 0 if client.port.store is not None else 1)]
    found.append(("connected_slaves", len(replicas)))
    for number, replica in enumerate(replicas):
        ip, port = endpoint(replica.address, client)
        state = topology.health(replica)
        at = topology.offsets.get(replica.id, 0)
        found.append((f"slave{number}", f"ip={ip},port={port},state={state},offset={at},lag=0"))
    return [*found, ("master_repl_offset", offset)]


@command("connection", "fast")
def role(client: Client) -> Value:
    """Returns whether this node is a primary or a replica, with its replicas or its primary."""
    topology = client.topology
    node_id = client.node.node_id
    primary = _primary(client)
    offset = topology.offsets.get(node_id, 0)
    if primary is not None:
        state = "connected" if primary.id in client.node.linked else "connect"
        return ["slave", *endpoint(primary.address, client), state, offset]
    replicas: list[Value] = []
    for replica in topology.replicas_of(node_id):
        ip, port = endpoint(replica.address, client)
        replicas.append([ip, str(port), str(topology.offsets.get(replica.id, 0))])
    return ["master", offset, replicas]
