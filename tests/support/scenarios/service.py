"""A service in a simulated process, with access to the real shared containers."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, cast

from raftfast.core.member import Member
from raftfast.errors import NodeClosed
from raftfast.node.session import Session
from raftfast.runtime.clocks import ClockWatch
from raftfast.runtime.engine import Engine
from raftfast.runtime.facts import NodeFacts
from raftfast.runtime.module_messages import Modules
from raftfast.runtime.procedures import Procedure, send_calls
from raftfast.typed.containers.base import TableAccess
from raftfast.typed.containers.fences import checked, conditions_of, fences_for
from raftfast.typed.containers.queues.stopping import hand_back
from raftfast.typed.machine.router import TABLES, Router

from .loop import NodeLoop

if TYPE_CHECKING:
    from raftfast.testing.simulation import Simulation
    from raftfast.testing.world.process import SimulatedNode

__all__ = ["Service", "new_session"]


def new_session(node: SimulatedNode, loop: NodeLoop) -> Session:
    """Returns a session of a simulated member or client, whose calls run on `loop`."""
    member = cast(Member, node.member)
    engine = SimpleNamespace(member=member, loop=loop, schedule=node.driver.schedule, check_loop=lambda: None)
    engine.new_future = loop.create_future
    return Session(lambda: cast(Engine, engine), node.config.session_window, member.new_session_id())


class _Answer(asyncio.Future[bytes | None]):
    """The answer to a command, without the number that the simulated state machine puts before it."""

    def set_result(self, result: bytes | None) -> None:
        _, said_something, answer = (result or b"").partition(b" ")
        super().set_result(answer if said_something else None)


class Service(NodeFacts):
    """The service on one node, during one life of that node: an event loop and access to the shared tables."""

    loop: NodeLoop  # type: ignore[assignment]  # it has the calls that `typed` uses

    def __init__(self, node: SimulatedNode, next_number: Callable[[], int]) -> None:
        tables = cast(Router, node.state_machine).tables
        self.node = node
        self.simulation = cast("Simulation", node.simulation)
        self.loop = NodeLoop(node)
        self.closing = self.loop.create_future()
        self.clock = self.lease_clock = self.loop.time
        self.member = self._member = cast(Member, node.member)
        self._next_number = next_number
        self._on_proposed = getattr(node.state_machine, "on_proposed", bool)
        if not node.is_client:
            self.links = node.driver.links
            clocks = ClockWatch(cast(Engine, self), Modules(cast(Engine, self)))
            clocks.wall_clock = node.wall_clock
            self.quorum_time = clocks.quorum_time
        tables.belong(self._propose, self._propose_many)
        tables.begin(cast(Engine, self))
        self.access = TableAccess(tables, self._running, self._barrier)
        self._end_excuses = True
        """Whether its end excuses a loss: it dies, or its stop has waited for all of `shutdown_timeout` and warned."""
        self._node_id = node.node_id
        self._open_undos: set[bytes] = set()
        """The commands that give back what a fetch has taken, and that have not succeeded."""
        self._refused_undos: set[bytes] = set()
        """Those that were open when it warned, rightly, that the cluster has forgotten its node, or after a reset."""
        self._has_warned = False
        self._has_warned_of_reset = False
        node.before_stop = self._hand_back()

    @property
    def is_alive(self) -> bool:
        """Whether the node is up and still in the cluster. After a reset it is not: it would form another cluster."""
        return self.loop.is_alive and self.node.log_cluster_id == self.simulation.cluster_id

    def may_lose(self, ticket: str) -> bool:
        """Returns whether this service has an excuse if the items of one of its fetches are lost."""
        is_refused = any(b'"%s"' % ticket.encode() in command for command in self._refused_undos)
        return is_refused or (self._end_excuses and not self.is_alive)

    def log(self, severity: int, text: str) -> None:
        """Logs a line. An error of background work ends the run, because it is a fault of the code."""
        self._has_warned |= "items may be lost" in text
        self._has_warned_of_reset |= text.startswith("a node that was reset can't give back")
        forgotten = self.simulation.workload.truth.forgotten
        if text.startswith("a forgotten node can't give back") and self._node_id in forgotten:
            self._refused_undos |= self._open_undos
        if severity >= logging.ERROR:  # inside the task, the exception would not end the run
            self.simulation.timeline.soon(self.node.log, logging.CRITICAL, text)
        else:
            self.node.log(severity, text)

    def _hand_back(self) -> Procedure[None]:
        patience = self.config.shutdown_timeout
        deadline = self.clock() + patience
        closing = self.loop.create_task(hand_back(self.access.tables, self, patience))
        while not closing.done():
            yield
        closing.result()
        self._end_excuses = not self.is_alive or (self._has_warned and self.clock() >= deadline)
        self.closing.set_result(None)  # this ends the renewals
        yield from send_calls(self.node.driver, deadline - self.clock())

    def _running(self) -> Engine:
        if not self.is_alive:
            raise NodeClosed("the node is closed")
        return cast(Engine, self)

    def _propose(self, command: bytes) -> Awaitable[bytes | None]:
        fences = fences_for(TABLES + command, self)
        return checked(self._submit(command + conditions_of(fences)), fences) if fences else self._submit(command)

    async def _propose_many(self, commands: list[bytes]) -> list[bytes | None]:
        return await asyncio.gather(*map(self._propose, commands))

    def _submit(self, command: bytes) -> asyncio.Future[bytes | None]:
        if command.startswith(b"undo_fetch") and self.loop.is_alive and not self.is_alive and self._has_warned_of_reset:
            self._refused_undos.add(command)  # the node may join again later, and then counts as alive
        proposals = self._running().member.proposals
        self._on_proposed(TABLES + command)
        future = _Answer(loop=self.loop.loop)
        if command.startswith(b"undo_fetch"):
            self._open_undos.add(command)
            future.add_done_callback(partial(self._on_undone, command))
        for part, size in proposals.intake.cut([b"%d %s%s" % (self._next_number(), TABLES, command)]):
            proposals.calls.enqueue(future, part, size, self.node.clock(), as_list=False)
        return future

    def _on_undone(self, command: bytes, future: asyncio.Future[bytes | None]) -> None:
        if not future.cancelled() and future.exception() is None:
            self._open_undos.discard(command)

    async def _barrier(self) -> None:
        future = self.loop.create_future()
        self._running().member.barriers.intake.submit(b"", future)
        await future
        await self.access.tables.downtime.until_swept()
