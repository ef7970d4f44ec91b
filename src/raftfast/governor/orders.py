"""Derives a member's orders to its server from the agreed state of the group."""

from __future__ import annotations

from .group import Group
from .reports import MAX_LAG, NOWHERE, ServerInfo

__all__ = ["Order", "Orders", "orders"]

Order = tuple[str, ...]
"""A command for a server."""

Orders = list[list[Order]]
"""Commands for a server. Those in one list are sent at once, so that no later decision can separate them."""

_UNREACHABLE_REPLICAS = 1000
"""A value of `min-replicas-to-write` with which a primary takes no writes."""

_PAUSE: list[Order] = [
    # The pause must outlast any failure of the processes: the heir may have been promoted meanwhile.
    ("CLIENT", "PAUSE", str(24 * 3600 * 1000), "WRITE"),
    # A ping is part of the history. A replica that has one more than the heir would need a full copy.
    ("CONFIG", "SET", "repl-ping-replica-period", "30"),
]

_UNPAUSE: Order = ("CLIENT", "UNPAUSE")

_DISCONNECT: list[Order] = [("CLIENT", "KILL", "TYPE", "normal"), ("CLIENT", "KILL", "TYPE", "pubsub")]
"""Makes the clients of a server whose role has changed ask for the right one again."""


def orders(group: Group, address: str, server: ServerInfo, *, is_new: bool) -> Orders:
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
        return _orders_to_follow(server, NOWHERE)
    if is_appointed:
        return _orders_to_lead(group, server)
    if group.primary == address:
        return _orders_to_follow(server, NOWHERE)
    if server.follows == group.primary:
        return []
    if group.lineage.histories and group.lineage.current is None:
        return []  # no replica may confirm a write of a history that the next election would not know
    return _orders_to_follow(server, NOWHERE if group.is_held_back(address, server) else group.primary)


def _orders_to_follow(server: ServerInfo, followed: str) -> Orders:
    if server.follows == followed:
        return []
    host, _, port = followed.rpartition(":")
    return [[("REPLICAOF", host, port), *([] if server.follows else _DISCONNECT), _UNPAUSE]]


def _orders_to_lead(group: Group, server: ServerInfo) -> Orders:
    wanted = {
        "min-replicas-to-write": str(_UNREACHABLE_REPLICAS if group.is_interim(server) else group.required),
        "min-replicas-max-lag": str(MAX_LAG),
        "repl-ping-replica-period": "1",  # so that replicas notice soon if their primary is silent
    }
    now = server.settings or {}
    told: Orders = [[("CONFIG", "SET", name, value)] for name, value in wanted.items() if now.get(name) != value]
    return [*told, [("REPLICAOF", "NO", "ONE"), *_DISCONNECT, _UNPAUSE]] if server.follows else told
