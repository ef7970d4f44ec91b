"""Runs the user's periodic tasks and workers while a node runs. `periodic` and `job_loops` say what each of them does.

A function runs in one or more *runners*. Each repeats a step: it waits for its turn or a job, and calls the function.
"""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import logging
import queue
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from raftfast.runtime.background import RETRY_PAUSE, Failures
from raftfast.runtime.facts import NodeFacts
from raftfast.runtime.tasks import start_task

__all__ = ["BackgroundWork", "Runner", "Work", "check_function", "name_of"]

_NEEDS_PLAIN_DEF = "must be a plain `def`, because a blocking node runs it in a thread"

_log = logging.getLogger("raftfast.node")


@dataclass(eq=False)
class Work:
    """A function that was given to `every` or `worker`."""

    title: str
    """Names the work in logs and errors. A node has one work for each title."""
    step: Callable[[Runner], Awaitable[None]]
    function: Callable[..., Any]
    in_thread: bool
    concurrency: int = 1


def name_of(function: Callable[..., Any]) -> str:
    """Returns the name of a function, a `partial` or a callable object."""
    while isinstance(function, partial):
        function = function.func
    return getattr(function, "__name__", type(function).__name__)


def check_function(function: Callable[..., Any], counts: tuple[int, ...], *, in_thread: bool) -> int:
    """Returns the first of `counts` that is a valid number of arguments. Raises TypeError if the function is unfit."""
    name = name_of(function)
    if not callable(function):
        raise TypeError(f"background work must be a function, not {name}")
    layers = (function, inspect.unwrap(function), type(function).__call__)
    if any(inspect.isgeneratorfunction(each) or inspect.isasyncgenfunction(each) for each in layers[::2]):
        raise TypeError(f"{name} must not use `yield`")
    if in_thread and any(map(inspect.iscoroutinefunction, layers[::2])):
        raise TypeError(f"{name} {_NEEDS_PLAIN_DEF}")
    if not in_thread and not any(map(inspect.iscoroutinefunction, layers)):
        raise TypeError(f"{name} must be `async def`: use `asyncio.to_thread` in it for code that blocks")
    try:
        signature = inspect.signature(function, follow_wrapped=False)
    except ValueError:  # some built-in functions have none
        return counts[0]
    for count in counts:
        with suppress(TypeError):
            signature.bind(*range(count))
            return count
    raise TypeError(f"{name}{signature} can't be called with {' or '.join(map(str, counts))} argument")


class Runner:
    """A task that repeats the step of a work. No error ends it."""

    def __init__(self, work: Work, facts: NodeFacts, context: contextvars.Context) -> None:
        self.work = work
        self.is_busy = False
        """Set by the step once it has something to finish. Until then a stop cancels it at once."""
        self._is_stopping = False
        self._calls: queue.SimpleQueue[tuple[Future[BaseException | None], tuple[Any, ...]] | None] | None = None
        self.task = start_task(self._repeat(facts), facts.loop, context=context.copy())

    async def _repeat(self, facts: NodeFacts) -> None:
        failures = Failures(f"run {self.work.title}", facts.log)
        try:
            while not (self._is_stopping or facts.closing.done()):
                try:
                    await self.work.step(self)
                    failures.clear()
                except Exception as error:
                    failures.note(error)
                    self.is_busy = False
                    await asyncio.sleep(0 if self._is_stopping else RETRY_PAUSE)
                self.is_busy = False
        finally:
            if self._calls is not None:
                self._calls.put(None)

    def stop(self) -> None:
        """Ends the task as soon as it is not busy."""
        self._is_stopping = True
        if not self.is_busy:
            self.task.cancel()

    async def call(self, *args: Any) -> Exception | None:
        """Calls the user's function, and returns what it has raised. A thread goes on if this is cancelled."""
        error: BaseException | None = None
        if self.work.in_thread:
            error = await asyncio.wrap_future(self._call_in_thread(args))
        else:
            cancellations = self.task.cancelling()  # some libraries leave a timeout of an earlier call counted
            try:
                await self.work.function(*args)
            except (Exception, SystemExit) as raised:
                error = raised
            except asyncio.CancelledError as raised:
                if self.task.cancelling() > cancellations:
                    raise
                error = raised  # the function has awaited something that was cancelled
        if error is None or isinstance(error, Exception):
            return error
        failure = RuntimeError(f"the function raised {error!r}")
        failure.__cause__ = error
        return failure

    def _call_in_thread(self, args: tuple[Any, ...]) -> Future[BaseException | None]:
        # Always the same thread, because programs keep a connection to their database for each. It is a daemon, unlike
        # those of a pool, so that a function that hangs does not keep the process alive.
        if self._calls is None:
            calls: queue.SimpleQueue[Any] = queue.SimpleQueue()  # gevent may have replaced it since the import
            threading.Thread(target=self._serve, args=[calls], name="raftfast-work", daemon=True).start()
            self._calls = calls
        ended = Future[BaseException | None]()
        ended.set_running_or_notify_cancel()
        self._calls.put((ended, args))
        return ended

    def _serve(self, calls: queue.SimpleQueue[Any]) -> None:
        for ended, args in iter(calls.get, None):
            try:
                self._call_plainly(args)
            except BaseException as error:
                ended.set_result(error)
            else:
                ended.set_result(None)
            del ended, args  # a job renews itself while something refers to it

    def _call_plainly(self, args: tuple[Any, ...]) -> None:
        result = self.work.function(*args)
        if inspect.iscoroutine(result):  # a decorator has hidden an `async def`, so nothing was done
            result.close()
            raise TypeError(f"{name_of(self.work.function)} {_NEEDS_PLAIN_DEF}")


