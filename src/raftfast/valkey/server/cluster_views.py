"""The CLUSTER subcommands that show the cluster: NODES, REPLICAS, INFO, SLOTS, SHARDS, LINKS (NODESCONF 2 and 3.2).

They never change the cluster.
"""

from collections.abc import Callable, Generator, Iterator, Set
from dataclasses import replace

from raftfast.core.metadata.members import ClusterMember, member_of
from raftfast.records import Address, NodeRecord, is_loopback
from raftfast.valkey.resp.replies import Encoded, ReplyError, Text, Value, encode_reply, text

from .command import Client, commands
from .request_parser import Parts, Reply
from .topology import Topology

COMMANDS, command = commands("cluster")


def endpoint(address: Address, client: Client) -> tuple[str, int]:
    """Returns the ip and port at which `client` should reach a node: the ones announced to clients, or the node's own.

    If that ip is missing, or is a loopback address that the client cannot use, the client gets the address by which it
    reached this node. The ip is missing while this node listens on all addresses and no other node has connected. Nodes
    with loopback addresses are all on this machine.
    """
    ip, port = announced(address, ipv6=client.ipv6)
    if not ip or (is_loopback(ip) and not is_loopback(client.local_ip)):
        ip = client.local_ip
    return ip, port


def announced(address: Address, *, ipv6: bool) -> tuple[str, int]:
    """Returns the ip and port that a node announces to clients. The ip is empty if it is not known yet."""
    ip = address.aux.get("client-ipv6" if ipv6 else "client-ipv4", "") or address.ip
    return ip, int(address.aux.get("client-tcp-port", "0")) or address.port


def _preferred(client: Client, address: Address, ip: str) -> str:
    """Returns the endpoint chosen by `cluster-preferred-endpoint-type`. Empty means the address already in use."""
    return {"ip": ip, "hostname": address.hostname or "?"}.get(client.port.endpoint_type, "")


# -- cached replies ------------------------------------------------------------------------------------------------

Steps = Generator[bytes, None, Value]
"""Builds a reply in steps and yields an empty piece after each, because there may be a thousand nodes."""

_NODES_PER_STEP = 64
"""Number of nodes handled in one step."""

_MAX_CACHED = 16
"""Maximum number of cached replies. Replies also depend on the protocol and on the address that a client uses."""


def _cached(client: Client, make: Callable[[Client, Topology], Steps]) -> Reply:
    """Returns a cached reply, or builds it again if the cluster has changed since. Each kind of client has its own."""
    kind = make.__name__, client.resp3, client.ipv6, client.local_ip
    shown = _cache_key(client)
    made = client.port.replies
    if kind in made and made[kind][0] == shown:
        return made[kind][1]

    def pieces() -> Iterator[bytes]:
        whole = Encoded(encode_reply((yield from make(client, client.topology)), client.resp3))
        if _cache_key(client) == shown:  # otherwise the cluster changed in between, and parts may be outdated
            if len(made) == _MAX_CACHED:
                made.clear()
            made[kind] = shown, whole
        yield whole

    return Parts(pieces()) if len(client.node.cluster.nodes) > _NODES_PER_STEP else Encoded(b"".join(pieces()))


def _cache_key(client: Client) -> object:
    """Returns everything that the replies depend on, except the kind of client."""
    node = client.node
    return client.topology, node.node_id, node.linked, node.known_unjoined(), client.port.endpoint_type


# -- NODES and REPLICAS --------------------------------------------------------------------------------------------


def _records(client: Client, topology: Topology) -> Iterator[NodeRecord]:
    """Yields all known nodes by id, including those that have not joined yet."""
    node_id = client.node.node_id
    cluster = topology.cluster
    others = {record.id: record for record in client.node.known_unjoined() if record.id not in cluster.nodes}
    for each in sorted([*others, *cluster.nodes]):
        record = others[each] if each in others else cluster.record(each, myself=node_id)
        yield replace(record, **topology.open_slots._asdict()) if each == node_id else record


