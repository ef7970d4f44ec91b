"""The tasks of simulated services that read and write data under a lock.

The run fails if a local read under the lock lacks a write that was applied while an earlier holder had the lock.
A fault may delay a write beyond its lease. `late_writes` checks that nothing else does.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any

from raftfast.errors import RaftError
from raftfast.testing.checks.invariants import BrokenInvariant
from raftfast.testing.simulation import Simulation
from raftfast.typed.containers.dicts import SharedDict
from raftfast.typed.containers.locks import Lease, Lock
from raftfast.typed.containers.tables.tables import Tables

from .aimed_faults import deafen
from .service import Service

__all__ = ["GuardedData"]

_TABLE = "dict:guarded"
"""Has the token of the last writer under the name of each lock."""

_TIMEOUTS_TO_LIVE = (2, 6, 20, 20)
"""Times to live, in node timeouts. A long lease outlasts the commands of its holder, and needs no renewal meanwhile."""


class GuardedData:
    """Records the reads and writes of the holders of locks in one run."""

    def __init__(self, simulation: Simulation) -> None:
        self.is_over = False
        self.writes = 0
        """How many writes were applied while their writer had the lock."""
        self._simulation = simulation
        self._rng = simulation.rng
        self._entries: dict[int, str] = {}
        """The entry of each holder in the queue of its lock, by token."""
        self._read: dict[str, dict[int, int]] = {}
        self._written: dict[str, dict[int, int]] = {}
        """By lock and token: the revision that a holder has read, and the one that it has written."""

    def tasks(self, service: Service, outage_chance: float) -> list[Coroutine[Any, Any, None]]:
        """Returns the tasks of one service, which share a lock. An outage begins at a write with the given chance."""
        rng = self._rng
        ttl = rng.choice(_TIMEOUTS_TO_LIVE) * self._simulation.config.node_timeout
        lock = Lock(service.access, f"lock:data{rng.randrange(2 * self._simulation.size)}", ttl)
        return [self._use(service, lock, outage_chance) for _ in range(rng.choice((2, 3)))]

    async def _use(self, service: Service, lock: Lock, outage_chance: float) -> None:
        while not self.is_over:
            await asyncio.sleep(self._rng.expovariate(5.0))
            with suppress(RaftError, TimeoutError):
                async with lock as lease:
                    await self._update(service, lease, outage_chance)

    async def _update(self, service: Service, lease: Lease, outage_chance: float) -> None:
        rng = self._rng
        name = lease._name
        data = SharedDict(service.access, _TABLE, int)
        self._entries[lease.token] = lease._key
        self._read.setdefault(name, {})[lease.token] = service.access.tables.rev(_TABLE, name)
        for writer in self._written.get(name, ()):
            self._check(name, writer, lease.token)
        await asyncio.sleep(rng.expovariate(4.0))
        lease.check()
        if rng.random() < outage_chance:
            deafen(service.node)
        async with asyncio.timeout(rng.choice((0.0, 0.01, None, None, None))):
            await data.set(name, lease.token)

    def on_applied(self, index: int, tables: Tables) -> None:
        """Looks at the tables of the first member that has applied the command `index`."""
        for name, item in tables.table(_TABLE).items():
            if item.rev == index and self._entries[writer := int(item.text)] in tables.table(name):
                self.writes += 1
                self._written.setdefault(name, {})[writer] = index
                for reader in self._read[name]:
                    self._check(name, writer, reader)

    def _check(self, name: str, writer: int, reader: int) -> None:
        written = self._written[name][writer]
        read = self._read[name][reader]
        if reader > writer and read < written:
            raise BrokenInvariant(
                f"the holder of {name} with token {reader} has read revision {read}, "
                f"but the earlier holder with token {writer} has written revision {written}"
            )
