"""Ends locks and jobs in every way while the writes of their holders are queued.

No fault happens meanwhile. So the run fails if a write is applied after its lease has ended.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from raftfast.errors import LeaseLost, NodeClosed, UnknownOutcome
from raftfast.runtime.background import until_done
from raftfast.testing.checks.invariants import BrokenInvariant
from raftfast.typed.containers.dicts import SharedDict
from raftfast.typed.containers.locks import Lease, Lock, abandon, acquire_patiently
from raftfast.typed.containers.queues.queues import Job, SharedQueue, ensure_finish
from raftfast.typed.containers.tables.tables import Tables

from .service import Service

__all__ = ["ENDINGS", "QUEUE", "LateWrites"]

QUEUE = "late"

ENDINGS = ("returns", "raises", "is cancelled", "gives up its ending", "is interrupted", "goes on")
"""The ways in which a holder goes on after it has begun a write."""

_TABLE = "dict:late"


class LateWrites:
    """The holders of one service. The caller must pass each applied command to `on_applied`."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._simulation = service.simulation
        self._ttl = 2 * service.config.node_timeout
        self._leases: dict[str, tuple[str, str]] = {}
        """The table and the key of each holder's lease, by the key that the holder writes."""
        self._written: set[str] = set()

    def run(self) -> None:
        """Tries all endings behind a backlog of random length, with or without a graceful stop."""
        rng = self._simulation.rng
        self.check(ENDINGS, rng.uniform(1.2, 4) * self._ttl, stops=rng.random() < 0.5)

    def check(self, endings: Sequence[str], backlog: float, *, stops: bool) -> None:
        """Ends a lock and a job in each way while calls are queued for `backlog` seconds."""
        service = self._service
        simulation = self._simulation
        taking = service.loop.create_task(self._take(endings))
        if not simulation.run_until(taking.done, 100.0):
            simulation.fail("a service gets no lock or no job")
        pace = vars(service.member.proposals.pace)
        pace["next_entry"] = lambda: 0
        for held, ending in taking.result():
            service.loop.spawn(self._hold(held, ending))
        if stops:
            service.node.later(0.1, service.node.stop_gracefully, 0.2)
        simulation.run_for(backlog)
        del pace["next_entry"]
        simulation.run_for(self._ttl)
        may_lose = stops and backlog > service.config.shutdown_timeout - self._ttl
        if not may_lose and (lost := self._leases.keys() - self._written):
            simulation.fail(f"the writes of these holders are lost: {sorted(lost)}")

    async def _take(self, endings: Sequence[str]) -> list[tuple[Lease | Job[str], str]]:
        access = self._service.access
        jobs = SharedQueue(access, f"queue:{QUEUE}", str)
        taken: list[tuple[Lease | Job[str], str]] = []
        for ending in endings:
            # With a very short log, a snapshot may cover a call and drop its result, also without a fault.
            with suppress(UnknownOutcome):
                await jobs.put(ending)
            claim = partial(jobs.claim, self._ttl, max_attempts=1)
            taken.append((await until_done("take a job", claim, self._service.log), ending))
            taken.append((await acquire_patiently(Lock(access, f"lock:{ending}", self._ttl)), ending))
        return taken

    async def _hold(self, held: Lease | Job[str], ending: str) -> None:
        key = f"{type(held).__name__} whose holder {ending}"
        self._leases[key] = (held._name, held._key) if isinstance(held, Lease) else (f"held:{QUEUE}", str(held.id))
        self._service.loop.spawn(self._write(key))
        await asyncio.sleep(0)
        if ending == "is interrupted":  # as a thread is by a signal
            if isinstance(held, Lease):
                abandon(held)
            else:
                ensure_finish(held, KeyboardInterrupt())
        elif ending != "goes on":
            with suppress(TimeoutError, ValueError, LeaseLost, NodeClosed):
                async with asyncio.timeout(None if ending in ("returns", "raises") else 0.01), held:
                    if ending == "is cancelled":
                        await asyncio.sleep(1.0)
                    if ending != "returns":
                        raise ValueError

    async def _write(self, key: str) -> None:
        with suppress(NodeClosed, UnknownOutcome):  # `check` finds a write that is lost
            await SharedDict(self._service.access, _TABLE, int).set(key, 0)

    def on_applied(self, index: int, tables: Tables) -> None:
        """Looks at the tables of the first member that has applied the command `index`."""
        for key, lease in self._leases.items():
            if tables.rev(_TABLE, key) == index:
                self._written.add(key)
                if not tables.rev(*lease):
                    raise BrokenInvariant(f"a write lands after the end of a {key}")
