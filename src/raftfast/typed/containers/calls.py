"""Tells how a function of the user has ended: by an error, by a lost lease, or because the program stops.

Such a function always has a task of its own. It may cancel that task, set context variables, or use a `TaskGroup`,
which leaves a cancellation counted in Python 3.11 and 3.12.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import signal
import threading
from collections.abc import Awaitable, Callable
from traceback import walk_tb
from types import FrameType
from typing import TypeVar

from raftfast.errors import LeaseLost
from raftfast.runtime.tasks import start_for_program

from .leases import Held

__all__ = ["as_exception", "call_in_task", "log_error_after_cancel", "stop_in"]

_H = TypeVar("_H", bound=Held)

_log = logging.getLogger("raftfast.node")


async def call_in_task(title: str, function: Callable[[_H], Awaitable[object]], held: _H) -> None:
    """Calls `function(held)` from the body of `held`. Raises its error, or RuntimeError if only its task is cancelled.

    If the lease is lost, raises CancelledError or LeaseLost, however the function ends. `title` names it in logs.
    """

    async def call() -> BaseException | None:
        try:
            held.check()  # other tasks have run since the caller got the lease, and may have blocked the loop
            await function(held)
        except asyncio.CancelledError:
            raise
        except BaseException as error:  # asyncio would end the loop at SystemExit, behind the caller's back
            return error
        return None

    task = start_for_program(call, asyncio.get_running_loop())
    caller = asyncio.current_task() or task
    cancellations = caller.cancelling()
    try:
        error = await task
    except asyncio.CancelledError as cancelled:
        error = None if task.cancelled() else stop_in(task.result())
        if error is None and caller.cancelling() > cancellations:
            raise
        error = error or as_exception(cancelled)
    if held._is_body_cancelled and stop_in(error) is None:
        log_error_after_cancel(title, error)
        raise asyncio.CancelledError  # the end of the body makes LeaseLost of it, unless the caller was cancelled too
    if error is not None:
        raise error


def log_error_after_cancel(title: str, error: BaseException | None) -> None:
    """Logs an error that a function has raised in place of its cancellation."""
    if error is not None and not isinstance(error, LeaseLost | asyncio.CancelledError):
        _log.warning("%s has raised an error after it was cancelled", title, exc_info=error)


def as_exception(error: BaseException) -> Exception:
    """Returns an error that nobody takes for a stop, and that `except Exception` catches."""
    if isinstance(error, Exception):
        return error
    what = "was cancelled" if isinstance(error, asyncio.CancelledError) else f"raised {error!r}"
    failure = RuntimeError(f"the function {what}")
    failure.__cause__ = error
    return failure


def stop_in(error: BaseException | None) -> BaseException | None:
    """Returns the error, or its part, that a signal has raised to stop the program. None if there is no such error."""
    if isinstance(error, BaseExceptionGroup):
        return next(filter(None, map(stop_in, error.exceptions)), None)
    if isinstance(error, SystemExit) and any(_is_handler(frame) for frame, _ in walk_tb(error.__traceback__)):
        return error
    if isinstance(error, KeyboardInterrupt) and threading.current_thread() is threading.main_thread():
        return error
    return None


def _is_handler(frame: FrameType) -> bool:
    """Returns whether a frame is that of a signal handler.

    A handler may have been removed since, or be wrapped. It is then known by its argument: the frame that called it.
    """
    if any(getattr(signal.getsignal(number), "__code__", None) is frame.f_code for number in signal.valid_signals()):
        return True
    found = inspect.getargvalues(frame)
    arguments = [found.locals.get(name) for name in found.args]
    if isinstance(rest := found.locals.get(found.varargs or ""), tuple):
        arguments += rest
    return frame.f_back is not None and any(each is frame.f_back for each in arguments)
