"""The commands INFO and ROLE: the state of a node for operators and tools.

Primaries and replicas are those of `topology`, not the roles in Raft. CLUSTER INFO is in `cluster_views`.
"""

import os
import platform
import re
import resource
import sys
import time
from collections.abc import Callable, Iterable

from raftfast.core.metadata.members import ClusterMember
from raftfast.runtime.pubsub import CHANNELS, PATTERNS, SHARD_CHANNELS
from raftfast.valkey.resp.replies import Text, Value, text
from raftfast.version import VERSION

from .cluster_views import endpoint
from .command import Client, commands

COMPATIBLE_VERSION = "7.2.4"
"""The version of Redis whose protocol and texts clients can expect."""

COMMANDS, command = commands("server")

Lines = list[tuple[str, object]]


def _server(client: Client) -> Lines:
    uptime = int(time.monotonic() - client.port.started_at)
    return [
        ("redis_version", COMPATIBLE_VERSION),
        ("server_name", "raftfast"),
        ("raftfast_version", VERSION),
        ("redis_mode", client.port.mode),
        ("server_mode", client.port.mode),
        ("os", f"{platform.system()} {platform.release()} {platform.machine()}"),
        ("process_id", os.getpid()),
        ("run_id", client.port.run_id),
        ("tcp_port", client.port.port),
        ("uptime_in_seconds", uptime),
        ("uptime_in_days", uptime // 86400),
        ("availability_zone", client.availability_zone),
    ]


def _clients(client: Client) -> Lines:
    port = client.port
    return [
        ("connected_clients", len(port.clients)),
        ("blocked_clients", sum(each.waits for each in port.clients.values())),
        ("maxclients", port.limits.max_clients),
        ("clients_held_bytes", port.held_bytes),
        ("clients_max_held_bytes", port.limits.max_held_bytes),
    ]


def _memory(client: Client) -> Lines:
    """Returns the memory that the process uses, or its peak if the current value can't be read.

    Reading fails, for example, if no descriptor is free.
    """
    try:
        with open("/proc/self/status", "rb") as file:
            kib = dict(re.findall(rb"^(VmRSS|VmHWM):\s*(\d+) kB$", file.read(), re.MULTILINE))
    except OSError:
        kib = {}
    # `ru_maxrss` may be the peak of the process that started this one
    most = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> (10 if sys.platform == "darwin" else 0)  # in KiB
    resident = int(kib.get(b"VmRSS", most)) << 10
    peak = int(kib.get(b"VmHWM", resident >> 10)) << 10
    return [
        ("used_memory", resident),
        ("used_memory_rss", resident),
        ("used_memory_peak", peak),
        ("total_system_memory", os.sysconf("SC_PHYS_PAGES") * resource.getpagesize()),
        ("maxmemory", 0),
        ("maxmemory_policy", "noeviction"),
    ]


def _stats(client: Client) -> Lines:
    subscribers = client.port.pubsub.subscribers
    return [
        ("total_connections_received", client.port.connections_received),
        ("total_commands_processed", client.port.commands_run),
        ("total_net_input_bytes", client.port.bytes_in),
        ("total_net_output_bytes", client.port.bytes_out),
        ("expired_keys", client.port.store.expired if client.port.store is not None else 0),
        ("evicted_keys", 0),
        ("rejected_connections", client.port.connections_rejected),
        ("pubsub_channels", len(subscribers[CHANNELS])),
        ("pubsub_patterns", len(subscribers[PATTERNS])),
        ("pubsubshard_channels", len(subscribers[SHARD_CHANNELS])),
    ]


def _primary(client: Client) -> ClusterMember | None:
    """Returns the primary of this node, or None if this node is not a replica."""
    cluster = client.topology.cluster
    return cluster.nodes.get(cluster.primary_of(client.node.node_id) or "")


def role_of(client: Client) -> str:
    """Returns the role of this node as HELLO shows it: `master` or `replica`."""
    return "master" if _primary(client) is None else "replica"


def _replication(client: Client) -> Lines:
    topology = client.topology
    node_id = client.node.node_id
    primary = _primary(client)
    replicas = topology.replicas_of(node_id)
    offset = topology.offsets.get(node_id, 0)
    found: Lines = [("role", "master" if primary is None else "slave")]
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


def _cpu(client: Client) -> Lines:
    used = resource.getrusage(resource.RUSAGE_SELF)
    return [("used_cpu_sys", f"{used.ru_stime:.6f}"), ("used_cpu_user", f"{used.ru_utime:.6f}")]


def _raftfast(client: Client) -> Lines:
    status = client.node.status()
    totals = {"snapshots_installed": 0, "snapshots_sent": 0} | status.counters
    return [
        ("raft_node_id", status.node_id),
        ("raft_cluster_id", status.cluster_id or ""),
        ("raft_standing", status.standing),
        ("raft_role", "learner" if status.learner else status.role.value),
        ("raft_term", status.term),
        ("raft_leader", status.leader_id or ""),
        ("raft_voters", len(status.voters)),
        ("raft_commit_index", status.commit_index),
        ("raft_last_applied", status.last_applied),
        ("raft_durable_index", status.durable_index),
        ("raft_boundary_index", status.boundary_index),
        ("raft_last_index", status.last_index),
        ("raft_log_entries", status.log_entries),
        ("raft_log_bytes", status.log_bytes),
        ("raft_pending", status.pending),
        ("raft_caught_up_by", status.caught_up_by),
        ("raft_level", status.level),
        ("raft_own_level", status.own_level),
        ("raft_level_waits_for", ",".join(status.level_waits_for)),
        *((f"raft_{name}", total) for name, total in sorted(totals.items())),
    ]


def _keyspace(client: Client) -> Lines:
    # without keys there must be no line: redis-cli treats a node with a `db0:` line as not empty
    store = client.port.store
    return [("db0", f"keys={store.size},expires={store.mortal},avg_ttl=0")] if store is not None and store.size else []


_SECTIONS: dict[str, Callable[[Client], Lines]] = {
    "Server": _server,
    "Clients": _clients,
    "Memory": _memory,
    "Stats": _stats,
    "Replication": _replication,
    "CPU": _cpu,
    "Cluster": lambda client: [("cluster_enabled", 1)],
    "Raftfast": _raftfast,
    "Keyspace": _keyspace,
}


@command("dangerous")
def info(client: Client, *sections: bytes) -> Value:
    """Returns information about this node: [section ...]."""
    return info_of(client, sections)


def info_of(client: Client, sections: Iterable[bytes], sentinel: Lines | None = None) -> Text:
    """Returns the text of INFO. With the lines in `sentinel`, that section replaces those about data and cluster."""
    known = _SECTIONS
    if sentinel is not None:
        known = {title: lines for title, lines in known.items() if title not in ("Replication", "Cluster", "Keyspace")}
        known["Sentinel"] = lambda _: sentinel
    wanted = {text(section).lower() for section in sections}  # unknown sections have no lines
    is_all = not wanted or wanted & {"all", "everything", "default"}
    parts = []
    for title, lines in known.items():
        if is_all or title.lower() in wanted:
            parts.append(f"# {title}\r\n" + "".join(f"{field}:{value}\r\n" for field, value in lines(client)))
    return Text("\r\n".join(parts))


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
