"""The tasks of raftfast never begin inside the call that creates them, and come back if the program ends them."""

from __future__ import annotations

import ast
import asyncio
import logging
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import raftfast
from client_cluster import until
from raftfast import Node
from raftfast.runtime import tasks
from raftfast.runtime.background import NODE_LOG, Errands


@pytest.fixture(autouse=True)
def no_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tasks, "_RESTART_PAUSE", 0.0)


def creates_a_task(source: str) -> bool:
    called = (node.func for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Call))
    return any(getattr(each, "attr", getattr(each, "id", "")) in ("create_task", "ensure_future") for each in called)


@pytest.mark.medium
def test_library_creates_its_tasks_in_one_place() -> None:
    package = Path(raftfast.__file__).parent
    files = [
        path for folder in ("node", "runtime", "typed", "valkey/server") for path in (package / folder).rglob("*.py")
    ]
    creating = {path.name for path in files if creates_a_task(path.read_text("utf-8"))}
    assert creating == {"tasks.py"}


async def test_task_factory_of_the_program_starts_no_task_of_the_node(tmp_path: Path) -> None:
    made = []

    def factory(loop: asyncio.AbstractEventLoop, work: Any, **options: Any) -> asyncio.Task[Any]:
        made.append(work.__qualname__)
        if hasattr(asyncio, "eager_task_factory"):
            return asyncio.eager_task_factory(loop, work, **options)
        return asyncio.Task(work, loop=loop, **options)

    async def without_a_wait() -> None:
        pass

    asyncio.get_running_loop().set_task_factory(factory)
    errands = Errands()
    await errands.start("do nothing", without_a_wait, "key")
    assert not errands.tasks
    async with Node(tmp_path) as node:
        jobs = node.queue("jobs", int)
        await jobs.put(1)
        async with jobs.take():
            pass
    assert made == []


async def test_task_factory_of_the_program_makes_the_tasks_of_its_functions(tmp_path: Path) -> None:
    """Tracers and error trackers prepare each task in a factory."""
    made = []
    seen = {}

    def factory(loop: asyncio.AbstractEventLoop, work: Any) -> asyncio.Task[Any]:
        made.append(getattr(asyncio, "eager_task_factory", _plain_task)(loop, work))
        return made[-1]

    async def note(kind: str, _: object = None) -> None:
        seen[kind] = asyncio.current_task()

    asyncio.get_running_loop().set_task_factory(factory)
    async with Node(tmp_path) as node:
        jobs = node.queue("jobs", int)
        jobs.worker()(partial(note, "worker"))
        node.every(3600)(partial(note, "periodic"))
        await jobs.put(1)
        await node.singleton("once", partial(note, "singleton"))
        await until(lambda: len(seen) == 3)
    assert [kind for kind, task in seen.items() if task not in made] == []


def _plain_task(loop: asyncio.AbstractEventLoop, work: Any) -> asyncio.Task[Any]:
    return asyncio.Task(work, loop=loop)


async def test_kept_task_is_logged_and_started_again_until_it_returns(caplog: pytest.LogCaptureFixture) -> None:
    errors = [BaseException("panic"), asyncio.CancelledError()]
    returned = asyncio.Event()

    async def work() -> None:
        if errors:
            raise errors.pop(0)
        returned.set()

    tasks.KeptTask("sweep", work, asyncio.get_running_loop(), NODE_LOG)
    await until(returned.is_set)
    assert [(each.levelno, each.message.splitlines()[-1]) for each in caplog.records] == [
        (logging.ERROR, "BaseException: panic"),
        (logging.WARNING, "the task to sweep has ended while its node runs, so it starts again"),
        (logging.WARNING, "the task to sweep was cancelled while its node runs, so it starts again"),
    ]
    caplog.clear()


async def test_kept_task_is_started_again_although_logging_fails() -> None:
    loop = asyncio.get_running_loop()
    reported: list[object] = []
    handler = loop.get_exception_handler()
    loop.set_exception_handler(lambda _, context: reported.append(context["exception"].args[0]))
    runs = 0

    async def work() -> None:
        nonlocal runs
        runs += 1
        if runs == 1:
            raise KeyError

    def log(level: int, text: str) -> None:
        raise OSError(level)

    tasks.KeptTask("sweep", work, loop, log)
    await until(lambda: runs == 2)
    loop.set_exception_handler(handler)
    assert reported == [logging.ERROR, logging.WARNING]


async def test_keys_expire_after_the_program_has_cancelled_all_tasks(tmp_path: Path) -> None:
    async with Node(tmp_path) as node:
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
        keys = node.dict("keys", int)
        await keys.set("short", 1, ttl=0.01)
        await until(lambda: "short" not in keys)
