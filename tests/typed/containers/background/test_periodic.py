"""Periodic tasks, by a wall clock that the tests set."""

from __future__ import annotations

import asyncio
import contextvars
import functools
import json
import logging
import os
import threading
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from prometheus_client import CollectorRegistry

from client_cluster import Site, site, until
from node_cluster import PATIENCE
from raftfast import Config, Lease, Node, blocking
from raftfast.metrics import NodeCollector
from raftfast.node.internals import tables_of
from raftfast.typed.containers.background import periodic, records

pytestmark = pytest.mark.medium

DAY = 86400

OFFSET = contextvars.ContextVar("OFFSET", default=0.0)
"""Seconds by which the clock of a node is ahead. Its background work has the value from its start."""


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    clock = SimpleNamespace(now=1000.0 * DAY, time=lambda: clock.now + OFFSET.get(), monotonic=lambda: clock.now)
    monkeypatch.setattr(records, "time", clock)
    monkeypatch.setattr(periodic, "_MAX_SLEEP", 0.005)
    monkeypatch.setattr(records, "_ANSWER_TIME", 0.005)
    return clock


def record(node: Node[Any]) -> records.Record:
    return records.record_of(tables_of(node), "task")


async def done(period: float, *nodes: Node[Any]) -> None:
    """Waits until a period is recorded, and no process asks for the lock any more."""
    for node in nodes:
        await until(lambda node=node: record(node).period == period and not tables_of(node).table("lock:every task"))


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


class Program:
    """A program with one task, which may run in several processes. Its runs are noted by the true time."""

    def __init__(self, clock: SimpleNamespace, *period: float, **options: Any) -> None:
        self.runs: list[float] = []
        self._clock = clock
        self._period = period
        self._options = options

    async def start(self, s: Site, offset: float = 0.0) -> Node[Any]:
        token = OFFSET.set(offset)
        node = await s.client()
        OFFSET.reset(token)

        @node.every(*self._period, **self._options)
        async def task() -> None:
            self.runs.append(self._clock.now)

        await settle(node)
        return node


async def settle(*nodes: Node[Any]) -> None:
    """Waits until each node in turn has looked at the clock and the latest record, and has found nothing due."""
    for node in nodes:
        await node.barrier()
        looked = asyncio.Event()
        check_clock = records.Periods.check_clock

        async def noting(
            periods: records.Periods, node: Any = node, looked: Any = looked, check: Any = check_clock
        ) -> float:
            pause = await check(periods)
            if periods._tables is tables_of(node) and periods.due() is None:
                looked.set()
            return pause

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(records.Periods, "check_clock", noting)
            await until(looked.is_set)


@pytest.mark.parametrize("ahead", [1200, 365 * DAY])
async def test_clock_that_was_ahead_holds_a_task_back_for_one_period_even_across_restarts(
    tmp_path: Path, clock: SimpleNamespace, caplog: pytest.LogCaptureFixture, ahead: float
) -> None:
    program = Program(clock, 60)
    began = clock.now
    async with site(tmp_path, 1) as s:
        await (await program.start(s, ahead)).close()
        for clock.now in (began + seconds for seconds in (0, 30, 60, 70, 110, 120)):
            await (await program.start(s)).close()
    assert [each - began for each in program.runs] == [0, 70, 120]
    assert f"pid {os.getpid()}', whose clock was at least {ahead:.1f} s ahead" in caplog.text


@pytest.mark.parametrize("hours", [-365 * 24, -30, -2, 2, 18, 30, 54, 365 * 24])
@pytest.mark.parametrize("options", [{"at": "04:00"}, {"period": DAY}], ids=["at", "period"])
async def test_one_wrong_clock_repeats_and_skips_no_period(
    tmp_path: Path,
    clock: SimpleNamespace,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    hours: int,
    options: dict[str, Any],
) -> None:
    monkeypatch.setattr(records, "_ANSWER_TIME", PATIENCE)
    program = Program(clock, **options)
    began = clock.now + 4 * 3600 * ("at" in options)
    async with site(tmp_path, 1) as s:
        clock.now = began - 1
        nodes = [await program.start(s)]
        for step in range(5 * 6):
            clock.now = began + step * 4 * 3600
            await settle(*nodes)
            if step == 3:
                nodes.append(await program.start(s, hours * 3600))
            elif step == 3 * 6:
                await nodes.pop().close()
    runs = [each - began for each in program.runs if each >= began]
    if 0 < hours < 24:  # it may do the next period early
        assert [0 <= day * DAY - run <= hours * 3600 for day, run in enumerate(runs)] == [True] * 5
    else:
        assert runs == [day * DAY for day in range(5)]
    assert "ahead of the clock" in caplog.text or hours == 2


