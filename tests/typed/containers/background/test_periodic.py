"""Periodic tasks, by a wall clock that the tests set."""

from __future__ import annotations

import asyncio
import functools
import logging
import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from prometheus_client import CollectorRegistry

from client_cluster import on_a_loop, site, until
from node_cluster import PATIENCE
from raftfast import Config, Lease, Node, blocking
from raftfast.metrics import NodeCollector
from raftfast.node.internals import tables_of
from raftfast.typed.containers.background import periodic

DAY = 86400


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    clock = SimpleNamespace(now=1000.0 * DAY, time=lambda: clock.now)
    monkeypatch.setattr(periodic, "time", clock)
    monkeypatch.setattr(periodic, "_MAX_SLEEP", 0.005)
    return clock


def record(node: Node[Any]) -> periodic.Record:
    return periodic.record_of(tables_of(node), "task")


async def done(period: float, *nodes: Node[Any]) -> None:
    """Waits until a period is recorded, and no process asks for the lock any more."""
    for node in nodes:
        await until(lambda node=node: record(node).period == period and not tables_of(node).table("lock:every task"))


@on_a_loop
async def test_one_process_runs_each_period_once_and_missed_ones_together(
    tmp_path: Path, clock: SimpleNamespace, caplog: pytest.LogCaptureFixture
) -> None:
    runs = []

    async def task() -> None:
        runs.append(clock.now)
        if len(runs) == 3:
            raise ConnectionError("the database is down")
        if len(runs) == 4:
            raise asyncio.CancelledError

    async with site(tmp_path, 2) as s:
        nodes = [*s.members, await s.client()]
        for node in nodes:
            assert node.every(60)(task) is task
        times = [clock.now + 60 * minutes for minutes in (0, 1, 2, 50)]
        for clock.now in times:
            await done(clock.now, *nodes)
        assert runs == times
        for node in nodes:
            registry = CollectorRegistry()
            registry.register(NodeCollector(node))
            names = ("last_run_timestamp_seconds", "last_success_timestamp_seconds", "errors_total")
            figures = [registry.get_sample_value(f"raftfast_task_{name}", {"task": "task"}) for name in names]
            assert figures == [times[3], times[1], 2]
    assert [type(each.exc_info[1]) for each in caplog.records if each.exc_info] == [ConnectionError, RuntimeError]
    caplog.clear()


@on_a_loop
async def test_run_that_outlasts_its_period_delays_the_next_one(tmp_path: Path, clock: SimpleNamespace) -> None:
    tokens = []
    may_end = asyncio.Event()

    async def task(lease: Lease) -> None:
        tokens.append(lease.token)
        await may_end.wait()

    async with site(tmp_path, 2) as s:
        for node in s.members:
            node.every(60)(task)
        await until(lambda: tokens and len(tables_of(node).table("lock:every task")) == 2)
        clock.now += 180
        await node.barrier()
        assert len(tokens) == 1
        may_end.set()
        await done(clock.now, *s.members)
        assert len(tokens) == 2


@on_a_loop
async def test_another_process_repeats_the_period_of_one_that_died(tmp_path: Path, clock: SimpleNamespace) -> None:
    runs = []

    async def task() -> None:
        runs.append(clock.now)
        await asyncio.sleep(PATIENCE if len(runs) == 1 else 0)

    async with site(tmp_path, 1) as s:
        client = await s.client()
        client.every(60, ttl=0.5)(task)
        await until(lambda: runs)
        s.members[0].every(60)(task)
        await client.abort()
        await done(clock.now, *s.members)
        assert len(runs) == 2


@on_a_loop
async def test_daily_task_waits_for_its_time_and_catches_up_after_a_restart(
    tmp_path: Path, clock: SimpleNamespace
) -> None:
    node = Node(tmp_path)
    runs = []

    @node.every(at="03:00")
    async def task() -> None:
        runs.append(clock.now)

    three = clock.now + 3 * 3600
    for clock.now, period in ((three - 1, three - DAY), (three + 5, three), (three + 9, three)):
        async with node.lifespan():
            await done(period, node)
            await node.barrier()
    assert runs == [three + 5]


