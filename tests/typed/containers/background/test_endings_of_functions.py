"""Each kind of user function meets each way to end. Afterwards the next call runs, and somebody was told why.

A worker or a periodic task tells the log. `singleton` and a block tell their caller, which logs it here.
"""

from __future__ import annotations

import asyncio
import contextvars
import functools
import logging
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from client_cluster import until
from load_warnings import without_load_warnings
from node_cluster import PATIENCE
from raftfast import Config, Job, Node, blocking
from raftfast.node.internals import tables_of
from raftfast.runtime import tasks
from raftfast.typed.containers.background.records import record_of

pytestmark = pytest.mark.medium

KINDS = ["worker", "periodic", "singleton", "lock", "take"]
BLOCKS = ("lock", "take")

TENANT = contextvars.ContextVar("TENANT", default="")

_log = logging.getLogger("caller")


class Panic(BaseException):
    """What a library that is written in Rust raises."""


class Ending(NamedTuple):
    act: Callable[[Any], Any]
    """Gets the lease or the job."""
    told: str | None
    """A part of the log. None if the call has succeeded."""


def raising(error: type[BaseException]) -> Ending:
    def act(_: object) -> None:
        raise error("at the first call")

    return Ending(act, f"{error.__name__}: at the first call")


def raise_group(_: object) -> None:
    raise BaseExceptionGroup("both", [Panic("in a group"), ValueError()])


def lose(held: Any) -> None:
    """Does what a refused renewal does. In a thread, nothing else is needed than the end of the safe time."""
    if isinstance(held, blocking.Lease | blocking.Job):
        held._inner._until = 0.0
    else:
        held._hold_until(0.0)


def lose_and_check(held: Any) -> None:
    lose(held)
    held.check()


async def cancel_itself(_: object) -> None:
    asyncio.current_task().cancel()
    await asyncio.sleep(PATIENCE)


async def swallow_own_cancellation(held: object) -> None:
    with suppress(asyncio.CancelledError):
        await cancel_itself(held)


async def await_cancelled_future(_: object) -> None:
    future = asyncio.get_running_loop().create_future()
    future.cancel()
    await future


async def fail_in_group(_: object) -> None:
    async def request() -> None:
        await asyncio.sleep(0)
        raise ConnectionError("in a task group")

    async with asyncio.TaskGroup() as group:
        group.create_task(request())


async def lose_and_wait(held: Any) -> None:
    lose(held)
    await asyncio.sleep(PATIENCE)


async def lose_and_swallow(held: Any) -> None:
    with suppress(asyncio.CancelledError):
        await lose_and_wait(held)


async def lose_and_fail_to_clean_up(held: Any) -> None:
    try:
        await lose_and_wait(held)
    finally:
        raise ConnectionError("in the clean-up")


async def lose_after_group(held: Any) -> None:
    with suppress(ExceptionGroup):
        await fail_in_group(held)
    await lose_and_wait(held)


LOST = "could not be renewed in time"

EVERYWHERE = {
    "Exception": raising(ConnectionError),
    "BaseException": raising(Panic),
    "SystemExit": raising(SystemExit),
    "GeneratorExit": raising(GeneratorExit),
    "CancelledError": raising(asyncio.CancelledError),
    "group of errors": Ending(raise_group, "Panic: in a group"),
    "lost lease, checked": Ending(lose_and_check, LOST),
}
IN_TASKS = EVERYWHERE | {
    "own cancellation": Ending(cancel_itself, "CancelledError"),
    "own cancellation, swallowed": Ending(swallow_own_cancellation, None),
    "cancelled future": Ending(await_cancelled_future, "CancelledError"),
    "TaskGroup": Ending(fail_in_group, "ConnectionError: in a task group"),
    "lost lease": Ending(lose_and_wait, LOST),
    "lost lease, swallowed": Ending(lose_and_swallow, LOST),
    "lost lease, other error": Ending(lose_and_fail_to_clean_up, "ConnectionError: in the clean-up"),
    "lost lease after a TaskGroup": Ending(lose_after_group, LOST),
}
IN_THREADS = EVERYWHERE | {
    "KeyboardInterrupt": raising(KeyboardInterrupt),
    "StopIteration": raising(StopIteration),
    "lost lease, unnoticed": Ending(lose, LOST),
}


