"""Runs in which a cluster gets more commands than it can apply, or has a voter that answers but does not keep up.

No random fault happens in them, so nothing excuses a slow or failed call. The fault `overload` of the other runs mixes
such load with all other faults, and checks only that the cluster is safe and recovers. The node timeout T is a second.
"""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from random import Random
from typing import cast
from weakref import WeakSet

from raftfast.config import Config
from raftfast.core.member import Member
from raftfast.core.metadata.entries import DelVoter
from raftfast.errors import LeaseLost, RaftError
from raftfast.runtime.ready import is_ready, waits_for
from raftfast.testing.checks.workload import Barrier, ChangeRequest, Operation
from raftfast.testing.faults import disk_sizes
from raftfast.testing.world.process import SimulatedNode
from raftfast.testing.world.settings import Faults
from raftfast.typed.containers.locks import Lock
from raftfast.typed.containers.tables.tables import Tables
from raftfast.typed.machine.router import TABLES, Router

from .client_runs import CHEAP_MARK, ClientSimulation
from .loop import NodeLoop
from .service import Service, new_session

__all__ = ["Overload"]

_COMMAND_SECONDS = 0.02
"""Commands are slow, so that a few hundred of them are a long peak."""

_MAX_LOG_BYTES = 100_000

_FULL_DISK_ROOM = 2500
"""Bytes that a full disk has free at most."""

# Times of PROTOCOL 6.8, in node timeouts. They are not imported, so that a change in the product does not move a check.
_MEMBER_LAG = 1 / 6  # by which a member can stay behind without asking for time
_CLIENT_LAG = 1 / 4  # the same for a client
_WINDOWS_TIME = 1 / 10  # of the commands that all proposers have on their way


def _command(size: int = 0, key: str = "") -> bytes:
    return TABLES + Tables.write.encode("other", {}, {key: "x" * size}, 0.0)


def _member(node: SimulatedNode) -> Member:
    return cast(Member, node.member)


class _Cluster(ClientSimulation):
    """A cluster in which one disk can stay full."""

    full: SimulatedNode | None = None
    """Another program at once takes all space that this member frees, as by deleting a snapshot that it has sent."""

    def run_until(self, holds: Callable[[], bool], limit: float) -> bool:
        def after_each_step() -> bool:
            if self.full is not None and self.full.disk.free_bytes() > _FULL_DISK_ROOM:
                self.full.disk.space_left = _FULL_DISK_ROOM
            return holds()

        return super().run_until(after_each_step, limit)