@on_a_loop
async def test_record_of_a_wrong_clock_does_not_stop_the_task(tmp_path: Path, clock: SimpleNamespace) -> None:
    async with Node(tmp_path) as node:

        @node.every(60)
        async def task() -> None:
            pass

        times = (clock.now + 365 * DAY, clock.now)
        for clock.now in times:
            await done(clock.now, node)


@on_a_loop
async def test_start_up_code_may_register_its_task_at_each_start(tmp_path: Path, clock: SimpleNamespace) -> None:
    node = Node(tmp_path)
    runs = []
    for start in range(2):

        async def task(start: int = start) -> None:
            runs.append(start)

        clock.now += 60
        node.every(60)(task)
        with pytest.raises(ValueError, match="name="):
            node.every(30)(task)
        async with node.lifespan():
            await done(clock.now, node)
    assert runs == [0, 1]


@on_a_loop
async def test_setting_leaves_out_all_background_work(tmp_path: Path) -> None:
    async def task() -> None:
        pass

    node = Node(tmp_path, config=Config(background_work=False))
    node.every(60)(task)
    async with node:
        node.every(60, name="later")(task)
        for _ in range(5):
            await node.counter("steps").add()
        assert tables_of(node).names() == ["counter:steps"]


@pytest.mark.parametrize("patience", [PATIENCE, 0.01])
@on_a_loop
async def test_stop_waits_for_a_run_as_long_as_it_may(tmp_path: Path, clock: SimpleNamespace, patience: float) -> None:
    async with site(tmp_path, 1) as s:
        client = Node(mode="client", peers=s.peers, config=Config(shutdown_timeout=patience, node_timeout=20))
        closing = asyncio.Future[asyncio.Task[None]]()

        @client.every(60, ttl=1000)
        async def task() -> None:
            closing.set_result(asyncio.create_task(client.close()))
            await asyncio.sleep(0.05 if patience == PATIENCE else PATIENCE)
            await client.counter("runs").add()

        await client.start()
        await (await closing)
        (member,) = s.members
        await done(clock.now if patience == PATIENCE else 0, member)
        assert member.counter("runs").value == (patience == PATIENCE)


def test_blocking_node_runs_the_task_in_one_thread(
    tmp_path: Path, clock: SimpleNamespace, caplog: pytest.LogCaptureFixture
) -> None:
    node = blocking.Node(tmp_path)
    threads = set()
    runs = node.counter("runs")

    @node.every(60)
    def task(lease: blocking.Lease) -> None:
        lease.check()
        threads.add(threading.current_thread())
        if runs.add() == 1:
            raise SystemExit

    with node, blocking.timeout(PATIENCE):
        for _ in range(3):
            clock.now += 60
            node.wait_for(lambda: record(node._inner).period == clock.now)
        assert runs.value >= 3
        assert record(node._inner).errors == 1
    (thread,) = threads
    thread.join(PATIENCE)
    assert not thread.is_alive()
    assert [each.levelno for each in caplog.records if "'task'" in each.message] == [logging.ERROR]
    caplog.clear()


@on_a_loop
async def test_decorated_task_gets_the_lease_only_if_it_asks_for_it(tmp_path: Path) -> None:
    got = {}

    def passing(*more: object) -> Any:
        return lambda function: functools.wraps(function)(lambda *args: function(*more, *args))

    async with Node(tmp_path) as node:

        @node.every(60)
        @passing()
        async def by_hint(held: Lease) -> None:
            got["by_hint"] = type(held)

        @node.every(60)
        @passing("pool")
        async def by_name(pool, lease) -> None:
            got["by_name"] = type(lease)

        @node.every(60)
        @passing("pool")
        async def without(pool: str) -> None:
            got["without"] = type(pool)

        await until(lambda: len(got) == 3)
    assert got == {"by_hint": Lease, "by_name": Lease, "without": str}


def test_unfit_function_is_refused(tmp_path: Path) -> None:
    async def needs_two(first: int, second: int) -> None:
        pass

    for node, function, text in (
        (Node(tmp_path), lambda: None, "must be `async def`"),
        (Node(tmp_path), needs_two, "can't be called"),
        (blocking.Node(tmp_path), needs_two, "plain `def`"),
        (blocking.Node(tmp_path), lambda: (yield), "yield"),
    ):
        with pytest.raises(TypeError, match=text):
            node.every(60)(function)
