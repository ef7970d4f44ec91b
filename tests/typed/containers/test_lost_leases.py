"""A block whose lease was lost ends with an error, and a block may end in another task or thread than it began in."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest

from client_cluster import until
from node_cluster import CONFIG
from raftfast import LeaseLost, Node, blocking
from raftfast.node.internals import engine_of, tables_of

TTL = 600.0
KINDS = ["lock", "lease", "take", "job"]


async def block_of(node: Node[Any], kind: str) -> AbstractAsyncContextManager[Any]:
    if kind in ("lock", "lease"):
        lock = node.lock("x", TTL)
        return lock if kind == "lock" else await lock.acquire()
    jobs = node.queue("x", str)
    await jobs.put("export")
    return jobs.take(TTL, pause=0) if kind == "take" else await jobs.claim(TTL, pause=0)


async def end_leases(node: Node[Any]) -> None:
    """Lets the cluster end all leases, as it does if their process hangs."""
    tables = tables_of(node)
    names = ("lock:x", "held:x")
    await tables.end([(name, key, item.rev) for name in names for key, item in tables.table(name).items()])


async def lose(node: Node[Any], held: Any) -> None:
    await end_leases(node)
    assert not await held.renew()


def sleep_through_the_lease(node: Node[Any]) -> None:
    engine = engine_of(node)
    awake = engine.lease_clock
    engine.lease_clock = lambda: awake() + TTL


@pytest.mark.medium
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("way", ["caught", "replaced and caught", "dropped by a group"])
async def test_body_that_misses_its_cancellation_ends_with_lease_lost(tmp_path: Path, kind: str, way: str) -> None:
    async def fail_when_cancelled() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            raise ConnectionError

    async def body(held: Any) -> None:
        if way == "dropped by a group":
            with suppress(ExceptionGroup):
                async with asyncio.TaskGroup() as group:
                    group.create_task(fail_when_cancelled())
                    await lose(node, held)
            return
        await lose(node, held)
        with suppress(asyncio.CancelledError, ConnectionError):
            await (asyncio.Event().wait() if way == "caught" else fail_when_cancelled())

    async with Node(tmp_path, bus_port=0, config=CONFIG) as node:
        with pytest.raises(LeaseLost):
            async with await block_of(node, kind) as held:
                await body(held)
        await node.barrier()  # no cancellation is left
        assert len(node.queue("x", str)) == (kind in ("take", "job")), "the body may have left its work half done"


@pytest.mark.parametrize("kind", KINDS)
async def test_own_error_of_a_body_stands(tmp_path: Path, kind: str) -> None:
    async def body(held: Any) -> None:
        await lose(node, held)
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        raise ConnectionError

    async with Node(tmp_path, bus_port=0, config=CONFIG) as node:
        with pytest.raises(ConnectionError):
            async with await block_of(node, kind) as held:
                await body(held)


@pytest.mark.medium
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("ends_it_itself", [False, True])
async def test_body_that_blocks_the_loop_ends_with_lease_lost(tmp_path: Path, kind: str, ends_it_itself: bool) -> None:
    async def body(held: Any) -> None:
        sleep_through_the_lease(node)
        if ends_it_itself:
            await (held.finish() if kind in ("take", "job") else held.release())

    async with Node(tmp_path, bus_port=0, config=CONFIG) as node:
        with pytest.raises(LeaseLost):
            async with await block_of(node, kind) as held:
                await body(held)
        assert not any(tables_of(node).table(f"{table}:x") for table in ("lock", "queue", "taken"))


@pytest.mark.parametrize("kind", KINDS)
async def test_body_may_end_its_lease_in_time(tmp_path: Path, kind: str) -> None:
    async with Node(tmp_path, bus_port=0, config=CONFIG) as node, await block_of(node, kind) as held:
        await (held.finish() if kind in ("take", "job") else held.release())
        sleep_through_the_lease(node)


async def test_body_that_goes_on_is_logged(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def body(held: Any) -> None:
        await lose(node, held)
        held._ttl = 0.01
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        await until(lambda: "a block goes on although it was cancelled: the lock 'x'" in caplog.text)

    async with Node(tmp_path, bus_port=0, config=CONFIG) as node:
        with pytest.raises(LeaseLost):
            async with node.lock("x", TTL) as held:
                await body(held)


@pytest.mark.parametrize("kind", KINDS)
async def test_block_that_ends_in_another_task_reports_its_loss(tmp_path: Path, kind: str) -> None:
    async with Node(tmp_path, bus_port=0, config=CONFIG) as node:
        block = await block_of(node, kind)
        await lose(node, await asyncio.create_task(block.__aenter__()))
        with pytest.raises(LeaseLost):
            await block.__aexit__(None, None, None)


async def test_task_that_ends_a_lost_block_keeps_its_own_cancellation(tmp_path: Path) -> None:
    async def end() -> None:
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError as error:
            await lock.__aexit__(type(error), error, None)
            raise

    async with Node(tmp_path, bus_port=0, config=CONFIG) as node:
        lock = node.lock("x", TTL)
        ending = asyncio.create_task(end())
        await lose(node, await asyncio.create_task(lock.__aenter__()))
        await node.barrier()
        ending.cancel()
        await asyncio.wait([ending])
        assert ending.cancelled()


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
async def test_each_async_block_of_one_lock_ends_its_own_lease(tmp_path: Path, order: tuple[int, int]) -> None:
    async def locked() -> AsyncIterator[Any]:
        async with lock as lease:
            yield lease

    async def step(block: AsyncIterator[Any]) -> Any:
        return await anext(block, None)

    async with Node(tmp_path, bus_port=0, config=CONFIG) as node:
        lock = node.lock("x", TTL)
        blocks = [locked(), locked()]
        await lose(node, await asyncio.create_task(step(blocks[0])))
        await asyncio.create_task(step(blocks[1]))
        for number in order:
            (ended,) = await asyncio.gather(step(blocks[number]), return_exceptions=True)
            assert isinstance(ended, LeaseLost) if number == 0 else ended is None
        assert not tables_of(node).table("lock:x")


# ---------------------------------------------------------------------- threads


@pytest.fixture
def node(tmp_path: Path) -> Iterator[blocking.Node[Any]]:
    with blocking.Node(tmp_path, bus_port=0, config=CONFIG) as node:
        yield node


@pytest.fixture
def threads() -> Iterator[list[ThreadPoolExecutor]]:
    with ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as two:
        yield [one, two]


def inside(block: Any) -> Iterator[Any]:
    with block as held:
        yield held


@pytest.mark.medium
@pytest.mark.parametrize("kind", ["lock", "lease", "take"])
@pytest.mark.parametrize("is_lost", [False, True])
def test_block_ends_in_another_thread(node, threads, kind: str, is_lost: bool) -> None:
    lock = node.lock("x", TTL)
    jobs = node.queue("x", str)
    for first, second in (threads, reversed(threads)):
        if kind == "take":
            jobs.put("export")
        block = inside(jobs.take(TTL) if kind == "take" else lock if kind == "lock" else lock.acquire())
        held = first.submit(next, block).result()
        if is_lost:
            node._thread.run(lose(node._inner, held._inner))
        error = second.submit(next, block, None).exception()
        assert isinstance(error, LeaseLost) if is_lost else error is None
        assert not any(tables_of(node._inner).table(f"{table}:x") for table in ("lock", "queue", "taken"))


def test_thread_learns_that_another_worker_has_done_its_job(node) -> None:
    def hang(job: Any) -> None:
        node._thread.run(lose(node._inner, job._inner))
        with jobs.take(TTL) as again:
            assert again.id == job.id

    jobs = node.queue("x", str)
    jobs.put("export")
    with pytest.raises(LeaseLost), jobs.take(TTL, pause=0) as job:
        hang(job)


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
@pytest.mark.parametrize("way", ["generators in swapped threads", "stacks in their own threads"])
def test_each_block_of_one_lock_ends_its_own_lease(node, threads, order: tuple[int, int], way: str) -> None:
    lock = node.lock("x", TTL)
    leases = []
    ends = []
    for number, thread in enumerate(threads):
        if way.startswith("generators"):
            block = inside(lock)
            leases.append(thread.submit(next, block).result())
            ends.append((threads[1 - number], next, block, None))
        else:
            stack = ExitStack()
            leases.append(thread.submit(stack.enter_context, lock).result())
            ends.append((thread, stack.close))
        if number == 0:
            node._thread.run(lose(node._inner, leases[0]._inner))
    for number in order:
        thread, *call = ends[number]
        error = thread.submit(*call).exception()
        assert isinstance(error, LeaseLost) if number == 0 else error is None
    assert not tables_of(node._inner).table("lock:x")


@pytest.mark.medium
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("has_renewed", [False, True])
async def test_body_goes_on_after_it_has_ended_its_own_lease(
    tmp_path: Path, kind: str, has_renewed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    loop = asyncio.get_running_loop()
    clock = loop.time
    monkeypatch.setitem(globals(), "TTL", 20.0)  # less than the time limit of a test
    async with Node(tmp_path, bus_port=0, config=CONFIG) as node, await block_of(node, kind) as held:
        if has_renewed:
            await held.renew()
        await (held.release() if kind in ("lock", "lease") else held.finish())
        monkeypatch.setattr(loop, "time", lambda: clock() + TTL)
        await asyncio.sleep(0.01)


async def test_body_is_cancelled_if_another_task_has_released_its_lock(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    loop = asyncio.get_running_loop()
    clock = loop.time

    async def work(node: Node[None]) -> None:
        async with node.lock("x", ttl=20) as lease:
            await asyncio.create_task(lease.release())
            monkeypatch.setattr(loop, "time", lambda: clock() + 20)
            await asyncio.sleep(0.01)

    async with Node(tmp_path, bus_port=0, config=CONFIG) as node:
        with pytest.raises(LeaseLost):
            await work(node)
