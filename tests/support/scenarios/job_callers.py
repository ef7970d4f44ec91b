"""The tasks of simulated services that put and do jobs. Some jobs raise, hang, kill their worker or can't be read.

`queue_model` checks each command. This module checks what workers see, and that each job comes to an end.
An item of `get` must reach one caller, unless its process dies or can't stop in time.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

from raftfast.errors import RaftError
from raftfast.testing.checks.invariants import BrokenInvariant
from raftfast.testing.simulation import Simulation
from raftfast.typed.containers.queues.queues import Job, SharedQueue
from raftfast.typed.containers.transactions import TransactionBlock

from .aimed_faults import deafen
from .queue_model import Model
from .service import Service

__all__ = ["QUEUES", "JobCallers"]

QUEUES = ("plain", "endless", "limited")
"""The queues for `get`, for `take`, and for `take` with `max_attempts`."""

_MAX_ATTEMPTS = 3
_BAD_ATTEMPTS = 2
"""How often a bad job in the queue "endless" fails before it succeeds. In "limited" it always fails."""

_KINDS = ("good",) * 12 + ("raises",) * 4 + ("hangs", "freezes", "kills", "unreadable")

_KEYS = (None, None, "a", "b")

_DELAYS = (0.0, 0.0, 0.0, 0.3, 4.0)

_Item = tuple[int, str]
"""A unique number and the kind of a job."""


class JobCallers:
    """The producers and workers of one run."""

    def __init__(self, simulation: Simulation, model: Model, next_number: Callable[[], int]) -> None:
        self.is_calm = False
        """Whether jobs no longer harm their worker's process."""
        self.is_over = False
        """Whether no more jobs are put."""
        self._simulation = simulation
        self._rng = simulation.rng
        self._model = model
        self._next_number = next_number
        self._accepted = set[int]()
        self._unreadable = set[int]()
        self._ended = set[int]()
        """Jobs that were done, or were found among the failed ones."""
        self._confirmed = set[int]()
        self._got = set[int]()
        self._consumers: dict[str, Service] = {}
        """The services that have called `get`, by the beginning of their tickets."""

    def tasks(self, service: Service) -> list[Coroutine[Any, Any, None]]:
        """Returns the tasks of one service."""
        workers = [self._work(service, name) for name in ("endless", "endless", "limited")]
        producers = [self._put(service), self._put_with_handles(service)]
        return [*producers, self._get(service), self._clean_up(service), *workers]

    async def _put(self, service: Service) -> None:
        rng = self._rng
        while not self.is_over:
            await asyncio.sleep(rng.expovariate(1.5))
            name = rng.choice(QUEUES)
            number = self._next_number()
            kind = rng.choice(_KINDS)
            jobs = _queue(service, name)
            with suppress(RaftError):
                if kind == "unreadable" and name == "endless":
                    await service.access.tables.push(f"queue:{name}", f'[{number},"with a third",0]')
                    self._unreadable.add(number)
                else:
                    await jobs.put((number, kind), delay=rng.choice(_DELAYS))
                    if name != "plain":
                        self._accepted.add(number)

    async def _put_with_handles(self, service: Service) -> None:
        """Puts jobs with keys, alone or in a transaction that may conflict, and cancels some of them."""
        rng = self._rng
        while not self.is_over:
            await asyncio.sleep(rng.expovariate(0.7))
            name = rng.choice(QUEUES)
            jobs = _queue(service, name)
            items = [
                (self._next_number(), rng.choice(("good", "good", "raises"))) for _ in range(rng.choice((1, 1, 3)))
            ]
            with suppress(RaftError):
                if rng.random() < 0.5:
                    ids = [await jobs.put(items[0], delay=rng.choice(_DELAYS), key=rng.choice(_KEYS[2:]))]
                else:
                    async with TransactionBlock(service.access) as t:
                        orders = t.dict("orders", int)
                        orders["count"] = orders.get("count", 0) + 1
                        queue = t.queue(name, tuple[int, str])
                        for item in items:
                            queue.put(item, delay=rng.choice(_DELAYS), key=rng.choice(_KEYS))
                        await asyncio.sleep(rng.expovariate(3.0))
                    ids = queue.ids
                if name != "plain":
                    self._accepted.update(map(self._number_of, ids))
                await asyncio.sleep(rng.expovariate(5.0))
                if rng.random() < 0.5 and await jobs.cancel(ids[0]):
                    self._confirmed.add(self._number_of(ids[0]))

    def _number_of(self, id: int) -> int:
        return int(json.loads(self._model.texts[id])[0])

    async def _get(self, service: Service) -> None:
        jobs = _queue(service, "plain")
        self._consumers[service.access.tables.process[:-1]] = service
        while True:
            if len(jobs) and self._rng.random() < 0.03:
                self._simulation.timeline.soon(self._stop_in_an_outage, service)
            with suppress(RaftError, TimeoutError):
                number, _ = await asyncio.wait_for(jobs.get(), self._rng.choice((0.01, 1.0, None)))
                if number in self._got:
                    raise BrokenInvariant(f"job {number} was taken from the queue twice")
                self._got.add(number)
            await asyncio.sleep(self._rng.expovariate(2.0))

    def _stop_in_an_outage(self, service: Service) -> None:
        if service.is_alive and not self.is_calm:
            deafen(service.node)
            service.node.later(0.05, service.node.stop_gracefully, 0.2)

    async def _work(self, service: Service, name: str) -> None:
        """Does jobs until the simulation ends. Sometimes it gives up waiting or working."""
        jobs = _queue(service, name)
        rng = self._rng
        limit = _MAX_ATTEMPTS if name == "limited" else None
        while True:
            with suppress(RaftError, TimeoutError, ZeroDivisionError):
                async with asyncio.timeout(None if self.is_over else rng.choice((0.01, 1.0, None))):
                    ttl = rng.choice((0.3, 3.0))
                    async with jobs.take(ttl, max_attempts=limit, pause=rng.choice((0.0, 0.2)), max_pause=1.0) as job:
                        self._check_job(job, limit)
                        await asyncio.sleep(rng.expovariate(4.0))
                        if job.item[1] != "good" and (limit or job.attempt <= _BAD_ATTEMPTS):
                            await self._misbehave(service, job.item[1], ttl)
                        self._ended.add(job.item[0])
                    self._confirmed.add(job.item[0])
            await asyncio.sleep(rng.expovariate(5.0))

    def _check_job(self, job: Job[_Item], limit: int | None) -> None:
        number = job.item[0]
        if number in self._confirmed:
            raise BrokenInvariant(f"job {number} begins again after it was confirmed or cancelled")
        attempt, counted = self._model.attempt_of.get((str(job.id), job.token), (job.attempt, job._counted))
        if (job.attempt, job._counted) != (attempt, counted) or counted > (limit or counted):
            raise BrokenInvariant(f"job {number} begins attempt {job.attempt} of {limit}, and the model says {attempt}")

    async def _misbehave(self, service: Service, kind: str, ttl: float) -> None:
        node = service.node
        can_harm = not self.is_calm
        if kind == "hangs":
            await asyncio.sleep(1.5)
        elif kind == "freezes" and can_harm:
            node.pause(2 * ttl)
            await asyncio.sleep(ttl)
        elif kind == "kills" and can_harm:
            self._simulation.timeline.soon(self._kill, service)
            await asyncio.sleep(ttl)
        if service.access.tables.is_closing:  # the stop has given the job back, so the model must expect no pause
            raise ZeroDivisionError("during a stop")
        raise ZeroDivisionError

    def _kill(self, service: Service) -> None:
        if service.loop.is_alive:
            service.node.crash()
            self._simulation.restart_later(service.node, 0.5)

    async def _clean_up(self, service: Service) -> None:
        """Tries failed jobs again or deletes them, as an operator does."""
        jobs = _queue(service, "limited")
        while True:
            await asyncio.sleep(self._rng.expovariate(0.5))
            failed = jobs.failed()
            for job in failed:
                excused = service.access.tables.table("excused:limited").get(str(job.id))
                if job.attempts - len(excused.text.split() if excused else ()) != _MAX_ATTEMPTS or not job.error:
                    raise BrokenInvariant(f"{job} has failed, but max_attempts is {_MAX_ATTEMPTS}")
            for job in failed:
                self._ended.add(job.item[0])
                with suppress(RaftError):
                    await (jobs.retry if self._rng.random() < 0.3 and not self.is_over else jobs.delete)(job.id)

    def check_end(self, service: Service) -> None:
        """Checks that each job comes to an end, except for those that can't be read: they are kept, untried."""
        simulation = self._simulation
        queues = self._model.queues

        def left() -> int:
            return sum(len(each.due) + len(each.later) + len(each.taken) for each in queues.values())

        def missing() -> set[int]:
            return self._accepted - self._ended - set(map(self._number_of, self._model.cancelled))

        if not simulation.run_until(lambda: not missing(), 200.0):
            simulation.fail(f"these jobs were lost, or no worker takes them: {missing()}")
        tables = service.access.tables
        texts = [
            item.text for table in ("queue", "taken", "later") for item in tables.table(f"{table}:endless").values()
        ]
        kept = {int(text[1:].partition(",")[0]) for text in texts if text.endswith(",0]")}
        if not self._unreadable <= kept:
            simulation.fail(f"these jobs were lost because they can't be read: {self._unreadable - kept}")
        if not simulation.run_until(lambda: left() == len(kept), 100.0):
            simulation.fail(f"no worker takes these jobs: { {name: vars(each) for name, each in queues.items()} }")
        if not simulation.run_until(lambda: not self._lost_items(), 20.0):
            simulation.fail(f"`get` has lost these items, although their consumers did not die: {self._lost_items()}")
        self._check_wake_up(service)

    def _lost_items(self) -> set[int]:
        """Returns the items that a fetch with a ticket has removed last, and that nobody has got or cancelled."""
        lost = set()
        for text, ticket in self._model.handed_out.items():
            consumers = [each for begin, each in self._consumers.items() if ticket.startswith(begin)]
            if not all(each.may_lose(ticket) for each in consumers):
                lost.add(int(json.loads(text)[0]))
        return lost - self._got - set(map(self._number_of, self._model.cancelled))

    def _check_wake_up(self, service: Service) -> None:
        """Checks that a job wakes a worker that waits without a timeout."""
        number = self._next_number()
        self._simulation.run_for(2.0)
        service.loop.create_task(_queue(service, "endless").put((number, "good"), delay=0.5))
        if not self._simulation.run_until(lambda: number in self._ended, 10.0):
            self._simulation.fail("no worker takes a job that has become due")


def _queue(service: Service, name: str) -> SharedQueue[_Item]:
    return SharedQueue(service.access, f"queue:{name}", tuple[int, str])