class _Crew:
    """The runners of one run of a node."""

    def __init__(self, facts: NodeFacts) -> None:
        self.facts = facts
        self._context = contextvars.copy_context()
        self._runners: dict[Work, list[Runner]] = {}
        self._is_stopping = False

    def match(self, works: dict[str, Work]) -> None:
        """Starts the works that are new, and stops those that were replaced."""
        wanted = list(works.values())
        for work in self._runners.keys() - wanted:
            for runner in self._runners[work]:
                runner.stop()
        for work in wanted:
            if not (work in self._runners or self._is_stopping):
                self._runners[work] = [Runner(work, self.facts, self._context) for _ in range(work.concurrency)]

    def _alive(self) -> dict[asyncio.Task[None], Runner]:
        return {each.task: each for runners in self._runners.values() for each in runners if not each.task.done()}

    async def stop(self, patience: float) -> None:
        """Begins nothing more. Cancels what still runs after `patience` seconds."""
        self._is_stopping = True
        try:
            for runner in self._alive().values():
                runner.stop()
            if patience and (busy := [task for task, runner in self._alive().items() if runner.is_busy]):
                await asyncio.wait(busy, timeout=patience)
                for title in sorted({runner.work.title for runner in self._alive().values() if runner.is_busy}):
                    _log.warning("%s is cut short: it has not ended within shutdown_timeout (%g s)", title, patience)
        finally:
            for task in self._alive():
                task.cancel()
        if ending := self._alive():  # with a limit, because a function may ignore its cancellation
            await asyncio.wait(ending, timeout=self.facts.config.node_timeout)


class BackgroundWork:
    """The periodic tasks and workers of a node. They stay registered if it is started again."""

    def __init__(self) -> None:
        self.periodic_names: set[str] = set()
        self._works: dict[str, Work] = {}
        self._new: dict[str, Work] = {}
        """The works that were added since the node last ended."""
        self._crew: _Crew | None = None
        self._of_parents: list[_Crew | None] = []

    @property
    def has_works(self) -> bool:
        return bool(self._works)

    def add(self, work: Work, advice: str) -> None:
        """Registers a work, and starts it if the node runs. Any thread may call it. Raises ValueError for a second one.

        It replaces a work of an earlier run, because the start-up code of an application may run again.
        """
        if self._new.setdefault(work.title, work) is not work:
            raise ValueError(f"this node has {work.title} already: {advice}")
        self._works[work.title] = work
        if (crew := self._crew) is not None:
            with suppress(RuntimeError):  # the loop has closed, and the node with it
                crew.facts.loop.call_soon_threadsafe(crew.match, self._works)

    def start(self, facts: NodeFacts) -> None:
        """Starts all works, and those that are added until `stop`."""
        self._crew = _Crew(facts)
        self._crew.match(self._works)

    async def stop(self, patience: float) -> None:
        """Begins nothing more, and gives what runs `patience` seconds to end. Idempotent."""
        crew = self._crew
        self._crew = None
        if crew is not None:
            await crew.stop(patience)

    def on_end(self) -> None:
        """Notes that a run of the node is over."""
        self._new = {}

    def in_child(self) -> None:
        """Forgets the runners of the parent process. They are kept alive, so that their finalizers don't run here."""
        self._of_parents.append(self._crew)
        self._crew = None
        self.on_end()
