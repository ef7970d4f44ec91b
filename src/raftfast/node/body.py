"""The body of `async with node`, which SIGTERM and a failure of the node cancel."""

import asyncio
from collections.abc import Awaitable, Callable

from raftfast.runtime.engine import Engine

from .process.signals import GracefulTerm


class Body:
    """Watches the task in `async with node`, for one run."""

    def __init__(self) -> None:
        self._signals = GracefulTerm()
        self._task: asyncio.Task[object] | None = None
        self._cancelled_by: BaseException | None = None
        """The error of the node, if that has cancelled the task."""

    async def enter(self, start: Callable[[], Awaitable[None]], engine: Callable[[], Engine]) -> None:
        """Calls the node's `start`. From now until `leave`, SIGTERM and a failure cancel the current task."""
        self._signals.arm()
        try:
            await start()
        except BaseException:
            self._signals.leave()
            raise
        self._task = asyncio.current_task()
        engine().failed.add_done_callback(self._cancel)

    def _cancel(self, failed: asyncio.Future[None]) -> None:
        # `cancel` returns False if the task has ended, as a start-up hook does.
        if self._task is not None and failed.exception() is not None and self._task.cancel():
            self._cancelled_by = failed.exception()

    async def leave(self, close: Callable[[], Awaitable[None]], error: BaseException | None) -> None:
        """Calls the node's `close` after the body has ended with `error`. Raises what has cancelled the body."""
        task, self._task = self._task, None
        failure = self._cancelled_by
        is_ended_by_node = failure is not None and task is not None and task.uncancel() == 0
        try:
            await close()
        finally:
            self._signals.leave()
        if is_ended_by_node and failure is not None and isinstance(error, asyncio.CancelledError | None):
            raise failure

    def in_child(self) -> None:
        """Takes the handler for SIGTERM from a forked child."""
        self._signals.in_child()