def _line(client: Client, record: NodeRecord, connected: Set[str]) -> str:
    ip, port = endpoint(Address(record.ip, record.port, record.cport, aux=record.aux), client)
    hostname = f",{record.hostname}" if record.hostname else ""
    up = record.id == client.node.node_id or record.id in connected
    words = [
        record.id,
        f"{ip}:{port}@{record.cport}{hostname}",
        ",".join(record.flags) or "noflags",
        record.primary_id or "-",
        f"0 0 {record.epoch}",
        "connected" if up else "disconnected",
    ]
    words += [f"{first}" if first == last else f"{first}-{last}" for first, last in record.slots]
    moving = dict(record.importing) | dict(record.migrating)
    leaving = dict(record.migrating)
    words += [f"[{slot}-{'>' if slot in leaving else '<'}-{moving[slot]}]" for slot in sorted(moving)]
    return " ".join(words)


@command("connection")
def cluster_nodes(client: Client) -> Reply:
    """Returns all nodes in the format of nodes.conf."""
    return _cached(client, _nodes)


def _nodes(client: Client, topology: Topology) -> Steps:
    lines = []
    connected = client.node.linked
    for record in _records(client, topology):
        lines.append(f"{_line(client, record, connected)}\n")
        if len(lines) % _NODES_PER_STEP == 0:
            yield b""
    return Text("".join(lines))


@command("connection", alias="cluster|slaves")
def cluster_replicas(client: Client, node_id: bytes) -> Value:
    """Returns the replicas of a primary."""
    wanted = text(node_id)
    topology = client.topology
    if all(record.id != wanted for record in client.node.known_unjoined()) and wanted not in topology.cluster.nodes:
        raise ReplyError(f"ERR Unknown node {wanted}")
    if topology.cluster.primary_of(wanted) is not None:
        raise ReplyError("ERR The specified node is not a master")
    found = [topology.cluster.record(each.id, myself=client.node.node_id) for each in topology.replicas_of(wanted)]
    return [_line(client, record, client.node.linked) for record in found]


# -- INFO ----------------------------------------------------------------------------------------------------------

_TRAFFIC = (
    ("cluster_stats_messages_module_sent", "messages_out_Module"),
    ("cluster_stats_messages_module_received", "messages_in_Module"),
    ("cluster_stats_messages_publish_sent", "messages_out_Publish"),
    ("cluster_stats_messages_publish_received", "messages_in_Publish"),
    ("cluster_stats_bytes_sent", "bytes_out"),
    ("cluster_stats_bytes_received", "bytes_in"),
    ("cluster_stats_pubsub_bytes_sent", "publish_bytes_out"),
    ("cluster_stats_pubsub_bytes_received", "publish_bytes_in"),
    ("cluster_stats_module_bytes_sent", "module_bytes_out"),
    ("cluster_stats_module_bytes_received", "module_bytes_in"),
    ("total_cluster_links_buffer_limit_exceeded", "buffer_limit_exceeded"),
)
"""The last fields of CLUSTER INFO, in order, each with the node's counter that it shows."""


@command("connection")
def cluster_info(client: Client) -> Value:
    """Returns the state of the cluster and of Raft."""
    # No value may contain a colon: both Python clients split each line at colons and expect two parts.
    status = client.node.status()
    cluster = client.topology.cluster
    unjoined = [record for record in client.node.known_unjoined() if record.id not in cluster.nodes]
    assigned = cluster.assigned()
    covered = not client.node.config.require_full_coverage or cluster.covered()
    fields: list[tuple[str, object]] = [
        ("cluster_state", "ok" if covered and status.leader_id is not None else "fail"),
        ("cluster_slots_assigned", assigned),
        ("cluster_slots_ok", assigned),
        ("cluster_slots_pfail", 0),
        ("cluster_slots_fail", 0),
        ("cluster_known_nodes", len(cluster.nodes) + len(unjoined)),
        ("cluster_size", cluster.size if status.last_index else 0),  # a node without a log is in no cluster yet
        ("cluster_raft_role", "learner" if status.learner else status.role.value),
        ("cluster_raft_current_term", status.term),
        ("cluster_raft_commit_index", status.commit_index),
        ("cluster_raft_last_applied", status.last_applied),
        ("cluster_raft_log_entries", status.log_entries),
        ("cluster_raft_leader", status.leader_id or ""),
        ("cluster_links_by_old_secret", status.links_by_old_secret),
    ]
    fields += [(name, status.counters.get(counter, 0)) for name, counter in _TRAFFIC]
    return Text("".join(f"{name}:{value}\r\n" for name, value in fields))


# -- SLOTS and SHARDS ----------------------------------------------------------------------------------------------


