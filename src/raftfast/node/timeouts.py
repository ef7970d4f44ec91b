"""One timer for the timeouts of many calls. Most calls end early, and their own timers would be most of their cost."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextvars import Context
from typing import Any, TypeVar

__all__ = ["Timeouts"]

_T = TypeVar("_T")


class Timeouts:
    """The timeouts of the calls on one event loop. All calls get their own timers when the first timeout ends."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._without_timer: dict[asyncio.Future[Any], tuple[float, Callable[[], None]]] = {}
        self._timers: dict[asyncio.Future[Any], asyncio.TimerHandle] = {}
        self._shared_timer: asyncio.TimerHandle | None = None
        self._due = math.inf

    async def wait(self, future: asyncio.Future[_T], deadline: float, give_up: Callable[[], None]) -> _T:
        """Returns the result of `future`. Calls `give_up` if it is not done at `deadline`, by the loop's clock.

        `give_up` must set an error on the future.
        """
        self._without_timer[future] = deadline, give_up
        if deadline < self._due:
            self._advance(deadline)
        try:
            return await future
        finally:
            if self._without_timer.pop(future, None) is None:
                self._timers.pop(future).cancel()

    def _advance(self, due: float) -> None:
        if self._shared_timer is not None:
            self._shared_timer.cancel()
        self._due = due
        # The timer outlasts this call, so it must not keep the caller's context variables alive.
        self._shared_timer = self.loop.call_at(due, self._set_timers, context=Context())

    def _set_timers(self) -> None:
        self._due = math.inf
        for future, (deadline, give_up) in self._without_timer.items():
            self._timers[future] = self.loop.call_at(deadline, _unless_done, future, give_up)
        self._without_timer.clear()


def _unless_done(future: asyncio.Future[Any], give_up: Callable[[], None]) -> None:
    if not future.done():
        give_up()
