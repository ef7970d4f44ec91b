"""Runs for one law: if the network between two processes is back within T, no call fails (PROTOCOL 6.2).

The two are a follower and its leader, or a client and its member. The leader keeps its majority, and no random fault
happens, so nothing excuses an error, an election or another order in a session. The node timeout T is a second.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from itertools import count
from random import Random
from typing import cast

from raftfast.config import Config
from raftfast.core.member import FeedClient, Member
from raftfast.core.metadata.entries import AddVoter, NodeInfo
from raftfast.errors import Dropped, Expired
from raftfast.testing.checks.workload import Barrier, ChangeRequest, Operation
from raftfast.testing.world.process import SimulatedNode
from raftfast.testing.world.settings import Faults
from raftfast.typed.containers.locks import Lock
from raftfast.typed.containers.tables.tables import Tables
from raftfast.typed.machine.router import TABLES, Router

from .client_runs import ClientSimulation
from .service import Service, new_session

__all__ = ["ShortFaults"]

_COMMAND = TABLES + Tables.write.encode("values", {}, {"key": ""}, 0.0)

_FAULTS = 3
"""The number of random faults after the first reset."""

_LOCK_TTL = 6.0

Fault = Callable[[SimulatedNode, SimulatedNode, float], None]
"""Begins a fault between a process and the one that serves it. The run heals the network after the given seconds."""


def _member(node: SimulatedNode) -> Member:
    return cast(Member, node.member)


class _Caller:
    """A service that holds a lock, and makes calls of all kinds on one member or client."""

    def __init__(self, node: SimulatedNode, next_number: Callable[[], int]) -> None:
        self.node = node
        self._next_number = next_number
        self._service = Service(node, next_number)
        self._simulation = self._service.simulation
        self.loop = self._service.loop
        self._session = new_session(node, self.loop)
        self._session_numbers: list[int] = []
        self._calls: list[Operation | Barrier | ChangeRequest] = []
        self._lists: list[asyncio.Task[object]] = []
        self._session_calls: list[asyncio.Task[object]] = []
        self._flag_change: ChangeRequest | None = None
        self._wrong_changes: list[ChangeRequest] = []
        self._lock_holder = self.loop.create_task(self._hold_lock())

    async def _hold_lock(self) -> None:
        async with Lock(self._service.access, f"lock:{self.node.number}", _LOCK_TTL):
            await asyncio.Event().wait()

    def call(self) -> None:
        """Begins one call of a random kind."""
        kinds = [self._write, self._write_list, self._write_in_session, self._write_in_session, self._read]
        if not self.node.is_client:
            kinds += [self._change_flag, self._change_wrongly]
        self._simulation.rng.choice(kinds)()

    def _write(self) -> None:
        self._calls.append(self._simulation.propose(self.node, _COMMAND))

    def _write_list(self) -> None:
        self._lists.append(self.loop.create_task(self._propose_list()))

    async def _propose_list(self) -> None:
        proposals = _member(self.node).proposals
        ((commands, size),) = proposals.intake.cut([b"%d %s" % (self._next_number(), _COMMAND) for _ in range(3)])
        future = self.loop.create_future()
        proposals.calls.enqueue(future, commands, size, self.node.clock(), as_list=True)
        await future

    def _write_in_session(self) -> None:
        number = self._next_number()
        self._session_numbers.append(number)
        self._session_calls.append(self.loop.create_task(self._session.propose(b"%d %s" % (number, _COMMAND))))

    def _read(self) -> None:
        self._calls.append(self._simulation.read(self.node))

    def _change_flag(self) -> None:
        if self._flag_change is not None and self._flag_change.state == "open":  # two of them would conflict
            return
        member = _member(self.node)
        entry = NodeInfo(member.node_id, member.identity.info_text, not member.state.nodes[member.node_id].nofailover)
        self._flag_change = self._simulation.workload.change(self.node, entry)
        self._calls.append(self._flag_change)

    def _change_wrongly(self) -> None:
        """Asks for a change that the leader refuses. That answer comes on the link, and not through the log."""
        unknown_id = self._simulation.new_id()
        self._wrong_changes.append(self._simulation.workload.change(self.node, AddVoter(unknown_id)))

    def check(self) -> None:
        """Waits for the calls so far. Raises SimulationFailure unless all succeed, and the session is in order."""
        simulation = self._simulation
        name = f"node {self.node.number}"
        simulation.run_until(lambda: not simulation.workload.open, 4.0)
        for call in self._calls:
            if call.state != "done":
                what = "a read" if isinstance(call, Barrier) else repr(call.error)
                simulation.fail(f"a short fault has failed a call of {name}: {what}")
        for task in self._lists + self._session_calls:
            if not simulation.run_until(task.done, 4.0) or task.exception():
                simulation.fail(f"a short fault has failed a call of {name}: {task!r}")
        for change in self._wrong_changes:
            if change.error is None or isinstance(change.error, (Dropped, Expired)):
                simulation.fail(f"a short fault has hidden a refusal from {name}: {change.error!r}")
        indexes = [simulation.workload.truth.commands[number].at for number in self._session_numbers]
        if indexes != sorted(indexes):
            simulation.fail(f"a short fault has reordered a session of {name}")
        if self._lock_holder.done():
            simulation.fail(f"a short fault has cost {name} its lock: {self._lock_holder.exception()!r}")


class ShortFaults:
    """A run with one seed. A follower and a client that prefers it make calls before, in and after each fault."""

    def __init__(self, seed: int, nodes: int = 3, *, keep: int = 400) -> None:
        """Takes the seed and the number of nodes, at least 3. `keep` is the number of trace lines to keep."""
        rng = Random(seed)
        self.simulation = ClientSimulation(
            seed,
            nodes,
            clients=1,
            state_machine=partial(Router, None),
            command=lambda _: _COMMAND,
            config=Config(node_timeout=1.0, max_voters=nodes),
            faults=Faults(delay=rng.choice((0.0005, 0.002, 0.01)), disk_delay=rng.choice((0.0002, 0.001, 0.005))),
            keep=keep,
            again=f"ShortFaults({seed}, {nodes}).run() runs it again",
        )
        self.simulation.is_healed = True  # so that the client gets no random faults
        self._rng = self.simulation.rng
        self._callers: list[_Caller] = []

    def run(self, fault: Fault | None = None) -> None:
        """Forms a cluster and tries random faults, or the given one with the leader. Raises SimulationFailure."""
        simulation = self.simulation
        simulation.form()
        leader = cast(SimulatedNode, simulation.leader())
        follower = self._rng.choice([node for node in simulation.nodes if node is not leader])
        (client,) = simulation.clients
        cast(FeedClient, client.member).upstreams.set_home(follower.node_id, (follower.ip, 17000))
        simulation.run_for(2.0)
        numbers = count(1 << 40)  # those of the workload begin at 1
        self._callers = [_Caller(node, numbers.__next__) for node in (follower, client)]
        try:
            if fault is not None:
                self._try(fault, follower, leader, seconds=0.9, rate=30)
            else:
                # A reset comes first, because a follower may not suspect its leader after a second one (PROTOCOL 4).
                self._try(self.block_and_reset, follower, leader, seconds=self._rng.uniform(0.2, 1.0), rate=30)
                for _ in range(_FAULTS):
                    drawn = self._rng.choice((self.block, self.block_and_reset, self.refuse, self.lose_silently))
                    one, other = (follower, leader) if self._rng.random() < 0.8 else (client, follower)
                    self._try(drawn, one, other, seconds=self._rng.random(), rate=self._rng.choice((4, 12, 30)))
            simulation.converge()
        finally:
            for caller in self._callers:
                caller.loop.end()

    def _try(self, fault: Fault, one: SimulatedNode, other: SimulatedNode, *, seconds: float, rate: float) -> None:
        simulation = self.simulation
        term = _member(other).raft.current_term
        self._call_for(0.2, rate)
        one.note(fault.__name__, f"n{other.number} for {seconds:.3f} s")
        fault(one, other, seconds)
        self._call_for(seconds, rate)
        simulation.network.unblock()
        simulation.network.refused.clear()
        self._call_for(1.0, rate)
        for caller in self._callers:
            caller.check()
        if _member(other).raft.current_term != term:
            simulation.fail("a short fault has caused an election")

    def _call_for(self, seconds: float, rate: float) -> None:
        """Lets the seconds pass, with about `rate` calls in each."""
        while (pause := self._rng.expovariate(rate)) < seconds:
            self.simulation.run_for(pause)
            seconds -= pause
            self._rng.choice(self._callers).call()
        self.simulation.run_for(seconds)

    # ------------------------------------------------------------------ the faults

    def _draw_directions(self, one: SimulatedNode, other: SimulatedNode) -> list[tuple[SimulatedNode, SimulatedNode]]:
        return self._rng.sample([(one, other), (other, one)], self._rng.randint(1, 2))

    def block(self, one: SimulatedNode, other: SimulatedNode, seconds: float) -> None:
        """Messages don't get through in one or both directions. They arrive afterwards, or their link stays dead."""
        for sender, receiver in self._draw_directions(one, other):
            self.simulation.one_way(sender, receiver)

    def block_and_reset(self, one: SimulatedNode, other: SimulatedNode, seconds: float) -> None:
        """As `block`, but the links are also reset at some moment."""
        self.block(one, other, seconds)
        timeline = self.simulation.timeline
        timeline.at(timeline.now + seconds * self._rng.random(), self._reset, one, other)

    def _reset(self, one: SimulatedNode, other: SimulatedNode) -> None:
        self.simulation.cut(one, other)

    def refuse(self, one: SimulatedNode, other: SimulatedNode, seconds: float) -> None:
        """The links that one or both sides have dialled are reset, and new ones are refused."""
        for dialler, target in self._draw_directions(one, other):
            self.simulation.network.close_port(target, [dialler])

    def lose_silently(self, one: SimulatedNode, other: SimulatedNode, seconds: float) -> None:
        """The present links lose all messages in one or both directions. New links work."""
        for sender, receiver in self._draw_directions(one, other):
            self.simulation.half_open(sender, receiver)
