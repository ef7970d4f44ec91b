"""Each member and client pipelines commands through a real `Session`, while random faults happen.

The run fails if a command overtakes an earlier one of its session, if a caller is told a wrong outcome, or if a call
still waits after the faults have ended.
"""

from __future__ import annotations

import asyncio
from itertools import count
from typing import Any

from raftfast.errors import RaftError
from raftfast.testing.checks.invariants import BrokenInvariant
from raftfast.testing.world.process import SimulatedNode

from .client_runs import ClientSimulation
from .loop import NodeLoop
from .service import new_session

__all__ = ["SessionRuns"]


class _Caller:
    """The session of one process, during one of its lives in the cluster."""

    def __init__(self, node: SimulatedNode) -> None:
        self.node = node
        self.member = node.member
        self.loop = NodeLoop(node)
        self.session = new_session(node, self.loop)
        self.calls: dict[int, asyncio.Task[Any]] = {}


class SessionRuns(ClientSimulation):
    """A run with clients and sessions, and without restores."""

    def __init__(self, seed: int, nodes: int = 3, **options: Any) -> None:
        super().__init__(seed, nodes, again=f"SessionRuns({seed}, {nodes}).run() runs it again", **options)
        self.answered = 0
        self._callers: list[_Caller] = []
        self._numbers = count(1 << 40)  # those of the workload begin at 1

    def run(self, duration: float | None = None) -> None:
        timeout = self.config.node_timeout
        try:
            self.form()
            self._call_later()
            self.storm.begin()
            self.run_for(duration or timeout * self.rng.uniform(10, 40))
            self.storm.end()
            self.heal()
            self.converge()
            for caller in self._callers:
                if not self.run_until(lambda: self._is_done(caller), 30 * timeout):  # noqa: B023
                    self.fail(f"a session of node {caller.node.number} still waits after the faults")
                self._check(caller)
        finally:
            for caller in self._callers:
                caller.loop.end()

    def _is_running(self, caller: _Caller) -> bool:
        node = caller.node
        is_in_cluster = node.is_client or (node.is_member and node.log_cluster_id == self.cluster_id)
        return caller.loop.is_alive and node.member is caller.member and is_in_cluster

    def _is_done(self, caller: _Caller) -> bool:
        return not self._is_running(caller) or all(call.done() for call in caller.calls.values())

    def _call_later(self) -> None:
        self.timeline.at(self.timeline.now + self.rng.expovariate(20.0) * self.config.node_timeout, self._call)

    def _call(self) -> None:
        if self.is_healed:
            return
        self._call_later()
        rng = self.rng
        nodes = [node for node in self.workload.callers() if node.is_client or node.log_cluster_id == self.cluster_id]
        if not nodes:
            return
        node = rng.choice(nodes)
        caller = next((each for each in self._callers if each.node is node and self._is_running(each)), None)
        if caller is None:
            self._callers.append(caller := _Caller(node))
        for _ in range(rng.choice((1, 1, 4))):
            number = next(self._numbers)
            caller.calls[number] = caller.loop.create_task(self._propose(caller, number))

    async def _propose(self, caller: _Caller, number: int) -> bytes | RaftError | None:
        timeout = self.rng.choice((None, None, None, 0.5 * self.config.node_timeout))
        try:
            if not self._is_running(caller):
                return RaftError("its node has left the cluster")
            return await caller.session.propose(b"%d %s" % (number, self.workload.new_command()), timeout=timeout)
        except RaftError as error:
            return error

    def _check(self, caller: _Caller) -> None:
        commands = self.workload.truth.commands
        indexes = [commands[number].at for number in caller.calls if number in commands]
        if indexes != sorted(indexes):
            self.fail(f"a command has overtaken another in a session of node {caller.node.number}: {indexes}")
        for number, call in caller.calls.items():
            if not call.done():
                continue
            outcome = call.result()
            if not isinstance(outcome, RaftError):
                self.answered += 1
                if number not in commands or commands[number].result != outcome:
                    raise BrokenInvariant(f"operation {number} has got the wrong answer {outcome!r}")
            elif number in commands and not outcome.may_take_effect:
                raise BrokenInvariant(f"operation {number} was applied, but has raised {outcome!r}")
