"""Services with expiring keys and delayed jobs, through outages, full disks, graceful stops and wrong wall clocks.

The run fails if a key or a delay ends early, if an awaited read finds a key that a downtime has ended, or if a sound
quorum answers no awaited read. One trouble follows another, because only then is it known what the cluster owes.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import count
from random import Random

from raftfast.config import Config
from raftfast.errors import RaftError
from raftfast.runtime import clocks
from raftfast.runtime.snapshots.compaction import Reason
from raftfast.testing.checks.invariants import BrokenInvariant
from raftfast.testing.faults.disk_sizes import leave
from raftfast.testing.world.process import SimulatedNode
from raftfast.testing.world.settings import Faults
from raftfast.typed.containers.dicts import SharedDict
from raftfast.typed.containers.queues.queues import SharedQueue
from raftfast.typed.containers.tables.tables import Tables
from raftfast.typed.machine.router import TABLES, Router
from strict import StrictSimulation

from .service import Service

__all__ = ["DAY", "HOUR", "Expiry"]

HOUR = 3600.0
DAY = 24 * HOUR

_LIFETIMES = (0.5, 3.0, 10.0, 600.0, 1.5 * HOUR, DAY)

_DRIFT = 0.01
"""By how much a monotonic clock may be fast or slow. A wall clock drifts as much, until its next correction."""

_MAX_SKEW = 0.2
"""Seconds by which a right wall clock may be off."""

_LATE = 4.0
"""Seconds by which a key may be late: marks date it late, and the cluster's clock ignores a second in each term."""

_RESERVE = 800_000

_PATIENCE = 3.0
"""Seconds within which each sound member must answer an awaited read."""

_PATIENCE_IN_ELECTIONS = 12.0

_TROUBLES = ("outage", "old_date", "full_disks", "slow_stop", "lost_leader", "wrong_minority", "leap")


@dataclass
class _Key:
    earliest: float
    """The virtual time before which the key must not end."""
    latest: float
    """The time after which it is overdue. Infinite if wrong clocks may have hidden a downtime."""


