"""The clients that don't know the next level. They would end if the cluster agreed on it (PROTOCOL 13)."""

import json
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from raftfast.messages import Module

OLDER_CLIENTS = int.from_bytes(b"raftolds")
"""The id of the MODULE message in which a member names its older clients."""

_MAX_NAMED = 16
"""A message names no more clients than this, those of the lowest levels first."""


class ClientLevel(NamedTuple):
    """The highest level that a client agrees to, and the address from which it has connected."""

    level: int
    ip: str


class OlderClients:
    """The levels of this member's own clients, and those that the other members have lately reported."""

    def __init__(self) -> None:
        self.own: Callable[[], Iterable[ClientLevel]] = tuple
        """Returns the clients that are connected to this member."""
        self._reported: dict[str, tuple[float, list[ClientLevel]]] = {}
        """By the id of a member: until when its report holds, and its clients."""

    def report(self, own_level: int) -> Module | None:
        """Returns the message that names this member's clients below `own_level`, or None if it has none."""
        older = sorted({client for client in self.own() if client.level < own_level})
        return Module(OLDER_CLIENTS, 0, json.dumps(older[:_MAX_NAMED]).encode()) if older else None

    def on_report(self, node_id: str, message: Module, until: float) -> None:
        """Takes the report of another member. Raises ValueError or TypeError if it is malformed."""
        clients = [ClientLevel(int(level), str(ip)) for level, ip in json.loads(message.data)[:_MAX_NAMED]]
        self._reported[node_id] = (until, clients)

    def drop_outdated(self, now: float) -> None:
        self._reported = {node_id: report for node_id, report in self._reported.items() if now < report[0]}

    def all(self, own_id: str) -> Iterator[tuple[str, ClientLevel]]:
        """Yields each known client with the id of its member."""
        yield from ((own_id, client) for client in self.own())
        for node_id, (_, clients) in self._reported.items():
            yield from ((node_id, client) for client in clients)

    def limit(self, level: int) -> int:
        """Returns the highest level up to `level` that all known clients agree to."""
        return min([level, *(client.level for _, client in self.all(""))])