class Overload:
    """A run with one seed. Each check needs a healthy cluster, leaves one, and raises SimulationFailure."""

    def __init__(self, seed: int, nodes: int = 3, *, keep: int = 400) -> None:
        """Takes the seed and the number of nodes. `keep` is the number of trace lines to keep."""
        rng = Random(seed)
        self.simulation = _Cluster(
            seed,
            nodes,
            clients=rng.choice((0, 2)),
            state_machine=partial(Router, None),
            command=lambda _: _command(),
            config=Config(
                node_timeout=1.0,
                max_voters=nodes,
                max_log_bytes=_MAX_LOG_BYTES,
                max_append_bytes=_MAX_LOG_BYTES // 4,
                disk_reserve_bytes=100_000,
                rewrite_min_bytes=rng.choice((10_000, 1 << 20)),
            ),
            faults=Faults(delay=rng.choice((0.0005, 0.002, 0.01)), disk_delay=rng.choice((0.0002, 0.001, 0.005))),
            keep=keep,
            again=f"Overload({seed}, {nodes}).run() runs it again",
        )
        self.simulation.is_healed = True  # so that the clients get no faults
        self._rng = self.simulation.rng
        self._timeline = self.simulation.timeline
        self._numbers = count(1 << 40)
        self._services: list[Service] = []

    def run(self, *checks: Callable[[], None]) -> None:
        """Forms a cluster and runs the given checks, or else all of them in a random order."""
        every = [self.check_peak, self.check_mixed_costs, self.check_restarts]
        if self.simulation.size >= 3:
            every += [self.check_change_in_peak, self.check_late_process, self.check_outage]
            every += [self.check_session_order]
            every += [self.check_slow_voter, self.check_voter_far_behind, self.check_full_voter]
        self.simulation.form()
        try:
            for check in checks or self._rng.sample(every, len(every)):
                self.simulation._wait_for_convergence()
                self.simulation.trace.note(self._timeline.now, 0, check.__name__)
                check()
                for node in self._processes():
                    node.recover()
                self._cut_dead_links()
            self.simulation.converge()
        finally:
            for service in self._services:
                service.loop.end()

    def _cut_dead_links(self) -> None:
        """Stands for `Link.watch`, which simulated links lack. Each partition here began more than 3 T ago."""
        network = self.simulation.network
        for end in network.ends.values():
            if end.swallows:
                network.cut(end)

    def _require(self, holds: object, otherwise: str) -> None:
        if not holds:
            self.simulation.fail(otherwise)

    def _processes(self) -> list[SimulatedNode]:
        return [node for node in (*self.simulation.nodes, *self.simulation.clients) if node.is_up]

    def _leader_first(self) -> list[SimulatedNode]:
        nodes = self.simulation.nodes
        return sorted(self._rng.sample(nodes, len(nodes)), key=lambda node: not _member(node).raft.is_leader)

    def _finish(self, call: Operation | Barrier | ChangeRequest, seconds: float, what: str) -> None:
        self.simulation.run_until(lambda: call.state != "open", seconds)
        self._require(call.state == "done", f"{what} is not done after {seconds:g} T: {getattr(call, 'error', None)!r}")

    @contextmanager
    def _tasks(self, work: Callable[[Service], Coroutine[None, None, None]]) -> Iterator[list[asyncio.Task[None]]]:
        """Runs `work` in a service on each member."""
        served = {service.node for service in self._services if service.is_alive}
        self._services += [
            Service(node, self._numbers.__next__) for node in self.simulation.nodes if node not in served
        ]
        tasks = [service.loop.create_task(work(service)) for service in self._services if service.is_alive]
        yield tasks
        for task in tasks:
            if not task.cancel():
                task.result()

    # ------------------------------------------------------------------ more commands than the cluster can apply

    def _slow_down(self) -> None:
        """Makes commands slow on all processes, and lets them see some. A quiet moment follows."""
        for node in self._processes():
            node.command_seconds = _COMMAND_SECONDS
        for _ in range(10):
            self._finish(self.simulation.propose(self._rng.choice(self._processes()), _command()), 1, "a command")
        self.simulation.run_for(self._rng.choice((0.0, 2.0)))

    def _burst(self, node: SimulatedNode, seconds: float) -> list[Operation]:
        """Proposes commands at once that take this long to apply."""
        return [self.simulation.propose(node, _command()) for _ in range(round(seconds / _COMMAND_SECONDS))]

    def check_peak(self) -> None:
        """Load alone causes no unknown outcome, election or lost lock. Reads go on, and each proposer gets a share."""
        simulation = self.simulation
        processes = self._processes()
        proposers = self._rng.sample(processes, self._rng.randint(1, len(processes)))
        factor = self._rng.choice((3, 10))
        calls: dict[SimulatedNode, list[Operation]] = {node: [] for node in proposers}
        term = _member(self._leader_first()[0]).raft.current_term
        with self._tasks(self._hold_lock) as holders:
            self._slow_down()
            reads = []
            for step in range(22):  # calls begin for 2 T, and have 3 T
                for node in proposers if step < 8 else ():
                    calls[node] += self._burst(node, 0.25 * factor / len(proposers))
                reads.append(simulation.read(self._rng.choice(proposers)))
                simulation.run_for(0.25)
                self._require_health(term)
                self._require(all(read.state == "done" for read in reads[:-4]), "under load, a read takes more than T")
            self._require(not any(holder.done() for holder in holders), "load has cost a service its lock")
        capacity = 4 / _COMMAND_SECONDS
        total = 0
        for node, made in calls.items():
            undecided = [call for call in made if call.state not in ("done", "never")]
            self._require(not undecided, f"load has left {len(undecided)} calls without an outcome: {undecided[:1]}")
            indexes = [call.index for call in made if call.state == "done"]
            total += len(indexes)
            self._require(indexes == sorted(indexes), f"the commands of node {node.number} have lost their order")
            self._require(len(indexes) > capacity / len(calls) / 5, f"node {node.number} got {len(indexes)} answers")
        self._require(total > capacity / 2, f"only {total} calls were answered in a peak")

    def _require_health(self, term: int) -> None:
        for node in self._processes():
            member = _member(node)
            why = waits_for(member, node.clock())
            self._require(member.raft.current_term <= term, "load has caused an election")
            self._require(is_ready(member, node.clock()), f"under load, node {node.number} is not ready: {why}")

    def check_mixed_costs(self) -> None:
        """A wave of cheap commands does not make a node forget the slow ones, whose wave follows it."""
        simulation = self.simulation
        node = self._rng.choice(self._processes())
        term = _member(self._leader_first()[0]).raft.current_term
        self._slow_down()
        self._finish(self._burst(node, 0.8)[-1], 3, "a short burst")
        for _ in range(120):
            simulation.propose(node, _command(key=CHEAP_MARK.decode()))
        calls = self._burst(node, 2.4)
        for _ in range(14):
            simulation.run_for(0.25)
            self._require_health(term)
        self._require(all(call.state in ("done", "never") for call in calls), "load has left a call without an outcome")

    def check_late_process(self, late: SimulatedNode | None = None, stall: float | None = None) -> None:
        """A member or client that stalls once at full load keeps its lock, catches up, and then gets its share.

        The process and the seconds of its stall are random unless they are given.
        """
        simulation = self.simulation
        leader = self._leader_first()[0]
        late = late or self._rng.choice([node for node in self._processes() if node is not leader])
        calls: dict[SimulatedNode, list[Operation]] = {leader: [], late: []}

        def load(seconds: float, *nodes: SimulatedNode) -> None:
            for _ in range(round(seconds / 0.1)):
                for node in nodes:
                    free = 12 - sum(call.state == "open" for call in calls[node])
                    calls[node] += self._burst(node, free * _COMMAND_SECONDS)
                simulation.run_for(0.1)

        simulation.padding = 20_000  # the leader keeps its log if a snapshot is larger
        with self._tasks(partial(self._hold_lock, ttl=4.0)) as holders:
            self._slow_down()
            load(0.5, leader)
            stall = stall or self._rng.choice((0.3, 0.7, 1.5))
            late.pause(stall)
            load(1 + 5 * stall, leader)
            self._require(is_ready(_member(late), late.clock()), f"node {late.number} stays behind after a stall")
            load(2, leader, late)
            answered = sum(call.state == "done" for call in calls[late])
            # Its window has at least one command, which waits for the windows of the others, and then for its own lag.
            due = int(2 / (_WINDOWS_TIME + (_CLIENT_LAG if late.is_client else _MEMBER_LAG)))
            self._require(answered >= due, f"node {late.number} stays behind, and gets only {answered} answers")
            self._require(not any(holder.done() for holder in holders), "a stall has cost a service its lock")
        simulation.padding = 0

    async def _hold_lock(self, service: Service, ttl: float = 3.0) -> None:
        """Returns if the lock is lost."""
        with suppress(LeaseLost):
            async with Lock(service.access, f"lock:{next(self._numbers)}", ttl):
                await asyncio.Event().wait()

    def check_change_in_peak(self) -> None:
        """A change of the voters succeeds under load, and does not wait behind the commands that are not sent."""
        nodes = self._leader_first()
        caller = self._rng.choice(nodes[:-1])
        self._slow_down()
        self._burst(caller, 4.0)
        self.simulation.run_for(self._rng.uniform(0.1, 0.7))
        self._finish(self.simulation.workload.change(caller, DelVoter(nodes[-1].node_id)), 1.5, "a change under load")

    # ------------------------------------------------------------------ a voter that answers but does not keep up

    def check_slow_voter(self) -> None:
        """A voter that applies too slowly takes no more than it can hold, and does not delay the others."""
        *others, slow = self._leader_first()
        slow.command_seconds = 0.05
        calls = []
        for _ in range(160):
            calls.append(self.simulation.propose(self._rng.choice(others), _command(_MAX_LOG_BYTES // 25)))
            self.simulation.run_for(0.02)
            self._require(all(call.state == "done" for call in calls[:-12]), "a slow voter delays the others' commands")
            held = _member(slow).raft.log.nbytes
            self._require(held < 2.5 * _MAX_LOG_BYTES, f"a slow voter holds {held} bytes of log")

    def check_voter_far_behind(self) -> None:
        """A voter that is more than T behind holds up no lock. One that falls behind after it has asked may do so."""
        leader, *_, slow = self._leader_first()
        slow.command_seconds = 0.1
        for _ in range(70):
            self.simulation.propose(leader, _command())
            self.simulation.run_for(0.02)
        self.simulation.run_for(1.0)
        self._require(not is_ready(_member(slow), slow.clock()), "the slow voter has kept up")
        self._compete_for_lock(slow)

    def check_full_voter(self, full: SimulatedNode | None = None) -> None:
        """A voter without space sends no command, holds up no lock, and does not count for a change of the voters.

        That voter is a random follower unless it is given.
        """
        simulation = self.simulation
        leader, *others = self._leader_first()
        full = full or others[-1]
        others.remove(full)
        simulation.padding = 5000  # no compaction fits
        disk_sizes.leave(full, _FULL_DISK_ROOM)
        simulation.full = full
        simulation.run_for(0.5)
        # A check that was in progress has seen the former space. The next one is due a second later.
        has_noticed = simulation.run_until(lambda: bool(_member(full).shortage.low_disk_reason), 0.6)
        self._require(has_noticed, "a voter has not noticed within a second that its disk is full")
        self._finish(simulation.propose(leader, _command(5000)), 0.25, "a command beside a full voter")
        simulation.run_for(0.5)
        call = simulation.propose(full, _command())
        self._compete_for_lock(full)
        self._require(call.state == "never" and "disk" in str(call.error), f"a full voter's call ends as {call}")
        down = others[: (simulation.size - 1) // 2]
        simulation.partition(down, [node for node in simulation.nodes if node not in down])
        simulation.run_for(self._rng.uniform(0.0, 1.5))
        simulation.workload.change(leader, DelVoter(down[0].node_id))
        simulation.run_for(1.0)
        simulation.network.unblock()
        simulation.run_for(4.0)
        self._finish(simulation.propose(leader, _command()), 3, "a command after a change beside a full voter")
        self._require(not is_ready(_member(full), full.clock()), "the voter without space has kept up")
        simulation.full = None
        simulation.padding = 0

    def _compete_for_lock(self, lagging: SimulatedNode) -> None:
        """Has all members take one lock in turn. The others must never wait long because of the lagging one."""
        entered_at = self._timeline.now

        async def compete(service: Service) -> None:
            nonlocal entered_at
            while True:
                with suppress(RaftError):
                    async with Lock(service.access, name, 5.0):
                        if service.node is not lagging:
                            entered_at = self._timeline.now
                        await asyncio.sleep(0.2)
                await asyncio.sleep(0.1)

        name = f"lock:{next(self._numbers)}"
        with self._tasks(compete):
            is_stuck = self.simulation.run_until(lambda: self._timeline.now > entered_at + 2.0, 4.0)
            self._require(not is_stuck, f"node {lagging.number} does not keep up, and holds up a lock of the others")

    # ------------------------------------------------------------------ the order of a session

    def check_session_order(self, caller: SimulatedNode | None = None, seconds: float | None = None) -> None:
        """The commands that a session gets before, in and after an outage succeed in their order (PROTOCOL 6.3).

        The member or client of the session and the seconds of the outage are random unless they are given.
        """
        simulation = self.simulation
        caller = caller or self._rng.choice(self._processes())
        loop = NodeLoop(caller)
        session = new_session(caller, loop)
        calls: dict[int, asyncio.Task[bytes | None]] = {}

        def load(seconds: float) -> None:
            for _ in range(round(seconds / 0.1)):
                number = next(self._numbers)
                calls[number] = loop.create_task(session.propose(b"%d %s" % (number, _command())))
                simulation.run_for(0.1)

        try:
            load(0.5)
            simulation.partition(*([node] for node in simulation.nodes))
            if caller.is_client:  # its member may give up the first of the commands that it has got, and not the next
                has_noticed = simulation.run_until(lambda: not _member(caller).raft.leader_id, 4)
                self._require(has_noticed, f"client {caller.number} names a leader after 4 T without a majority")
            load(seconds or self._rng.uniform(3.5, 7.0))
            simulation.network.unblock()
            self._cut_dead_links()
            load(2)
            simulation.run_until(lambda: all(call.done() for call in calls.values()), 20)
            failed = [call for call in calls.values() if not call.done() or call.exception()]
            self._require(not failed, f"{len(failed)} commands of a session have not succeeded: {failed[:1]}")
            indexes = [simulation.workload.truth.commands[number].at for number in calls]
            self._require(indexes == sorted(indexes), f"a session of node {caller.number} has lost its order")
        finally:
            loop.end()

    # ------------------------------------------------------------------ what has ended

    def check_outage(self) -> None:
        """Without a majority, calls fail in time and the node forgets them."""
        simulation = self.simulation
        *others, alone = self._leader_first()
        simulation.partition([alone], others)
        simulation.run_for(self._rng.choice((0.0, 2.5)))
        calls = WeakSet[Operation]()
        for _ in range(10):
            calls.add(simulation.propose(alone, _command()))
            simulation.run_for(0.3)
        simulation.run_for(3.5)
        self._require(all(call.state != "open" for call in calls), "a call without a majority lasts more than 3 T")
        if calls:
            gc.collect()
        self._require(not calls, f"node {alone.number} still holds {len(calls)} calls that have ended")
        simulation.network.unblock()

    def check_restarts(self) -> None:
        """A snapshot has no session of a member's earlier runs, however these have ended."""
        simulation = self.simulation
        node = self._rng.choice(simulation.nodes)
        for _ in range(3):
            self._finish(simulation.propose(node, _command()), 3, "a command after a restart")
            simulation.propose(node, _command())
            simulation.run_for(0.02 * self._rng.random())
            life = node.life
            if self._rng.random() < 0.3:
                node.stop_gracefully(0.1)
            else:
                node.crash(power=self._rng.random() < 0.5)
                simulation.restart_later(node, 0.1)
            is_back = simulation.run_until(lambda: node.life > life + 1 and is_ready(_member(node)), 20)  # noqa: B023
            self._require(is_back, f"node {node.number} is not ready after a restart")
        self._finish(simulation.propose(node, _command()), 3, "a command after a restart")

        def abandoned() -> Sequence[str]:
            used = {each.client_id for other in self._processes() for each in _member(other).proposals.pending.clients}
            return [session for session in _member(node).sessions if session not in used]

        simulation.run_until(lambda: not abandoned(), 50 if simulation.takeovers else 10)  # a client's get 40 T
        self._require(not abandoned(), f"{len(abandoned())} sessions stay open, although no process uses them")