def register(kind: str, node: Any, function: Callable[[Any], Any]) -> bool:
    """Returns False if the node does not call this kind of function by itself."""
    if kind == "worker":
        node.queue("jobs", int).worker(pause=0)(function)
    elif kind == "periodic":
        node.every(0.02, name="task")(function)
    return kind in ("worker", "periodic")


async def call_in_a_task(kind: str, node: Node[Any], function: Callable[[Any], Any]) -> None:
    if kind == "singleton":
        await node.singleton("work", function)
    else:
        async with node.lock("work") if kind == "lock" else node.queue("jobs", int).take(pause=0) as held:
            await function(held)


def call_in_a_thread(kind: str, node: blocking.Node[Any], function: Callable[[Any], Any]) -> None:
    if kind == "singleton":
        node.singleton("work", function)
    else:
        with node.lock("work") if kind == "lock" else node.queue("jobs", int).take(pause=0) as held:
            function(held)


def check(kind: str, told: str | None, tenants: list[str], caplog: pytest.LogCaptureFixture) -> None:
    if kind not in BLOCKS:
        assert set(tenants) == {""}
    if told is None:
        assert not [each for each in caplog.records if each.exc_info]
    else:
        assert told in caplog.text
    assert "starts again" not in caplog.text  # the runner has not ended at all
    caplog.clear()


@pytest.mark.parametrize("ending", IN_TASKS)
@pytest.mark.parametrize("kind", KINDS)
async def test_next_call_runs_in_a_task(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, kind: str, ending: str
) -> None:
    act, told = IN_TASKS[ending]
    tenants = []

    async def function(held: Any) -> None:
        tenants.append(TENANT.get())
        TENANT.set("ann")
        if len(tenants) == 1:
            await act(held)

    async with Node(tmp_path) as node, asyncio.timeout(PATIENCE):
        await asyncio.gather(*map(node.queue("jobs", int).put, range(2)))
        if register(kind, node, function):
            await until(lambda: len(tenants) > 1)
        else:

            async def call() -> None:
                try:
                    await call_in_a_task(kind, node, function)
                except BaseException:
                    _log.exception("the call has failed")

            while len(tenants) < 2:
                await asyncio.create_task(call())
    if kind not in BLOCKS:  # a caller would take it for its own cancellation
        assert asyncio.CancelledError not in [each.exc_info[0] for each in caplog.records if each.exc_info]
    check(kind, told, tenants, caplog)


@pytest.mark.parametrize("ending", IN_THREADS)
@pytest.mark.parametrize("kind", KINDS)
def test_next_call_runs_in_a_thread(tmp_path: Path, caplog: pytest.LogCaptureFixture, kind: str, ending: str) -> None:
    act, told = IN_THREADS[ending]
    tenants = []
    has_gone_on = threading.Event()

    def function(held: Any) -> None:
        tenants.append(TENANT.get())
        TENANT.set("ann")
        if len(tenants) == 1:
            act(held)
        else:
            has_gone_on.set()

    def call_twice() -> None:
        while not has_gone_on.is_set():
            try:
                call_in_a_thread(kind, node, function)
            except BaseException:
                _log.exception("the call has failed")
                if not tenants:
                    raise

    with blocking.Node(tmp_path) as node:
        for number in range(2):
            node.queue("jobs", int).put(number)
        if not register(kind, node, function):
            threading.Thread(target=call_twice, daemon=True).start()
        assert has_gone_on.wait(PATIENCE)
        node.wait_for(lambda: kind == "periodic" or not tables_of(node._inner).table("lock:work"))
    check(kind, told, tenants, caplog)


# ---------------------------------------------------------------------- the program's own stop


def exit_plainly(number: int, frame: object) -> None:
    del number, frame
    sys.exit(0)


def exit_once(code: int, *_: object) -> None:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    sys.exit(code)


