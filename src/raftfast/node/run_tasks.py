"""The tasks of one run of a node: its own, and the periodic tasks and workers of the program."""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from typing import Any

from raftfast.config import Config
from raftfast.runtime.facts import NodeFacts
from raftfast.runtime.tasks import KeptTask, start_task, wait_uncancelled
lazy from raftfast.typed.api import BackgroundWork

_log = logging.getLogger("raftfast.node")


class RunTasks:
    """Starts tasks, and ends them before the engine stops. `work` is None on a node without typed state."""

    def __init__(self, work: BackgroundWork | None, config: Config) -> None:
        self._work = work
        self._config = config
        self._tasks: list[asyncio.Task[None]] = []
        self._kept: list[KeptTask] = []
        self.may_begin_work = config.background_work

    def add(self, task: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Starts a task of the node."""
        self._tasks.append(start_task(task))
        return self._tasks[-1]

    def keep(self, what: str, loop: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Does `add` for a loop that must not end while the node runs."""
        self._kept.append(KeptTask(what, loop, asyncio.get_running_loop(), _log.log))

    @property
    def has_work(self) -> bool:
        """Whether the node has periodic tasks or workers, and the setting to run them."""
        return self._config.background_work and self._work is not None and self._work.has_works

    def begin_work(self, facts: NodeFacts) -> None:
        """Starts the program's work, unless it has begun or was stopped."""
        if self.may_begin_work and self._work is not None:
            self.may_begin_work = False
            self._work.start(facts)

    async def stop_work(self) -> None:
        """Ends the program's work for good. Running calls get `shutdown_timeout` to end."""
        self.may_begin_work = False
        if self._work is not None:
            await self._work.stop(self._config.shutdown_timeout)

    async def end(self) -> None:
        """Cancels all tasks and waits for them, even if the caller is cancelled. Idempotent."""
        for kept in self._kept:
            kept.is_kept = False
        tasks = [*self._tasks, *(kept.task for kept in self._kept)]
        for task in tasks:
            task.cancel()
        try:
            if self._work is not None:
                await self._work.stop(0.0)
        finally:
            for task in tasks:
                await wait_uncancelled(task)

    def on_end(self) -> None:
        """Notes that the run is over."""
        if self._work is not None:
            self._work.on_end()
