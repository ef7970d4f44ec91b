"""Services on simulated nodes, which use the real locks, queues and watches while faults happen.

The run fails if two services hold the same lock at once, each by its own clock, or if a later holder gets a smaller
token. It also fails if a key expires early, or late during a rolling update. `job_callers` has the jobs,
`guarded_data` has the data under locks, `leased_writes` has the writes that require a lease, and `late_writes`
ends leases behind a backlog.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import replace
from random import Random

from raftfast.errors import RaftError
from raftfast.testing.checks.invariants import BrokenInvariant
from raftfast.testing.simulation import Simulation
from raftfast.testing.world.settings import draw_config, draw_faults
from raftfast.typed.containers.dicts import SharedDict
from raftfast.typed.containers.locks import Lease, Lock, singleton
from raftfast.typed.containers.tables.tables import Tables
from raftfast.typed.machine.router import TABLES
from strict import StrictSimulation

from .guarded_data import GuardedData
from .job_callers import QUEUES, JobCallers
from .late_writes import QUEUE, LateWrites
from .leased_writes import LEASED_QUEUE, LeasedWrites
from .queue_model import Model, ModelledRouters
from .service import Service

__all__ = ["Callers"]

_FIRST_NUMBER = 1 << 40
"""First number for commands of services. Commands of the workload count from 1."""

_DRIFT = 0.05
"""Highest clock drift of these runs. The safety margin of a lease covers two clocks that drift apart by this much each.
"""

_QUIET_SHARE = 0.2
"""The share of services that use nothing but one lock while faults happen."""

_LONG_TTL = 12.0
_RESTART_PAUSE = 3.0
"""The time to live of a key during the rolling update at the end of a run, and the seconds between two restarts."""


class Callers:
    """A run with one seed in which each node has a service. Tracks which service holds which lock."""

    def __init__(self, seed: int, nodes: int = 3, *, keep: int = 400) -> None:
        """Takes the seed and the number of nodes. `keep` is the number of trace lines to keep."""
        rng = Random(seed)
        faults = draw_faults(rng)
        config = replace(draw_config(rng), max_sessions=10_000)  # no session expires, so no command is applied twice
        self.model = model = Model((*QUEUES, QUEUE, LEASED_QUEUE), lambda: self.simulation.timeline.now, 1 + _DRIFT)
        self.simulation: Simulation = StrictSimulation(
            seed,
            nodes,
            state_machine=ModelledRouters(model),
            command=lambda rng: TABLES + Tables.write.encode("other", {}, {"": ""}, 0.0),
            config=config,
            faults=replace(faults, clock_drift=min(faults.clock_drift, _DRIFT)),
            keep=keep,
            again=f"Callers({seed}, {nodes}).run() runs it again",
        )
        self.entered = 0
        """How many times a service has entered a lock."""
        self._rng = self.simulation.rng
        self._number = _FIRST_NUMBER
        self._services: dict[int, Service] = {}
        self._inside: dict[str, list[tuple[Service, Lease]]] = {}
        self._tokens: dict[str, int] = {}
        self._watched: dict[Service, dict[str, int]] = {}
        self._jobs = JobCallers(self.simulation, model, self._next_number)
        self.data = GuardedData(self.simulation)
        self.leased = LeasedWrites(self.simulation)
        model.on_applied = self._on_applied
        self._checks = [self.data.on_applied, self.leased.on_applied]
        self._is_over = False

    def run(self) -> None:
        """Runs the whole test: forms a cluster, injects faults, heals it and checks the end.

        After healing, services must get locks again, and every watcher must know all values. Raises SimulationFailure.
        """
        simulation = self.simulation
        timeout = self.simulation.config.node_timeout
        try:
            simulation.form()
            self._start_services()
            simulation.storm.begin()
            simulation.run_for(self._rng.uniform(10, 40) * timeout)
            simulation.storm.end()
            self._jobs.is_calm = True
            simulation.heal()
            before = self.entered
            if not simulation.run_until(lambda: self.entered > before + 5, 100 * timeout):
                simulation.fail("after healing, no service can acquire a lock")
            self._is_over = self._jobs.is_over = self.data.is_over = True
            self.leased.is_over = True
            simulation.converge()
            self._check_watchers()
            self._check_expiry()
            self._jobs.check_end(self._alive()[0])
            late_writes = LateWrites(self._rng.choice(self._alive()))
            self._checks.append(late_writes.on_applied)
            late_writes.run()
        finally:
            for service in self._services.values():
                service.loop.end()

    def _on_applied(self, index: int, tables: Tables) -> None:
        for check in self._checks:
            check(index, tables)

    def _start_services(self) -> None:
        """Starts a service on each member that has none, or whose node has restarted. Schedules itself again."""
        for node in self.simulation.nodes:
            service = self._services.get(node.number)
            if service is not None and not service.loop.is_alive:
                self._services.pop(node.number).loop.end()
                service = None
            if service is None and node.is_member and node.log_cluster_id == self.simulation.cluster_id:
                service = self._services[node.number] = Service(node, self._next_number)
                service.loop.spawn(self._watch(service))
                service.loop.spawn(self._serve(service))
        timeline = self.simulation.timeline
        timeline.at(timeline.now + 0.1 * self._rng.random(), self._start_services)

    async def _serve(self, service: Service) -> None:
        """Starts the tasks of a service.

        Some services use only one lock while faults happen, because a lock passes within a process only if that has
        no other command outstanding.
        """
        rng = self._rng
        is_quiet = rng.random() < _QUIET_SHARE
        for task in self.data.tasks(service, outage_chance=0.2 if is_quiet else 0.005):
            service.loop.spawn(task)
        while is_quiet and not self._jobs.is_calm:
            await asyncio.sleep(0.1)
        locks = [self._lock(service) for _ in range(rng.choice((1, 2, 4)))]
        for task in (self._write(service), *self._jobs.tasks(service), *self.leased.tasks(service), *locks):
            service.loop.spawn(task)

    def _next_number(self) -> int:
        self._number += 1
        return self._number

    # ------------------------------------------------------------------ locks

    async def _lock(self, service: Service) -> None:
        rng = self._rng
        while not self._is_over:
            await asyncio.sleep(rng.expovariate(1.0))
            lock = Lock(service.access, f"lock:{rng.choice('xy')}", rng.choice((0.3, 1.0, 3.0)))
            with suppress(RaftError, TimeoutError):
                async with asyncio.timeout(rng.choice((0.5, 5.0, 50.0))):
                    await rng.choice((self._lock_in_context, self._lock_by_hand, self._lock_as_singleton))(
                        service, lock
                    )

    async def _lock_in_context(self, service: Service, lock: Lock) -> None:
        async with lock as lease:
            await self._work(service, lease)

    async def _lock_as_singleton(self, service: Service, lock: Lock) -> None:
        await singleton(lock, lambda lease: self._work(service, lease))

    async def _lock_by_hand(self, service: Service, lock: Lock) -> None:
        """Takes the lock without a `with` block. Half of the leases are never released: they must expire."""
        lease = await lock.try_acquire()
        if lease is not None:
            self._check_lease(service, lease)
            if self._rng.random() < 0.5:
                await lease.release()

    async def _work(self, service: Service, lease: Lease) -> None:
        inside = self._inside.setdefault(lease._name, [])
        me = (service, lease)
        self._check_lease(service, lease)
        self.entered += 1
        inside.append(me)
        try:
            for _ in range(self._rng.choice((0, 1, 3, 10))):
                await asyncio.sleep(self._rng.expovariate(2.0))
                lease.check()  # a paused process cannot be cancelled in time, so it must check
                self._check_lease(service, lease)
        finally:
            inside.remove(me)

    def _check_lease(self, service: Service, lease: Lease) -> None:
        """Checks a lease that a service relies on. Raises BrokenInvariant if another service holds the lock too.

        Each service judges its lease by its own clock.
        """
        where = f"node {service.node.number} holds {lease._name} with token {lease.token}"
        if service.node.clock() >= lease._until:
            raise BrokenInvariant(f"{where}, but the lease has expired")
        for other, held in self._inside.get(lease._name, ()):
            if other.loop.is_alive and held is not lease and other.node.clock() < held._until:
                raise BrokenInvariant(f"{where}, and node {other.node.number} holds it with token {held.token}")
        if lease.token < self._tokens.get(lease._name, 0):
            raise BrokenInvariant(f"{where}, but an earlier holder had token {self._tokens[lease._name]}")
        self._tokens[lease._name] = lease.token

    # ------------------------------------------------------------------ a dict

    async def _write(self, service: Service) -> None:
        rng = self._rng
        values = SharedDict(service.access, "dict:values", int)
        while not self._is_over:
            await asyncio.sleep(rng.expovariate(2.0))
            key = rng.choice("abcdef")
            with suppress(RaftError):
                if rng.random() < 0.3:
                    await values.delete(key)
                else:
                    await values.set(key, rng.randrange(100), ttl=rng.choice((None, 0.5, 5.0)))

    async def _watch(self, service: Service) -> None:
        known = self._watched[service] = dict[str, int]()
        async for change in SharedDict(service.access, "dict:values", int).watch():
            if known.get(change.key) != change.old:
                raise BrokenInvariant(f"a watcher gets {change}, but the last value it got was {known.get(change.key)}")
            if change.value is None:
                del known[change.key]
            else:
                known[change.key] = change.value
            await asyncio.sleep(self._rng.choice((0.0, 0.0, 1.0)))

    def _check_watchers(self) -> None:
        """Checks that a running watcher on each node knows the current values. A stop may still be under way."""
        for number in list(self._services):
            if not self.simulation.run_until(lambda: not self._fault_of_watcher(number), 20.0):  # noqa: B023
                self.simulation.fail(f"the watcher on node {number} {self._fault_of_watcher(number)}")

    def _fault_of_watcher(self, number: int) -> str:
        """Returns what is wrong with the watcher on a node. The text is empty if nothing is."""
        service = self._services.get(number)
        if service is None or service not in self._watched or not service.loop.is_alive:
            return "does not run"
        known = self._watched[service]
        values = dict(SharedDict(service.access, "dict:values", int).items())
        return "" if known == values else f"knows {known}, not {values}"

    def _check_expiry(self) -> None:
        """Checks that a key expires in time, although each member restarts more often than its time to live."""
        simulation = self.simulation
        service = self._alive()[0]
        setting = service.loop.create_task(SharedDict(service.access, "dict:long", int).set("", 0, ttl=_LONG_TTL))
        simulation.run_until(setting.done, 100.0)
        setting.result()
        began = simulation.timeline.now
        restarts = 0
        while any(each.access.tables.table("dict:long") for each in self._alive()) or not restarts:
            if simulation.timeline.now > began + 2 * _LONG_TTL:
                simulation.fail(f"a key with a ttl of {_LONG_TTL} s is still there after {restarts} single restarts")
            services = sorted(self._alive(), key=lambda each: each.node.number)
            simulation.stop_gracefully(services[restarts % len(services)].node, 0.2)
            restarts += 1
            simulation.run_for(_RESTART_PAUSE)

    def _alive(self) -> list[Service]:
        return [service for service in self._services.values() if service.is_alive]