async def test_overdue_run_waits_for_an_answer_no_longer_than_its_period(
    tmp_path: Path, clock: SimpleNamespace, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(records, "_ANSWER_TIME", DAY)
    program = Program(clock, 0.125)
    async with site(tmp_path, 1) as s:
        node = await program.start(s)
        await done(clock.now, node)
        clock.now += 60
        await done(clock.now, node)
    assert program.runs == [clock.now - 60, clock.now]


@pytest.mark.slow
@pytest.mark.parametrize("hours", [25, 30, 47, 54, 100])
async def test_clock_that_was_ahead_and_alone_skips_no_period_when_it_leaves(
    tmp_path: Path, clock: SimpleNamespace, hours: int
) -> None:
    program = Program(clock, DAY)
    clock.now += -hours * 3600 % DAY  # a period of the wrong clock begins
    async with site(tmp_path, 1) as s:
        await (await program.start(s, hours * 3600)).close()
        node = await program.start(s)
        for _ in range(4 * 24):
            clock.now += 3600
            await settle(node)
    assert len(program.runs) >= 4
    assert max(later - earlier for earlier, later in pairwise(program.runs)) <= DAY + 3600


async def test_task_goes_on_after_the_only_clock_was_set_back(tmp_path: Path, clock: SimpleNamespace) -> None:
    program = Program(clock, at="03:00")
    began = clock.now
    async with site(tmp_path, 1) as s:
        clock.now += 365 * DAY
        node = await program.start(s)
        for clock.now in (began, began + DAY + 3 * 3600, began + 2 * DAY + 3 * 3600):
            await settle(node)
    assert program.runs == [began + DAY + 3 * 3600, began + 2 * DAY + 3 * 3600]


@pytest.mark.parametrize("side_by_side", [False, True])
@pytest.mark.parametrize(
    ("moved", "hour"), [({"at": "04:00"}, 4), ({"at": "02:00"}, 2), ({"at": "03:00", "tz": "Etc/GMT+5"}, 8)]
)
async def test_moved_task_waits_for_its_new_time(
    tmp_path: Path, clock: SimpleNamespace, moved: dict[str, str], hour: int, side_by_side: bool
) -> None:
    old = Program(clock, at="03:00")
    new = Program(clock, **moved)
    began = clock.now
    async with site(tmp_path, 1) as s:
        nodes = [await old.start(s)]
        clock.now += 12 * 3600
        await settle(*nodes)
        if not side_by_side:
            await nodes.pop().close()
        nodes.append(await new.start(s))
        for clock.now in (began + 3600 * hours for hours in (13, 26, 27, 28, 32, 50, 51, 52, 56)):
            await settle(*nodes)
    assert [(each - began) / 3600 for each in new.runs] == [24 + hour, 48 + hour]
    assert [(each - began) / 3600 for each in old.runs] == ([12, 27, 51] if side_by_side else [12])


async def test_record_of_0_4_counts_and_a_moved_task_catches_up_after_a_restart(
    tmp_path: Path, clock: SimpleNamespace
) -> None:
    began = clock.now
    stored = {"period": began + 3 * 3600, "last_run": began + 3 * 3600, "last_success": 0.0, "errors": 7}
    runs = []
    async with site(tmp_path, 1) as s:
        tables = tables_of(s.members[0])
        await tables.write("periodic", {}, {"task": json.dumps(stored)}, 0.0)
        for at, hours in (("03:00", 12), ("04:00", 13), ("04:00", 14), ("04:00", 29), ("03:00", 52), ("03:00", 76)):
            clock.now = began + hours * 3600
            program = Program(clock, at=at)
            await (await program.start(s)).close()
            runs += program.runs
            if not runs:  # a program with 0.4 must still find its period
                assert stored.items() <= json.loads(tables.table("periodic")["task"].text).items()
        assert record(s.members[0]).errors == 7
    assert [(each - began) / 3600 for each in runs] == [29, 76]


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
