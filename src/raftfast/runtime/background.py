"""Runs the work for which no caller waits. It tries again after errors that pass, and logs all others.

A loop uses `repeat`. A command that must arrive uses `until_done`, or `Errands` if its caller can't wait any longer.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Hashable
from functools import partial
from traceback import format_exception
from typing import Any

from raftfast.errors import (
    Busy,
    ClusterReset,
    Dropped,
    NodeClosed,
    NotLinearizable,
    RaftError,
    Rejected,
    StorageError,
    UnknownOutcome,
)

from .tasks import KeptTask, Log, start_task

__all__ = ["NODE_LOG", "RETRY_PAUSE", "Errands", "Failures", "Log", "repeat", "repeat_until", "run_until", "until_done"]


RETRY_PAUSE = 0.5
"""Seconds until a command that failed is tried again."""

_OUTAGES = (Busy, ClusterReset, Dropped, NotLinearizable, UnknownOutcome)
"""Errors that pass by themselves. The node logs their causes, such as the loss of the leader."""

_REFUSALS = (Rejected, StorageError)
"""Errors that pass once an operator has acted, for example on a full disk."""

NODE_LOG: Log = logging.getLogger("raftfast.node").log


class Failures:
    """Logs why some work fails: once, until it has succeeded or fails in another way."""

    def __init__(self, what: str, log: Log = NODE_LOG) -> None:
        """`what` completes the sentence "can't …"."""
        self._what = what
        self._log = log
        self._last: type[Exception] | None = None

    def note(self, error: Exception) -> None:
        if isinstance(error, (NodeClosed, *_OUTAGES)) or type(error) is self._last:
            return
        self._last = type(error)
        if isinstance(error, _REFUSALS):
            self._log(logging.WARNING, f"can't {self._what} for now: {error}")
        else:
            self._log(logging.ERROR, f"can't {self._what}:\n{''.join(format_exception(error)).rstrip()}")

    def clear(self) -> None:
        """Notes that the work has succeeded."""
        self._last = None

    async def pause_after(self, error: RaftError) -> None:
        """Waits until the work may be tried again. Raises `error` if it does not pass."""
        if isinstance(error, NodeClosed) or not isinstance(error, (*_OUTAGES, *_REFUSALS)):
            try:
                raise error
            finally:
                del error  # its traceback keeps this frame, and a cycle would wait for the collector
        self.note(error)
        await asyncio.sleep(RETRY_PAUSE)


def run_until(end: asyncio.Future[None], what: str, work: Callable[[], Coroutine[Any, Any, None]], log: Log) -> None:
    kept = KeptTask(what, work, end.get_loop(), log)
    end.add_done_callback(lambda _: kept.cancel())


def repeat_until(
    end: asyncio.Future[None], what: str, step: Callable[[], Awaitable[bool | None]], pause: float, log: Log
) -> None:
    """Does `repeat` in a task of its own, until `end` is done."""
    run_until(end, what, partial(repeat, what, step, pause, log), log)


async def repeat(what: str, step: Callable[[], Awaitable[bool | None]], pause: float, log: Log = NODE_LOG) -> None:
    """Runs `step` after each `pause`, until the task is cancelled. No error of a step ends it.

    A step returns True if more work waits. The next one then follows without the pause.
    """
    failures = Failures(what, log)
    has_more: bool | None = False
    while True:
        await asyncio.sleep(0 if has_more else pause)
        try:
            has_more = await step()
            failures.clear()
        except Exception as error:
            has_more = False
            failures.note(error)


async def until_done[T](what: str, call: Callable[[], Awaitable[T]], log: Log = NODE_LOG) -> T:
    """Returns the result of `call`. Calls it again after errors that pass, and raises all others.

    A call that has failed may still take effect, so a second one must do no harm.
    """
    failures = Failures(what, log)
    while True:
        try:
            return await call()
        except RaftError as error:
            await failures.pause_after(error)


class Errands:
    """The tasks that finish what callers have left behind, such as giving back a job or releasing a lock."""

    def __init__(self) -> None:
        self.log: Log = NODE_LOG
        self._tasks: dict[Hashable, asyncio.Task[None]] = {}
        self.owed: dict[Hashable, str] = {}
        """The description of each running task that is not optional."""

    def start(
        self,
        what: str,
        call: Callable[[], Awaitable[object]],
        key: Hashable = None,
        *,
        is_optional: bool = False,
        confirms: bool = False,
    ) -> asyncio.Task[None]:
        """Runs `until_done` in a task, and returns it. While a task with the same `key` runs, returns that one.

        A task is optional if nothing is lost or blocked without it. If a stop fails the unsent calls, the task calls
        again. It does not if it `confirms` work, because writes of that work may have failed too.
        """
        key = object() if key is None else key
        if key not in self._tasks:
            if not is_optional:
                self.owed[key] = what
            self._tasks[key] = start_task(self._run(what, call, key, confirms))
        return self._tasks[key]

    async def _run(self, what: str, call: Callable[[], Awaitable[object]], key: Hashable, confirms: bool) -> None:
        try:
            try:
                await until_done(what, call, self.log)
            except NodeClosed as error:
                if type(error) is NodeClosed and not confirms:
                    await until_done(what, call, self.log)
        except Exception as error:
            Failures(what, self.log).note(error)
        finally:
            self._tasks.pop(key, None)
            self.owed.pop(key, None)

    @property
    def tasks(self) -> list[asyncio.Task[None]]:
        return list(self._tasks.values())

    def cancel(self) -> None:
        """Ends all tasks, because the node ends."""
        for task in self.tasks:
            task.cancel()
        self._tasks.clear()
        self.owed.clear()
