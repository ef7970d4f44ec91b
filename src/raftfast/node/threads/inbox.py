"""Passes coroutines from other threads to an event loop.

`asyncio.run_coroutine_threadsafe` wakes the loop for each call, and waits on a condition that is written in Python.
That costs several times as much as a command. Here one wake-up starts all calls that have come, and a caller can wait
on a plain lock.

A call ends once: either the loop answers it, or a thread cancels it. A result that the thread does not get goes to the
call's `undo`, so that an item, a job or a lock returns to the cluster.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import copy_context
from functools import partial
from typing import Any

from raftfast.runtime.caller_warnings import CALLING_THREAD
from raftfast.runtime.tasks import start_task

__all__ = ["Inbox", "ThreadCall"]

_MAX_RESUME_WAIT = 0.001
"""Seconds for which the loop waits for the threads that it has answered."""


class ThreadCall:
    """A coroutine of another thread. It runs as a task, in a copy of that thread's context."""

    __slots__ = (
        "__weakref__",
        "context",
        "is_answered",
        "is_awaited",
        "is_cancelled",
        "on_end",
        "task",
        "undo",
        "work",
    )

    def __init__(
        self,
        work: Coroutine[Any, Any, Any],
        on_end: Callable[[], object],
        *,
        is_awaited: bool,
        undo: Callable[[Any], object] | None = None,
    ) -> None:
        """`on_end` is called once: when the task has ended, or when the call is cancelled.

        `is_awaited` says that a thread waits for that, and then calls `Inbox.on_resumed`. The loop calls `undo` with a
        result that no thread gets.
        """
        self.work = work
        self.on_end = on_end
        self.is_awaited = is_awaited
        self.undo = undo
        self.context = copy_context()
        if is_awaited:
            self.context.run(CALLING_THREAD.set, threading.get_ident())
        self.task: asyncio.Task[Any] | None = None
        self.is_cancelled = False
        self.is_answered = False
        """Whether the task has returned or raised before a thread ended the call."""

    def result(self) -> Any:
        """Returns the result of a call that has ended. Raises its error, or CancelledError if it was not answered."""
        if self.task is None or not self.is_answered:
            raise asyncio.CancelledError
        try:
            return self.task.result()
        except BaseException:
            if self.task.exception() is not None:  # else a signal has come, and `undo` needs the result
                self.task = None  # the error's traceback keeps this call, and a cycle would wait for the collector
            raise


class Inbox:
    """The calls of other threads to one loop. They start in the order in which they were put."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._waiting: deque[ThreadCall] = deque()
        self._open: dict[ThreadCall, bool] = {}
        """The calls that have not ended. The thread that removes a call is the one that ends it."""
        self._is_scheduled = False
        self._resuming: set[ThreadCall] = set()
        """The calls that have been answered, and whose threads have not run since."""
        self._all_resumed: list[threading.Lock] = []
        """The lock on which the loop waits for these threads, if it does."""

    def put(self, call: ThreadCall) -> None:
        """Asks the loop to start a call. Only one thread at a time may do this."""
        self._open[call] = True
        self._waiting.append(call)
        if not self._is_scheduled:
            try:
                self._is_scheduled = True
                self._loop.call_soon_threadsafe(self._start_all)
            except BaseException:  # such as KeyboardInterrupt: the next call must wake the loop
                self._is_scheduled = False
                raise

    def on_resumed(self, call: ThreadCall) -> None:
        """Notes that the thread of a call runs again."""
        self._resuming.discard(call)
        if not self._resuming and self._all_resumed:
            with contextlib.suppress(IndexError):  # another thread was faster
                self._all_resumed.pop().release()

    def _let_threads_resume(self) -> None:
        """Lets the threads that were answered together make their next calls, so that these share one write again."""
        lock = threading.Lock()
        lock.acquire()
        self._all_resumed.append(lock)
        if self._resuming:
            lock.acquire(timeout=_MAX_RESUME_WAIT)
        self._all_resumed.clear()
        self._resuming.clear()

    def _start_all(self) -> None:
        if self._resuming:
            self._let_threads_resume()
        self._is_scheduled = False
        for _ in range(len(self._waiting)):
            call = self._waiting.popleft()
            task = call.task = start_task(call.work, self._loop, context=call.context)
            task.add_done_callback(partial(self._on_done, call), context=call.context)
            if call.is_cancelled:
                task.cancel()

    def _on_done(self, call: ThreadCall, task: asyncio.Task[Any]) -> None:
        if self._open.pop(call, False):
            call.is_answered = not task.cancelled()
            if call.is_awaited and not call.is_cancelled:
                self._resuming.add(call)
            call.on_end()
        else:
            self._undo(call)

    def _undo(self, call: ThreadCall) -> None:
        task = call.task
        # Asking for the exception also keeps asyncio from warning about it.
        if task is not None and task.done() and not task.cancelled() and task.exception() is None and call.undo:
            undo = call.undo
            call.undo = None
            undo(task.result())

    def cancel(self, call: ThreadCall) -> None:
        """Ends a call at once, and cancels its task. Has no effect if it has ended. Any thread may do this."""
        if call in self._open:
            call.is_cancelled = True
            self._call_soon(lambda: call.task and call.task.cancel())
            if self._open.pop(call, False):
                call.on_end()

    def abandon(self, call: ThreadCall) -> None:
        """Cancels a call whose thread leaves without the result, and undoes the result if it has come already."""
        self.cancel(call)
        self._call_soon(partial(self._undo, call))

    def _call_soon(self, function: Callable[[], object]) -> None:
        with contextlib.suppress(RuntimeError):  # the loop has closed meanwhile
            self._loop.call_soon_threadsafe(function)

    def cancel_all(self) -> None:
        """Cancels all calls. Any thread may do this."""
        for call in list(self._open):
            self.cancel(call)
