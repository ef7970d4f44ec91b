"""A task or thread that has ended keeps no generator in the block of a lock or a job. A live block keeps its lease."""

from __future__ import annotations

import asyncio
import gc
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any
from weakref import ref

import pytest

from client_cluster import until
from node_cluster import CONFIG
from raftfast import LeaseLost, Node, blocking
from raftfast.node.internals import engine_of, tables_of

pytestmark = pytest.mark.medium

TTL = 600.0

Block = AbstractAsyncContextManager[Any]


@pytest.fixture(autouse=True)
def quick_collections() -> Iterator[None]:
    gc.freeze()
    yield
    gc.unfreeze()


@pytest.fixture(params=["lock", "lease", "take", "job"])
def kind(request: pytest.FixtureRequest) -> str:
    return request.param


@asynccontextmanager
async def node_and_block(folder: Path, kind: str) -> AsyncIterator[tuple[Node[Any], Block]]:
    async with Node(folder, bus_port=0, config=CONFIG) as node:
        if kind in ("lock", "lease"):
            lock = node.lock("x", TTL)
            yield node, lock if kind == "lock" else await lock.acquire()
        else:
            jobs = node.queue("x", str)
            await jobs.put("export")
            yield node, jobs.take(TTL) if kind == "take" else await jobs.claim(TTL)
        await node.barrier()  # lets a generator that Python closes get its answer


async def rows(block: Block) -> AsyncIterator[Any]:
    async with block as held:
        yield held


async def rows_with_a_stack(block: Block) -> AsyncIterator[Any]:
    async with AsyncExitStack() as stack:
        yield await stack.enter_async_context(block)


async def read_and_fail(stream: AsyncIterator[Any]) -> None:
    await anext(stream)
    raise ConnectionError


def start_timers(node: Node[Any]) -> None:
    """Does what happens at the first renewal."""
    engine_of(node).young_leases._set_timers()


def is_free(node: Node[Any]) -> bool:
    gc.collect()
    return not (tables_of(node).table("lock:x") or tables_of(node).table("held:x"))


async def assert_renewed(node: Node[Any]) -> None:
    for _ in range(3):
        await node.barrier()
        assert not is_free(node)
    (lease,) = engine_of(node).young_leases.older
    lease.check()
    assert not lease._renewing.cancelled()


@pytest.mark.parametrize("source", [rows, rows_with_a_stack])
async def test_reader_that_fails_before_the_first_renewal_keeps_nothing(tmp_path: Path, kind: str, source: Any) -> None:
    async with node_and_block(tmp_path, kind) as (node, block):
        await asyncio.gather(read_and_fail(source(block)), return_exceptions=True)
        start_timers(node)
        await until(lambda: is_free(node))


@pytest.mark.both_loops
@pytest.mark.parametrize("ending", ["cancelled", "lapsed", "timeout around a job", "beside a released lock"])
async def test_reader_that_ends_later_keeps_nothing(tmp_path: Path, kind: str, ending: str) -> None:
    async def read(stream: AsyncIterator[Any]) -> None:
        held = await anext(stream)
        start_timers(node)
        async with AsyncExitStack() as stack:
            if ending == "lapsed":
                held._hold_until(engine_of(node).lease_clock())
            elif ending == "timeout around a job":
                await node.queue("other", int).put(1)
                timeout = await stack.enter_async_context(asyncio.timeout(None))
                await stack.enter_async_context(node.queue("other", int).take(TTL))
                timeout.reschedule(0)
            else:
                if ending == "beside a released lock":
                    second = rows(other)
                    await (await anext(second)).release()
                asyncio.current_task().cancel()
            await asyncio.Event().wait()

    async with node_and_block(tmp_path, kind) as (node, block):
        other = node.lock("other", TTL)
        task = asyncio.create_task(read(rows(block)))
        await asyncio.wait([task])
        assert task.cancelled() or type(task.exception()) is TimeoutError
        del task
        await until(lambda: is_free(node))


@pytest.mark.parametrize("is_lost", [False, True])
async def test_generator_that_another_task_reads_keeps_its_lease(tmp_path: Path, kind: str, is_lost: bool) -> None:
    async with node_and_block(tmp_path, kind) as (node, block):
        stream = rows(block)
        held = await asyncio.ensure_future(anext(stream))
        start_timers(node)
        await assert_renewed(node)
        if is_lost:
            held._hold_until(engine_of(node).lease_clock())
            assert await held.renew()  # too late
            with pytest.raises(LeaseLost):
                await anext(stream)
        else:
            assert await anext(stream, None) is None
            assert is_free(node)


async def test_collected_generator_keeps_its_lock_during_its_clean_up(tmp_path: Path) -> None:
    cleans_up, may_end = asyncio.Event(), asyncio.Event()

    async def slow_rows(cycle: list[object]) -> AsyncIterator[None]:
        async with node.lock("x", TTL):
            try:
                yield
            finally:
                cleans_up.set()
                await until(may_end.is_set)

    async with node_and_block(tmp_path, "lock") as (node, _):
        cycle: list[Any] = []  # the collector clears weak references into a cycle before it closes the generator
        cycle.append(slow_rows(cycle))
        await asyncio.gather(read_and_fail(cycle[0]), return_exceptions=True)
        del cycle
        start_timers(node)
        await until(lambda: is_free(node) or cleans_up.is_set())
        await assert_renewed(node)
        may_end.set()
        await until(lambda: is_free(node))


async def test_running_task_that_nothing_refers_to_keeps_its_lease(tmp_path: Path, kind: str) -> None:
    holds = asyncio.Event()

    async def hold() -> None:
        async with block:
            holds.set()
            await asyncio.Event().wait()

    async with node_and_block(tmp_path, kind) as (node, block):
        task = ref(asyncio.create_task(hold()))
        await holds.wait()
        start_timers(node)
        await assert_renewed(node)
        task().cancel()
        await asyncio.wait([task()])


async def test_running_task_keeps_no_lease_whose_block_has_ended(tmp_path: Path) -> None:
    async with node_and_block(tmp_path, "lock") as (node, block):
        async with block as lease:
            start_timers(node)
        lease = ref(lease)
        await until(lambda: is_free(node) and lease() is None)


@pytest.mark.parametrize("work", ["worker", "every"])
async def test_failed_background_work_keeps_no_lock(tmp_path: Path, work: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("logging.Logger.handle", lambda *_: None)  # pytest would keep the traceback
    has_failed = asyncio.Event()

    async def fail(_: object) -> None:
        try:
            await read_and_fail(rows(block))
        finally:
            has_failed.set()

    async with node_and_block(tmp_path, "lock") as (node, block):
        await node.queue("other", int).put(1)
        (node.every(1e6) if work == "every" else node.queue("other", int).worker(max_attempts=1))(fail)
        await has_failed.wait()
        start_timers(node)
        await until(lambda: is_free(node))


def test_ended_thread_keeps_no_lock(node: blocking.Node[None]) -> None:
    lock = node.lock("x", TTL)

    def lines() -> Iterator[None]:
        with lock:
            yield

    class Reader(threading.Thread):
        def run(self) -> None:
            self.stream = lines()
            next(self.stream)

    reader = Reader()
    reader.start()
    reader.join()
    assert lock.try_acquire() is None
    del reader
    with blocking.timeout(30), lock:
        pass