HANDLERS = {
    "sys.exit": (exit_plainly, SystemExit),
    "wrapped and removed": (functools.partial(exit_once, 1), SystemExit),
    "KeyboardInterrupt": (signal.default_int_handler, KeyboardInterrupt),
}


@pytest.fixture(params=HANDLERS)
def stop_error(request: pytest.FixtureRequest) -> Iterator[type[BaseException]]:
    """Gives SIGTERM a handler, and returns what that raises."""
    handler, error = HANDLERS[request.param]
    before = signal.signal(signal.SIGTERM, handler)
    yield error
    signal.signal(signal.SIGTERM, before)


async def check_next_start(folder: Path, kind: str) -> None:
    """The stop has neither used an attempt nor counted as a run."""
    async with Node(folder) as node, asyncio.timeout(PATIENCE):
        assert record_of(tables_of(node), "task").last_run == 0
        async with node.queue("jobs", int).take(max_attempts=1) as job:
            assert job.attempt == 1 + (kind in ("worker", "take"))


@pytest.mark.parametrize("kind", KINDS)
def test_signal_in_a_task_stops_the_program(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, kind: str, stop_error: type[BaseException]
) -> None:
    async def function(_: object) -> None:
        signal.raise_signal(signal.SIGTERM)

    async def main() -> None:
        async with Node(tmp_path) as node:
            jobs = node.queue("jobs", int)
            await jobs.put(1)
            if kind == "take":
                async with jobs.take(max_attempts=1) as job:
                    await function(job)
            elif kind == "worker":
                jobs.worker(max_attempts=1)(function)
            elif not register(kind, node, function):
                await call_in_a_task(kind, node, function)
            await asyncio.sleep(PATIENCE)

    with pytest.raises(stop_error):
        asyncio.run(main())
    warnings = [each.message for each in caplog.records if each.levelno >= logging.WARNING]
    assert not [each for each in without_load_warnings(warnings) if "C compiler" not in each]
    asyncio.run(check_next_start(tmp_path, kind))


@pytest.mark.parametrize("kind", ["singleton", *BLOCKS])  # no signal reaches the threads of the other kinds
def test_signal_in_the_main_thread_stops_the_program(
    tmp_path: Path, kind: str, stop_error: type[BaseException]
) -> None:
    def main() -> None:
        with blocking.Node(tmp_path) as node:
            jobs = node.queue("jobs", int)
            jobs.put(1)
            if kind == "take":
                with jobs.take(max_attempts=1):
                    signal.raise_signal(signal.SIGTERM)
            call_in_a_thread(kind, node, lambda _: signal.raise_signal(signal.SIGTERM))

    with pytest.raises(stop_error):
        main()
    asyncio.run(check_next_start(tmp_path, kind))


async def in_gather(work: Any) -> None:
    await asyncio.gather(work)


async def in_gather_with_others(work: Any) -> None:
    await asyncio.gather(work, asyncio.sleep(PATIENCE))


async def in_group(work: Any) -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(work)


async def in_task_with_clean_up(work: Any) -> None:
    try:
        await asyncio.wait_for(asyncio.create_task(work), PATIENCE)
    finally:
        await asyncio.sleep(0.01)


STARTS = [in_gather, in_gather_with_others, in_group, in_task_with_clean_up]


