"""How a forked child gets from its parent's copy of the state to one of its own, as a client."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Protocol

from raftfast.errors import TimedOut
from raftfast.runtime import libraries
from raftfast.runtime.engine import Engine
from raftfast.runtime.ready import waits_for
from raftfast.typed.shared import Machine

from .process import exiting


class _Run(Protocol):
    """See `Run`."""

    is_readable: bool

    def running(self) -> Engine: ...


class ForkedChild:
    """The data that a forked child inherits. `refusal` says why the node can't run there, or is empty."""

    def __init__(self, parent: Engine, machine: Machine, refusal: str) -> None:
        self.parent = parent
        self.refusal = refusal
        self.has_own_copy = False
        self._machine = machine

    def connect(self, run_client: Callable[[], None]) -> None:
        """Calls `run_client` if the child runs an event loop of its own."""
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            return
        if loop is not self.parent.loop:
            exiting.note_starter()
            libraries.let_green_threads_wake(loop)
            run_client()

    def use_own_copy(self, engine: Engine) -> None:
        """Lets the node work with the child's copy, once that was replaced. Idempotent."""
        if not self.has_own_copy:
            self.has_own_copy = True
            self._machine.guard_reads()
            engine.in_own_context(self._machine.begin, engine)  # its tasks outlive the caller whose turn this is


async def wait_for_own_copy(run: _Run, ready_timeout: float | None) -> None:
    """Connects a forked child, and waits until it has a copy of its own.

    Raises TimedOut if no member serves it for as long as a call waits, or after `ready_timeout`. The client goes on
    trying.
    """
    engine = run.running()
    began = served_at = engine.clock()
    while not run.is_readable:
        now = engine.clock()
        if engine.member.raft.leader_id is not None:  # a large state may take longer than a call
            served_at = now
        if now - served_at > engine.config.proposal_timeout or now - began > (ready_timeout or math.inf):
            raise TimedOut(f"this forked process has not loaded the state yet: {waits_for(engine.member)}")
        await engine.turn()
        run.running()


async def call_once_loaded(run: _Run, engine: Engine, then: Callable[[Engine], None]) -> None:
    """Calls `then` as soon as a forked child has a copy of its own, or its engine has ended."""
    while not (run.is_readable or engine.member.closed):
        await engine.turn()
    then(engine)