@command("connection")
def cluster_slots(client: Client) -> Reply:
    """Returns the slot ranges and the nodes that serve them."""
    return _cached(client, _slots)


def _slots(client: Client, topology: Topology) -> Steps:
    """Builds a list with each range, its primary, and the replicas that can serve it."""
    primaries = [member for member in topology.cluster.nodes.values() if member.slot_bits]
    serving: dict[str, list[ClusterMember]] = {primary.id: [primary] for primary in primaries}
    for _, member in sorted(topology.cluster.nodes.items()):
        if member.primary_id in serving and topology.health(member) == "online":
            serving[member.primary_id].append(member)
    shown: dict[int, Value] = {}
    for number, primary in enumerate(primaries):
        served_by = [Encoded(encode_reply(_slots_node(client, each), client.resp3)) for each in serving[primary.id]]
        for first, last in primary.slots:  # encode nodes only once: there may be thousands of ranges
            shown[first] = [first, last, *served_by]
        if number % _NODES_PER_STEP == 0:
            yield b""
    return [shown[first] for first in sorted(shown)]


def _slots_node(client: Client, member: ClusterMember) -> Value:
    ip, port = endpoint(member.address, client)
    metadata = {}
    if client.port.endpoint_type != "ip":
        metadata["ip"] = ip
    if member.address.hostname and client.port.endpoint_type != "hostname":
        metadata["hostname"] = member.address.hostname
    if zone := member.address.aux.get("availability-zone"):
        metadata["availability-zone"] = zone
    is_unknown = client.port.endpoint_type == "unknown-endpoint"
    return [None if is_unknown else _preferred(client, member.address, ip), port, member.id, metadata]


@command("connection")
def cluster_shards(client: Client) -> Reply:
    """Returns the shards with their slots and nodes."""
    return _cached(client, _shards)


def _shards(client: Client, topology: Topology) -> Steps:
    """Builds the list of shards, sorted by id. In each shard the primary comes first."""
    groups: dict[str, list[ClusterMember]] = {}
    node = client.node
    known = list(topology.cluster.nodes.values())
    if node.node_id not in node.cluster.nodes:  # it is joining or was removed, and clients don't accept an empty reply
        known += [member_of(record) for record in node.known_unjoined() if record.id == node.node_id]
    for member in known:
        groups.setdefault(member.shard_id, []).append(member)
    shown = []
    for shard_id, members in sorted(groups.items()):
        members.sort(key=lambda member: (member.primary_id is not None, member.id))
        ranges = sorted(pair for member in members for pair in member.slots)
        shard: dict[str, Value] = {
            "slots": [slot for pair in ranges for slot in pair],
            "nodes": [_shards_node(client, topology, member) for member in members],
            "id": shard_id,
        }
        shown.append(Encoded(encode_reply(shard, client.resp3)))
        if len(shown) % _NODES_PER_STEP == 0:
            yield b""
    return shown


def _shards_node(client: Client, topology: Topology, member: ClusterMember) -> Value:
    ip, port = endpoint(member.address, client)
    aux = member.address.aux
    found: dict[str, Value] = {"id": member.id}
    if port:
        found["port"] = port
    if tls_port := int(aux.get("client-tls-port", "0")) or int(aux.get("tls-port", "0")):
        found["tls-port"] = tls_port
    found |= {"ip": ip, "endpoint": _preferred(client, member.address, ip)}
    if member.address.hostname:
        found["hostname"] = member.address.hostname
    found |= {
        "role": "master" if member.primary_id is None else "replica",
        "replication-offset": topology.offsets.get(member.id, 0),
        "health": topology.health(member),
    }
    if zone := aux.get("availability-zone"):
        found["availability-zone"] = zone
    return found


# -- LINKS ---------------------------------------------------------------------------------------------------------


@command("connection")
def cluster_links(client: Client) -> Value:
    """Returns the links between this node and the others."""
    bound = [link for link in client.node.status().links if link.node_id]
    return [
        {
            "direction": "to" if link.outbound else "from",
            "node": link.node_id,
            "create-time": link.created_ms,
            "events": "rw" if link.writable else "r",
            "send-buffer-allocated": link.buffered_bytes,
            "send-buffer-used": link.buffered_bytes,
        }
        for link in sorted(bound, key=lambda each: (each.node_id, not each.outbound))  # the outbound one comes first
    ]
