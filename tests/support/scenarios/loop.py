"""An asyncio event loop in virtual time, so that services run in a simulated process as in a real one.

It follows the clock and the pauses of its node, offers no sockets or files, and ends with the node's process.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine, Generator
from contextvars import Context
from typing import TYPE_CHECKING, Any, TypeVar, cast

if TYPE_CHECKING:
    from raftfast.testing.world.process import SimulatedNode

__all__ = ["NodeLoop"]

_T = TypeVar("_T")

_TIMER_MARGIN = 1e-6
"""Seconds added to each timer, so that a rounding error cannot wake it before its deadline."""


class NodeLoop:
    """The event loop of one life of a node. It runs tasks, locks and timeouts of asyncio, but no I/O.

    `loop` is the same object, typed as an asyncio loop for callers that need one.
    """

    def __init__(self, node: SimulatedNode) -> None:
        self.loop = cast(asyncio.AbstractEventLoop, self)
        self._node = node
        self._life = node.life
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._ready: deque[asyncio.Handle] = deque()

    @property
    def is_alive(self) -> bool:
        """Whether the process is still running. It may be paused."""
        return self._node.life == self._life and self._node.is_up

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Starts a task that must not fail: its error ends the run."""
        self.create_task(work).add_done_callback(lambda task: task.cancelled() or task.result())

    def end(self) -> None:
        """Ends the process: cancels all its tasks and runs what is ready, so that nothing is left behind."""
        self._life = -1
        for task in self._tasks:
            task.cancel()
        while self._ready:
            self._step()

    # ------------------------------------------------------------------ methods that asyncio calls

    def time(self) -> float:
        return self._node.clock()

    def get_task_factory(self) -> None:
        return None

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return False

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Context | None = None) -> asyncio.Handle:
        handle = asyncio.Handle(callback, args, self.loop, context)
        self._ready.append(handle)
        if self.is_alive:
            self._node.simulation.timeline.soon(self._node.submit, self._step)
        return handle

    call_soon_threadsafe = call_soon

    def call_at(
        self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        handle = asyncio.TimerHandle(when, callback, args, self.loop, context)
        self._wait(handle)
        return handle

    def call_later(
        self, delay: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        return self.call_at(self.time() + delay, callback, *args, context=context)

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self.loop)

    def create_task(
        self, coro: Generator[Any, None, _T] | Coroutine[Any, Any, _T], *, name: str | None = None, **options: Any
    ) -> asyncio.Task[_T]:
        task: asyncio.Task[_T] = asyncio.Task(coro, loop=self.loop, name=name, **options)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Raises an unhandled error, which ends the run. Errors that follow from the end of the process are ignored."""
        if self._life >= 0:
            raise context.get("exception") or RuntimeError(context["message"])

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """Does nothing: `_due` skips cancelled timers."""

    # ------------------------------------------------------------------ scheduling

    def _wait(self, handle: asyncio.TimerHandle) -> None:
        self._node.simulation.timeline.at(self._node.time_of(handle.when()) + _TIMER_MARGIN, self._due, handle)

    def _due(self, handle: asyncio.TimerHandle) -> None:
        if not self.is_alive or handle.cancelled():
            return
        if self.time() < handle.when():  # the clock was slowed down since the timer was set
            self._wait(handle)
        else:
            self._ready.append(handle)
            self._node.submit(self._step)

    def _step(self) -> None:
        if not self._ready:
            return
        before = asyncio._get_running_loop()
        asyncio._set_running_loop(self.loop)
        try:
            handle = self._ready.popleft()
            if not handle.cancelled():
                handle._run()
        finally:
            asyncio._set_running_loop(before)
