"""One timer for the timeouts of many calls. Most calls end early, and their own timers would be most of their cost."""

import asyncio
import math
from collections.abc import Callable
from contextvars import Context
from typing import Any

_LATE = object()
"""The result of a future whose time is over. The node may keep the future, and an error would keep its caller."""


class Timeouts:
    """The timeouts of the calls on one event loop. All calls get their own timers when the first timeout ends."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._without_timer: dict[asyncio.Future[Any], float] = {}
        self._timers: dict[asyncio.Future[Any], asyncio.TimerHandle] = {}
        self._shared_timer: asyncio.TimerHandle | None = None
        self._due = math.inf

    async def wait[T](self, future: asyncio.Future[T], deadline: float, give_up: Callable[[], Exception]) -> T:
        """Returns the result of `future`. Raises `give_up()` if it is not done at `deadline`, by the loop's clock."""
        self._without_timer[future] = deadline
        if deadline < self._due:
            self._advance(deadline)
        try:
            result = await future
            if result is _LATE:
                raise give_up()
            return result
        finally:
            if self._without_timer.pop(future, None) is None:
                self._timers.pop(future).cancel()
            del future, give_up  # an error's traceback keeps this frame, and a cycle would wait for the collector

    def _advance(self, due: float) -> None:
        if self._shared_timer is not None:
            self._shared_timer.cancel()
        self._due = due
        # The timer outlasts this call, so it must not keep the caller's context variables alive.
        self._shared_timer = self.loop.call_at(due, self._set_timers, context=Context())

    def _set_timers(self) -> None:
        self._due = math.inf
        for future, deadline in self._without_timer.items():
            self._timers[future] = self.loop.call_at(deadline, _end_wait, future)
        self._without_timer.clear()


def _end_wait(future: asyncio.Future[Any]) -> None:
    if not future.done():
        future.set_result(_LATE)