def run_until_exit(folder: Path, kind: str, start: Any, act: Callable[[], object], loop: str = "asyncio") -> None:
    """Runs a function that calls `act` in a task of its own. Another queue has a job that runs meanwhile."""

    async def work() -> None:
        await asyncio.sleep(0)
        act()
        await asyncio.sleep(PATIENCE)

    async def main() -> None:
        async with Node(folder) as node:
            begun = asyncio.Event()

            @node.queue("others", int).worker(max_attempts=1)
            async def bystander(_: object) -> None:
                begun.set()
                await asyncio.sleep(PATIENCE)

            async def function(_: object) -> None:
                await start(work())

            await node.queue("others", int).put(1)
            await node.queue("jobs", int).put(1)
            await begun.wait()
            if kind == "worker":
                node.queue("jobs", int).worker(max_attempts=1)(function)
            else:
                register(kind, node, function)
            await asyncio.sleep(PATIENCE)

    with asyncio.Runner(loop_factory=pytest.importorskip(loop).new_event_loop) as runner:
        runner.run(main())


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
@pytest.mark.parametrize("start", STARTS)
@pytest.mark.parametrize("kind", ["worker", "periodic"])
def test_exit_in_a_task_of_a_function_fails_that_call(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, kind: str, start: Any, loop: str
) -> None:
    async def check_records() -> None:
        async with Node(tmp_path) as node:
            assert record_of(tables_of(node), "task").errors == (kind == "periodic")
            assert ["SystemExit" in each.error for each in node.queue("jobs", int).failed()] == [True] * (
                kind == "worker"
            )
            assert not node.queue("others", int).failed()

    with pytest.raises(SystemExit):
        run_until_exit(tmp_path, kind, start, sys.exit, loop)
    assert caplog.text.count(f"the program ends, because the {kind}") == 1
    caplog.clear()
    asyncio.run(check_records())


@pytest.mark.parametrize("start", STARTS)
def test_signal_in_a_task_of_a_job_uses_no_attempt(tmp_path: Path, start: Any, stop_error: type[BaseException]) -> None:
    with pytest.raises(stop_error):
        run_until_exit(tmp_path, "worker", start, lambda: signal.raise_signal(signal.SIGTERM))
    asyncio.run(check_next_start(tmp_path, "worker"))


def test_exit_in_a_task_of_the_program_uses_no_attempt(tmp_path: Path) -> None:
    async def leave() -> None:
        await asyncio.sleep(0)
        sys.exit(3)

    tasks = []

    def act() -> None:
        tasks.append(asyncio.create_task(leave(), context=contextvars.Context()))

    with pytest.raises(SystemExit):
        run_until_exit(tmp_path, "worker", in_gather, act)
    assert tasks[0].exception().code == 3
    asyncio.run(check_next_start(tmp_path, "worker"))


@pytest.mark.parametrize("cleans_up", [True, False])
async def test_stop_of_the_node_is_no_error_of_a_job(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, cleans_up: bool
) -> None:
    begun = asyncio.Event()

    async def function(_: object) -> None:
        begun.set()
        try:
            await asyncio.sleep(PATIENCE)
        finally:
            if not cleans_up:
                raise ConnectionError

    async with Node(tmp_path, config=Config(shutdown_timeout=0.01)) as node:
        await node.queue("jobs", int).put(1)
        node.queue("jobs", int).worker(max_attempts=1)(function)
        await begun.wait()
    assert ("after it was cancelled" in caplog.text) != cleans_up
    await check_next_start(tmp_path, "worker")


@pytest.mark.parametrize("kind", ["worker", "periodic"])
async def test_work_goes_on_after_a_function_has_cancelled_all_tasks(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    monkeypatch.setattr(tasks, "_RESTART_PAUSE", 0.0)
    main = asyncio.current_task()
    calls = []

    async def function(_: object) -> None:
        calls.append(None)
        if len(calls) == 1:
            for task in asyncio.all_tasks() - {main}:
                task.cancel()
            await asyncio.sleep(PATIENCE)

    async with Node(tmp_path) as node:
        await node.queue("jobs", int).put(1)
        register(kind, node, function)
        await until(lambda: len(calls) > 1)
    assert f"the task to run the {kind}" in caplog.text


@dataclass
class Parcel:
    weight: int

    def __post_init__(self) -> None:
        if self.weight < 0:
            raise Panic


async def test_item_whose_class_panics_holds_no_other_job_up(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    weights = []
    async with Node(tmp_path) as node:
        jobs = node.queue("jobs", Parcel)
        await tables_of(node).push("queue:jobs", '{"weight":-1}')
        await jobs.put(Parcel(1))

        @jobs.worker()
        async def work(job: Job[Parcel]) -> None:
            weights.append(job.item.weight)

        await until(lambda: weights == [1])
    assert "(Panic): the job is kept" in caplog.text
