"""Starts the tasks of raftfast on a loop that belongs to the program, and keeps those running that must not end."""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from contextvars import Context
from traceback import format_exception
from typing import Any

type Log = Callable[[int, str], object]

_RESTART_PAUSE = 1.0
"""Seconds until a task that has ended is started again."""


def start_task[T](
    work: Coroutine[Any, Any, T],
    loop: asyncio.AbstractEventLoop | None = None,
    *,
    name: str | None = None,
    context: Context | None = None,
) -> asyncio.Task[T]:
    """Does `loop.create_task`, but the coroutine never begins before this call has returned.

    With `asyncio.eager_task_factory` it would: before the caller has stored the task, or in the middle of a turn.
    """
    loop = loop or asyncio.get_running_loop()
    if loop.get_task_factory() is None:
        return loop.create_task(work, name=name, context=context)
    return asyncio.Task(work, loop=loop, name=name, context=context)


def start_for_program[T](
    work: Callable[[], Coroutine[Any, Any, T]], loop: asyncio.AbstractEventLoop
) -> asyncio.Task[T]:
    """Does `start_task` for a task that calls a function of the program, which may rely on its own task factory."""
    if loop.get_task_factory() is None:
        return loop.create_task(work())

    async def begin_later() -> T:
        await asyncio.sleep(0)  # the factory may be eager
        return await work()

    return loop.create_task(begin_later())


class KeptTask:
    """A task that is logged and started again if it raises, or if the program cancels it. It may return."""

    def __init__(
        self, what: str, work: Callable[[], Coroutine[Any, Any, None]], loop: asyncio.AbstractEventLoop, log: Log
    ) -> None:
        """`what` completes the words "the task to …"."""
        self._what = what
        self._work = work
        self._loop = loop
        self._log = log
        self.is_kept = True
        """The owner clears this to let the task end."""
        self._start()

    def _start(self) -> None:
        self.task = start_task(self._work(), self._loop)
        self.task.add_done_callback(self._on_done)

    def _on_done(self, task: asyncio.Task[None]) -> None:
        error = None if task.cancelled() else task.exception()
        if self.is_kept and (task.cancelled() or error is not None):  # first, because logging may fail
            # Not at once: a program that stops may cancel all tasks first, and then close its node.
            self._loop.call_later(_RESTART_PAUSE, self._restart)
        if not isinstance(error, SystemExit | KeyboardInterrupt | None):  # asyncio has raised these to the program
            trace = "".join(format_exception(error)).rstrip()
            self._log(logging.ERROR, f"the task to {self._what} has failed:\n{trace}")

    def _restart(self) -> None:
        if self.is_kept:
            how = "was cancelled" if self.task.cancelled() else "has ended"
            self._start()
            self._log(logging.WARNING, f"the task to {self._what} {how} while its node runs, so it starts again")

    def cancel(self) -> None:
        """Ends the task for good."""
        self.is_kept = False
        self.task.cancel()


def running_loop() -> asyncio.AbstractEventLoop | None:
    """Returns the event loop that runs the caller, or None."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


async def wait_uncancelled(future: asyncio.Future[Any]) -> None:
    """Waits until `future` is done, and ignores its result. A cancellation of the caller is raised only afterwards.

    For steps that must complete, such as closing a node's folder. Use it only for futures that are certain to complete.
    """
    cancelled: asyncio.CancelledError | None = None
    while not future.done():
        try:
            await asyncio.wait([future])
        except asyncio.CancelledError as error:
            cancelled = error
    if cancelled is not None:
        raise cancelled
