"""Tells how a function of the user has ended: by an error, by a lost lease, or because the program stops.

Such a function always has a task of its own, because it may cancel that task or set context variables.
"""

import asyncio
import gc
import inspect
import logging
import signal
import threading
from collections.abc import Awaitable, Callable
from contextvars import Context
from traceback import walk_tb
from types import FrameType

from raftfast.errors import LeaseLost
from raftfast.runtime.libraries import TaskScope, join_task
from raftfast.runtime.tasks import start_for_program

from .leases import Held

_CLEAN_UP_TIMEOUTS = 3
"""Node timeouts for which a cancelled scope of anyio lets a function clean up. A last write needs no longer."""

_log = logging.getLogger("raftfast.node")


async def call_in_task[H: Held](title: str, function: Callable[[H], Awaitable[object]], held: H) -> None:
    """Calls `function(held)` from the body of `held`. Raises its error, or RuntimeError if only its task is cancelled.

    If the lease is lost, raises CancelledError or LeaseLost, however the function ends. `title` names it in logs.
    """
    error: BaseException | None = None

    async def call() -> None:
        nonlocal error
        try:
            held.check()  # other tasks have run since the caller got the lease, and may have blocked the loop
            with scope:
                await function(held)
        except asyncio.CancelledError:
            raise
        except BaseException as raised:  # asyncio would end the loop at SystemExit, behind the caller's back
            error = raised

    scope = TaskScope()
    task = start_for_program(call, asyncio.get_running_loop())
    caller = asyncio.current_task() or task
    cancellations = caller.cancelling()
    try:
        try:
            await join_task(task, scope, _CLEAN_UP_TIMEOUTS * held._facts.config.node_timeout)
        except asyncio.CancelledError as cancelled:
            error = stop_in(error)
            if error is None and caller.cancelling() > cancellations:
                raise
            error = error or as_exception(cancelled)
        if held._is_body_cancelled and stop_in(error) is None:
            log_error_after_cancel(title, error)
            raise asyncio.CancelledError  # the end of the body makes LeaseLost of it, unless the caller was cancelled
        if error is not None:
            raise error
    finally:
        error = None  # its traceback keeps this frame, and a cycle would wait for the collector
        del caller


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
    if not isinstance(error, SystemExit | KeyboardInterrupt):
        return None
    if any(_is_handler(frame) for frame, _ in walk_tb(error.__traceback__)):
        return error
    # Python's own handler of Ctrl-C has no frame by which to know it. It runs only in the main thread.
    in_main_thread = threading.current_thread() is threading.main_thread()
    return error if in_main_thread and isinstance(error, KeyboardInterrupt) else None


def _is_handler(frame: FrameType) -> bool:
    """Returns whether `frame` runs a signal handler.

    `getsignal` misses a handler that was removed or wrapped. But each handler gets its caller's frame as an argument.
    """
    if any(getattr(signal.getsignal(number), "__code__", None) is frame.f_code for number in signal.valid_signals()):
        return True
    found = inspect.getargvalues(frame)
    arguments = [found.locals.get(name) for name in found.args]
    if isinstance(rest := found.locals.get(found.varargs or ""), tuple):
        arguments += rest
    return frame.f_back is not None and any(each is frame.f_back for each in arguments)


def context_of_exit(error: BaseException) -> Context:
    """Returns the context of the task whose error has just stopped the event loop, or an empty one. Visits all objects.

    Only the garbage collector knows it: asyncio lists no task that has ended.
    """
    for each in gc.get_objects():
        # `isinstance` would evaluate lazy objects.
        if issubclass(type(each), asyncio.Task) and any(part is error for part in gc.get_referents(each)):
            context: Context = each.get_context()
            return context
    return Context()