class Expiry:
    """A run with one seed. Tests can call its steps, inside of `running`."""

    def __init__(self, seed: int, nodes: int = 3, *, keep: int = 400) -> None:
        """Takes the seed and the number of nodes. `keep` is the number of trace lines to keep."""
        rng = Random(seed)
        self.simulation = StrictSimulation(
            seed,
            nodes,
            state_machine=partial(Router, None),
            command=lambda rng: TABLES + Tables.write.encode("other", {}, {"": ""}, 0.0),
            config=Config(node_timeout=1.0, disk_reserve_bytes=_RESERVE, rewrite_min_bytes=rng.choice((5000, 1 << 20))),
            faults=Faults(
                delay=rng.choice((0.0005, 0.002, 0.01)),
                disk_delay=rng.choice((0.0002, 0.005)),
                clock_drift=rng.choice((0.0, _DRIFT)),
            ),
            keep=keep,
            again=f"Expiry({seed}, {nodes}).run() runs it again",
        )
        self.nodes = self.simulation.nodes
        self.keys: dict[str, _Key] = {}
        """The keys whose writes have returned, until a read finds them gone."""
        self._rng = self.simulation.rng
        self._numbers = count(1 << 40)  # those of the workload begin at 1
        self._services: dict[SimulatedNode, Service] = {}
        self._wrong_dates: dict[SimulatedNode, float] = {}
        self._wall_rates = {node: 1 + self._rng.uniform(-_DRIFT, _DRIFT) for node in self.nodes}
        self._may_hide_downtime = False
        """Whether the last mark may have a wrong date."""
        self._misled_until = -math.inf
        """Until then, the leader may go by the answer of a clock that has been corrected since."""
        self._swept_until = -math.inf
        """No awaited read may find a key that was overdue at this time."""

    @property
    def _now(self) -> float:
        return self.simulation.timeline.now

    def run(self) -> None:
        """Runs the whole test. Raises SimulationFailure."""
        with self.running():
            for trouble in self._rng.choices(_TROUBLES, k=3):
                self.write(self._rng.choices(_LIFETIMES, k=3))
                self.simulation.trace.note(self._now, 0, "trouble", trouble)
                getattr(self, f"_{trouble}")()
                self.settle()
            self.write((3.0, 600.0, DAY))
            self._outage()

    @contextmanager
    def running(self) -> Iterator[None]:
        """Forms the cluster, and runs a service on each member during the block."""
        try:
            self.simulation.form()
            self._tend()
            self.check_reads(_PATIENCE_IN_ELECTIONS)
            yield
        finally:
            for service in self._services.values():
                service.loop.end()

    # ------------------------------------------------------------------ troubles

    def _outage(self) -> None:
        self.stop_all()
        self.start_all(after=self._rng.choice((0.1, 8.0, HOUR)))

    def _old_date(self) -> None:
        """Most machines boot with old dates, in turn or together. The correction comes then, or in an outage."""
        rng = self._rng
        boots = rng.choice((0, 1, 1, 1, 2, 2))
        if not boots:
            self.reboot_followers(2 * DAY)
        for _ in range(boots):
            self.stop_all()
            behind = rng.choice((2 * DAY, 10_000 * DAY))
            for node in self._some(rng.choice((self._quorum, len(self.nodes)))):
                self.set_date(node, -behind * rng.choice((1.0, 1.0, 0.7)))
            self.start_all(after=rng.choice((0.1, HOUR)))
            self.write(rng.choices(_LIFETIMES, k=2))
        if rng.random() < 0.3:
            self.correct_dates()
            self.simulation.run_for(rng.uniform(0, 1))
        self.stop_all()
        self.correct_dates()
        self.start_all(after=rng.choice((0.1, HOUR)))

    def _full_disks(self) -> None:
        """The leader changes, or all members restart, while most disks are full."""
        rng = self._rng
        full = self._some(rng.choice((self._quorum, len(self.nodes))))
        self.write([DAY])
        if rng.random() < 0.7:
            self.fill_disks(full)
            rng.choice((self._outage, self._stop_leader, self._lost_leader))()
        else:
            self.restart_into_full_disks(full)
        self.free_disks()

    def _slow_stop(self) -> None:
        """A follower stops slowly. Meanwhile the leader stops too, or hands over if the quorum needs it."""
        leader = self.leader()
        followers = [node for node in self.nodes if node is not leader]
        if not followers:
            self._stop_leader()
            return
        self.write([DAY])
        slow = self._rng.choice(followers)
        self.stop_slowly(slow)
        self.simulation.run_for(self._rng.uniform(0, 1))
        if len(self.nodes) - 2 >= self._quorum:
            leader.stop_gracefully(0.5)
        else:
            leader.transfer(self._rng.choice((None, slow.node_id)))
        self.outlast(slow)

    def _stop_leader(self) -> None:
        leader = self.leader()
        leader.stop_gracefully(self._rng.uniform(0.1, 1))
        self._await_restart(leader)
        self.check_reads(_PATIENCE_IN_ELECTIONS)

    def _lost_leader(self) -> None:
        leader = self.leader()
        leader.crash(power=self._rng.random() < 0.5)
        if len(self.nodes) > 2:
            self.check_reads(_PATIENCE_IN_ELECTIONS)
        leader.start()
        self.check_reads(_PATIENCE_IN_ELECTIONS)

    def _wrong_minority(self) -> None:
        """The clocks of a minority leap in any direction at any time."""
        rng = self._rng
        wrong = self._some(len(self.nodes) - self._quorum)
        for _ in range(2):
            for node in wrong:
                self.set_date(node, rng.choice((-1, 1)) * rng.choice((5.0, HOUR, 100 * DAY)))
            self.simulation.run_for(rng.uniform(0, 1))
            rng.choice((self._outage, self._stop_leader, self._lost_leader))()
        self.correct_dates()

    def _leap(self) -> None:
        """All clocks are set while the members run, and set back later. Each time, the leader gets to notice it."""
        self.write([DAY])
        for ahead in (self._rng.choice((-1, 1)) * self._rng.choice((5.0, 2 * DAY)), 0.0):
            for node in self.nodes:
                self.set_date(node, ahead)
            self.simulation.run_for(1.0)
            if self._rng.random() < 0.5:
                self._stop_leader()

    # ------------------------------------------------------------------ steps

    @property
    def _quorum(self) -> int:
        return len(self.nodes) // 2 + 1

    def _some(self, number: int) -> list[SimulatedNode]:
        return self._rng.sample(self.nodes, number)

    def leader(self) -> SimulatedNode:
        self.simulation.run_until(lambda: self.simulation.leader() is not None, _PATIENCE_IN_ELECTIONS)
        return self.simulation.leader() or self.simulation.fail("the cluster has no leader")

    def set_date(self, node: SimulatedNode, ahead: float) -> None:
        self._wrong_dates[node] = ahead
        self._keep_time(node)
        self._may_hide_downtime = True

    def correct_dates(self) -> None:
        for node in self.nodes:
            self._wrong_dates.pop(node, None)
            self._keep_time(node)
        self._misled_until = self._now + clocks._INTERVAL / (1 - _DRIFT)

    def _keep_time(self, node: SimulatedNode) -> None:
        node.set_wall_clock(self._wrong_dates.get(node, 0.0), self._wall_rates[node])

    def fill_disks(self, nodes: Iterable[SimulatedNode]) -> None:
        """Leaves these disks too little space for any command, and lets their members learn of it."""
        for node in nodes:
            leave(node, _RESERVE // 5)
        self.simulation.run_for(0.3)

    def free_disks(self) -> None:
        for node in self.nodes:
            node.fill_disk(None)
        self.simulation.run_for(1.5)  # a member checks its disk once a second

    def reboot_followers(self, behind: float) -> None:
        """Boots one follower after the other with an old date, and lets the leader ask for their time."""
        leader = self.leader()
        for node in self.nodes:
            if node is not leader:
                node.crash()
                self.set_date(node, -behind)
                node.start()
                self.check_reads(_PATIENCE_IN_ELECTIONS)
        self.simulation.run_for(clocks._INTERVAL + 1)

    def restart_into_full_disks(self, full: list[SimulatedNode]) -> None:
        """Fills disks after an outage, between the new leader's first mark and its deletions."""
        self.stop_all()
        self.simulation.run_for(HOUR)
        self._forgive_hidden_downtime()
        for node in self.nodes:
            node.start()
        tables = [service.access.tables for service in self._sound()]
        self.simulation.run_until(lambda: any(each.downtime._marked_term for each in tables), _PATIENCE_IN_ELECTIONS)
        self.fill_disks(full)
        self.check_reads(_PATIENCE_IN_ELECTIONS)

    def stop_slowly(self, node: SimulatedNode) -> None:
        """Begins a graceful stop whose last snapshot takes longer than readers may wait."""
        node._workers["state"].busy_until = self._now + 2 * _PATIENCE
        if not node.driver.compaction.is_busy:  # it may have stored all its entries already
            node.now(node.driver.compaction.force, Reason.STOP)
        node.stop_gracefully(0.1)

    def outlast(self, stopping: SimulatedNode) -> None:
        """Checks that the other members answer reads, until this one has stopped."""
        life, deadline = stopping.life, self._now + 60.0
        while stopping.life == life and self._now < deadline:
            self.check_reads()
            self.simulation.run_for(0.5)
        self._await_restart(*self.nodes)

    def _await_restart(self, *nodes: SimulatedNode) -> None:
        if not self.simulation.run_until(lambda: all(node.is_up and not node.stopping for node in nodes), 60.0):
            self.simulation.fail("a graceful stop does not end")

    def stop_all(self) -> None:
        """Ends all members, by a power cut or gracefully."""
        if self._rng.random() < 0.7:
            for node in self.nodes:
                node.crash(power=True)
            return
        for node in self.nodes:
            node.stop_gracefully(math.inf)
        if not self.simulation.run_until(lambda: not any(node.is_up for node in self.nodes), 60.0):
            self.simulation.fail("a graceful stop does not end")

    def start_all(self, *, after: float) -> None:
        """Ends an outage. Unless disks are full, the first reads must not find the keys that it has ended."""
        self.simulation.run_for(after)
        self._forgive_hidden_downtime()
        if all(node.disk.space_left is None for node in self.nodes):
            self.expect_sweep()
        for node in self.nodes:
            node.start()
        self.check_reads(_PATIENCE_IN_ELECTIONS)

    def expect_sweep(self) -> None:
        """Lets later reads fail the run if they find a key that is overdue by now."""
        self._swept_until = self._now

    def _forgive_hidden_downtime(self) -> None:
        self._misled_until = -math.inf
        if self._may_hide_downtime:
            for key in self.keys.values():
                key.latest = math.inf

    def settle(self) -> None:
        """Lets a cluster without troubles write a mark. Checks that its keys expire."""
        self.check_reads(_PATIENCE_IN_ELECTIONS)
        began = self._now
        self.write([0.5])
        self.simulation.run_for(0.5)
        self._swept_until = began
        self.check_reads()
        self._may_hide_downtime &= began < self._misled_until

    # ------------------------------------------------------------------ the services

    def _tend(self) -> None:
        """Lets NTP step each wall clock before it has drifted too far. Schedules itself again."""
        for node in self.nodes:
            self._keep_time(node)
        self.simulation.timeline.at(self._now + _MAX_SKEW / _DRIFT, self._tend)

    def _serve(self) -> None:
        """Gives each running member a service."""
        for node in self.nodes:
            service = self._services.get(node)
            if service is not None and not service.loop.is_alive:
                self._services.pop(node).loop.end()
            if node.is_up and node not in self._services:
                service = self._services[node] = Service(node, self._numbers.__next__)
                service.loop.spawn(self._consume(service))

    def _sound(self) -> list[Service]:
        self._serve()
        return [service for node, service in self._services.items() if not node.stopping]

    def write(self, lifetimes: Iterable[float]) -> None:
        """Sets a key and puts a delayed job for each lifetime, and returns as soon as that is acknowledged."""
        services = [(self._rng.choice(self._sound()), seconds) for seconds in lifetimes]
        tasks = [service.loop.create_task(self._write(service, seconds)) for service, seconds in services]
        self.simulation.run_until(lambda: all(task.done() for task in tasks), _PATIENCE_IN_ELECTIONS)
        for task in tasks:
            if not task.done() or task.exception():
                self.simulation.fail("a sound cluster takes no write", task.exception() if task.done() else None)

    async def _write(self, service: Service, seconds: float) -> None:
        name = str(next(self._numbers))
        earliest = self._now + seconds / (1 + _DRIFT) - 2 * _MAX_SKEW
        await SharedDict(service.access, "dict:keys", float).set(name, seconds, ttl=seconds)
        self.keys[name] = _Key(earliest, self._now + seconds / (1 - _DRIFT) + _LATE)
        await SharedQueue(service.access, "queue:jobs", float).put(earliest, delay=seconds)

    async def _consume(self, service: Service) -> None:
        queue = SharedQueue(service.access, "queue:jobs", float)
        while not service.node.stopping:
            with suppress(RaftError):
                earliest = await queue.get()
                if self._now < earliest:
                    raise BrokenInvariant(f"a job starts {earliest - self._now:.1f} s early")
            await asyncio.sleep(0.1)

    def check_reads(self, patience: float = _PATIENCE) -> None:
        """Lets each running member that does not stop read all keys. It may try again for `patience` seconds."""
        errors: dict[Service, RaftError] = {}
        tasks = {each: each.loop.create_task(self._read(each, errors)) for each in self._sound()}
        self.simulation.run_until(lambda: all(task.done() for task in tasks.values()), patience)
        for service, task in tasks.items():
            if not task.done():
                why = repr(errors[service]) if service in errors else "it still waits"
                self.simulation.fail(f"node {service.node.number} of a sound quorum answers no awaited read: {why}")
            if fault := task.result():
                self.simulation.fail(fault)

    async def _read(self, service: Service, errors: dict[Service, RaftError]) -> str:
        """Returns what is wrong with the keys. The text is empty if nothing is."""
        keys = dict(self.keys)
        while True:
            try:
                found = await SharedDict(service.access, "dict:keys", float).get_many(keys)
                break
            except RaftError as error:
                errors[service] = error
                await asyncio.sleep(0.1)
        for name, key in keys.items():
            if name not in found:
                self.keys.pop(name, None)
                if self._now < key.earliest:
                    return f"a key ends {key.earliest - self._now:.1f} s early"
            elif key.latest < self._swept_until:
                return f"node {service.node.number} reads a key that is {self._now - key.latest:.1f} s overdue"
        return ""
