"""Derives a member's orders to its server from the agreed state of the group."""

from .group import Group
from .reports import MAX_LAG, NOWHERE, ServerInfo

Order = tuple[str, ...]
"""A command for a server."""

Orders = list[list[Order]]
"""Commands for a server. Those in one list are sent at once, so that no later decision can separate them."""

_UNREACHABLE_REPLICAS = 1000
"""A value of `min-replicas-to-write` with which a primary takes no writes."""

_REPLICA_USER = "raftfast-replica"
"""An optional ACL user of the replicas that is disabled when a server starts. Only an appointed server gets it."""

_PAUSE: list[Order] = [
    # The pause must outlast any failure of the processes: the heir may have been promoted meanwhile.
    ("CLIENT", "PAUSE", str(24 * 3600 * 1000), "WRITE"),
    # A ping is part of the history. A replica that has one more than the heir would need a full copy.
    ("CONFIG", "SET", "repl-ping-replica-period", "30"),
]

_UNPAUSE: Order = ("CLIENT", "UNPAUSE")

_DISCONNECT: list[Order] = [("CLIENT", "KILL", "TYPE", "normal"), ("CLIENT", "KILL", "TYPE", "pubsub")]
"""Makes the clients of a server whose role has changed ask for the right one again."""


def orders(group: Group, address: str, server: ServerInfo, *, is_new: bool, has_primary_ended: bool = False) -> Orders:
    """Returns the commands that give the server its role and settings.

    `is_new` says that the server has not carried out any orders of this epoch yet.
    """
    if not group.primary:
        return []
    is_appointed = group.primary == address and group.counts(address, server)
    if group.is_vacant and group.heir:
        # The replicas go on copying. The old primary finishes the writes that it has, and holds back others.
        return [_PAUSE] if is_appointed and is_new else []
    if group.is_vacant:
        return orders_to_follow(server, NOWHERE)
    if is_appointed:
        return _orders_to_lead(group, server, is_new)
    if group.primary == address:
        return orders_to_follow(server, NOWHERE)
    if server.follows == group.primary:
        return []
    if group.lineage.histories and group.lineage.current is None:
        return []  # no replica may confirm a write of a history that the next election would not know
    may_follow = group.is_enrolled(address, server) and not group.is_held_back(address, server)
    return orders_to_follow(server, group.primary if may_follow and not has_primary_ended else NOWHERE)


def orders_to_follow(server: ServerInfo, followed: str) -> Orders:
    """Returns the commands that make the server a replica of the one at `followed`."""
    if server.follows == followed:
        return []
    host, _, port = followed.rpartition(":")
    return [[("REPLICAOF", host, port), *([] if server.follows else _DISCONNECT), _UNPAUSE]]


def _orders_to_lead(group: Group, server: ServerInfo, is_new: bool) -> Orders:
    wanted = {
        "min-replicas-to-write": str(_UNREACHABLE_REPLICAS if group.is_interim(server) else group.required),
        "min-replicas-max-lag": str(MAX_LAG),
        "repl-ping-replica-period": "1",  # so that replicas notice soon if their primary is silent
        "repl-backlog-ttl": "0",  # or else a primary without replicas drops its history, and its snapshots have none
    }
    now = server.settings or {}
    told: Orders = [[("CONFIG", "SET", name, value)] for name, value in wanted.items() if now.get(name) != value]
    if is_new and now.get("masteruser") == _REPLICA_USER:
        told.append([("ACL", "SETUSER", _REPLICA_USER, "on")])
    return [*told, [("REPLICAOF", "NO", "ONE"), *_DISCONNECT, _UNPAUSE]] if server.follows else told
