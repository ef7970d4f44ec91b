"""The tasks of simulated services that write with `transaction(lease=...)`, while their proposals are delayed.

The run fails if such a write is applied after its lock or job has ended, whatever the fault. It also fails if a write
is applied twice, or if its caller is told a wrong outcome.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from raftfast.errors import Conflict, RaftError
from raftfast.testing.checks.invariants import BrokenInvariant
from raftfast.testing.simulation import Simulation
from raftfast.typed.containers.dicts import SharedDict
from raftfast.typed.containers.locks import Lease, Lock
from raftfast.typed.containers.queues.queues import Job, SharedQueue
from raftfast.typed.containers.tables.tables import Tables

from .service import Service

__all__ = ["LEASED_QUEUE", "LeasedWrites"]

LEASED_QUEUE = "leased"

_TABLE = "dict:written"
"""Its only key has the number of the last write."""

_TIMEOUTS_TO_LIVE = (0.3, 1.0)
"""Times to live, in node timeouts. A lease must end before its delayed command is given up."""

_DELAY_CHANCE = 0.25


@dataclass
class _Write:
    subject: str
    """The lock or the job, in words."""
    token: int
    table: str
    key: str
    """The item that exists while the lease lasts."""
    is_applied: bool = False
    is_refused: bool = False


class LeasedWrites:
    """Records the writes of one run. The caller must pass each applied command to `on_applied`."""

    def __init__(self, simulation: Simulation) -> None:
        self.is_over = False
        self.writes: list[_Write] = []
        self._simulation = simulation
        self._rng = simulation.rng
        self._tokens: dict[str, int] = {}
        """The greatest token with which a holder has begun, by subject."""

    def tasks(self, service: Service) -> list[Coroutine[Any, Any, None]]:
        """Returns the tasks of one service. Two use the lock, so that it also passes within a process."""
        return [self._use(service, takes_job) for takes_job in (False, False, True)]

    async def _use(self, service: Service, takes_job: bool) -> None:
        rng = self._rng
        while not self.is_over:
            ttl = rng.choice(_TIMEOUTS_TO_LIVE) * service.config.node_timeout
            with suppress(RaftError):
                held = await self.take(service, ttl, takes_job=takes_job)
                write = self.write(service, held, is_delayed=rng.random() < _DELAY_CHANCE)
                if rng.random() < 0.5:
                    await write  # nothing cancels it, as in a thread
                else:
                    service.loop.spawn(write)  # it races with the end of the block
                async with held:
                    await asyncio.sleep(rng.expovariate(4.0) * ttl)
            await asyncio.sleep(rng.expovariate(0.7))
        while takes_job:  # the run demands empty queues at its end
            with suppress(RaftError):
                async with _jobs(service).take():
                    pass
            await asyncio.sleep(0.1)

    async def take(self, service: Service, ttl: float, *, takes_job: bool) -> Lease | Job[int]:
        """Waits for the lock or for a job."""
        if not takes_job:
            return await Lock(service.access, "lock:writer", ttl).acquire()
        jobs = _jobs(service)
        await jobs.put(0)
        return await jobs.claim(ttl, pause=0)

    async def write(self, service: Service, held: Lease | Job[int], *, is_delayed: bool) -> None:
        """Commits a transaction that reads nothing, so that only its lease protects it."""
        if isinstance(held, Lease):
            write = _Write("the lock", held.token, held._name, held._key)
        else:
            write = _Write(f"job {held.id}", held.token, f"held:{LEASED_QUEUE}", str(held.id))
        self._tokens[write.subject] = max(held.token, self._tokens.get(write.subject, 0))
        number = len(self.writes)
        self.writes.append(write)
        try:
            async with SharedDict(service.access, _TABLE, int).transaction(lease=held) as t:
                t[""] = number
                await asyncio.sleep(self._rng.uniform(0, 0.4) * held._ttl)  # some commands meet the first renewal
                if is_delayed:
                    self._simulation.storm.delay_proposals(service.node, held._ttl + self._rng.uniform(0.3, 0.6))
        except RaftError as error:
            write.is_refused = not error.may_take_effect
            if isinstance(error, Conflict) or (write.is_refused and write.is_applied):
                raise BrokenInvariant(f"a transaction raises {error!r}: {write}") from error
        else:
            if not write.is_applied:
                raise BrokenInvariant(f"a transaction returns without an effect: {write}")

    def on_applied(self, index: int, tables: Tables) -> None:
        """Looks at the tables of the first member that has applied the command `index`."""
        item = tables.table(_TABLE).get("")
        if item is None or item.rev != index:
            return
        write = self.writes[int(item.text)]
        if not tables.rev(write.table, write.key) or write.token < self._tokens[write.subject]:
            raise BrokenInvariant(f"a transaction is applied after its lease has ended: {write}")
        if write.is_applied or write.is_refused:
            raise BrokenInvariant(f"a transaction is applied twice, or after it was refused: {write}")
        write.is_applied = True


def _jobs(service: Service) -> SharedQueue[int]:
    return SharedQueue(service.access, f"queue:{LEASED_QUEUE}", int)
