"""A job does not pay for what happens to its process: a graceful stop, or another job that kills it."""

from __future__ import annotations

import asyncio
import inspect
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from raftfast import LeaseLost, Node, blocking
from raftfast.core.calls.pace import Pace
from raftfast.errors import Expired
from raftfast.node.internals import engine_of, tables_of
from raftfast.typed.containers.queues import fetches
from raftfast.typed.containers.tables.job_tables import JobTables


async def end_leases(node: Node[Any]) -> None:
    """Ends all leases, as the death of their process does."""
    tables = tables_of(node)
    held = [name for name in tables.names() if name.startswith("held:")]
    await tables.end([(name, key, item.rev) for name in held for key, item in tables.table(name).items()])


@pytest.mark.medium
@pytest.mark.parametrize("way", ["node closes", "task is cancelled first", "lease ends"])
async def test_stops_count_as_starts_but_not_toward_the_limit(tmp_path: Path, way: str) -> None:
    async def work(node: Node[Any], begun: asyncio.Future[int]) -> None:
        with suppress(LeaseLost):
            async with node.queue("jobs", str).take(1000, max_attempts=2) as job:
                begun.set_result(job.attempt)
                await asyncio.Event().wait()

    for attempt in (1, 2, 3):
        async with Node(tmp_path, bus_port=0) as node:
            jobs = node.queue("jobs", str)
            await jobs.put("export", key="once")
            await end_leases(node)
            if way == "lease ends":  # as in a thread, which can't be cancelled
                job = await jobs.claim(1000, max_attempts=2)
                assert job.attempt == attempt
                continue
            begun = asyncio.get_running_loop().create_future()
            working = asyncio.create_task(work(node, begun))
            assert await begun == attempt
            if way == "task is cancelled first":
                working.cancel()
                await asyncio.wait([working])
        if way == "node closes":
            await working
    async with Node(tmp_path, bus_port=0) as node:
        jobs = node.queue("jobs", str)
        await end_leases(node)
        for failed in ([], [5]):
            await (await jobs.claim(1000, max_attempts=2, pause=0)).finish(KeyError())
            assert [job.attempts for job in jobs.failed()] == failed


@pytest.mark.medium
@pytest.mark.parametrize("way", ["stop", "cancel", "stop before the end"])
async def test_lease_is_renewed_while_the_confirmation_waits_for_room(tmp_path: Path, way: str) -> None:
    async with Node(tmp_path, bus_port=0) as node:
        tables = tables_of(node)
        await node.queue("jobs", str).put("export")
        job = await node.queue("jobs", str).claim(3)
        (before,) = tables.table("held:jobs").values()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Pace, "next_entry", lambda _: 0)
            is_done = way != "stop before the end"
            finishing = asyncio.create_task(job.finish() if is_done else asyncio.sleep(0))
            await asyncio.sleep(0)
            if way == "cancel":
                finishing.cancel()
            else:
                job._interrupt()
            while tables.rev("held:jobs", before.key) == before.rev:
                await asyncio.sleep(0.01)
            assert [lease.ttl for lease in tables.table("held:jobs").values()] == [3]
        await asyncio.wait([finishing, *tables.errands.tasks])
        assert not (is_done and tables.table("taken:jobs"))
        assert (job in job._young.older) != is_done


async def test_timeout_counts_although_the_node_closes_next(tmp_path: Path) -> None:
    async with Node(tmp_path, bus_port=0) as node:
        jobs = node.queue("jobs", str)
        await jobs.put("hangs")
        with suppress(TimeoutError):
            async with asyncio.timeout(None) as limit, jobs.take(max_attempts=1):
                limit.reschedule(0)
                await asyncio.Event().wait()
    async with Node(tmp_path, bus_port=0) as node:
        assert len(node.queue("jobs", str).failed()) == 1


async def test_job_that_raised_before_a_stop_keeps_its_pause(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The first report of the error gets no answer, and the node begins to close meanwhile."""
    fail_job = inspect.getattr_static(JobTables, "fail_job")
    async with Node(tmp_path, bus_port=0) as node:
        jobs = node.queue("jobs", str)
        await jobs.put("export")
        job = await jobs.claim(1000, pause=100)

        async def lose_report(tables: JobTables, *args: Any) -> Any:
            if tables.is_closing:
                return await fail_job.__get__(tables)(*args)
            tables.is_closing = True
            raise Expired("no answer")

        monkeypatch.setattr(JobTables, "fail_job", lose_report)
        await job.finish(KeyError())
    async with Node(tmp_path, bus_port=0) as node:
        await node.barrier()
        assert [item.ttl for item in tables_of(node).table("later:jobs").values()] == [100]


@pytest.mark.medium
@pytest.mark.parametrize(("error", "counts"), [(SystemExit(143), 0), (KeyboardInterrupt(), 0), (SystemExit(1), 1)])
def test_signal_in_a_thread_is_a_stop(tmp_path: Path, error: BaseException, counts: int) -> None:
    with blocking.Node(tmp_path, bus_port=0) as node:
        jobs = node.queue("jobs", str)
        jobs.put("export")
        with suppress(type(error)), jobs.take(max_attempts=1):
            raise error
    with blocking.Node(tmp_path, bus_port=0) as node:
        jobs = node.queue("jobs", str)
        assert (len(jobs.failed()), len(jobs)) == (counts, 1 - counts)


async def die_together(node: Node[Any], names: str, **options: Any) -> None:
    """Lets a process die with one job of each of these queues."""
    jobs = [await node.queue(name, str).claim(1000, pause=0, **options) for name in names]
    await end_leases(node)
    assert len(jobs) == len(names)


async def test_jobs_that_died_together_are_tried_apart_and_others_go_on(tmp_path: Path) -> None:
    async with Node(tmp_path, bus_port=0) as node:
        for name in "aab":
            await node.queue(name, str).put("suspect")
        await die_together(node, "aab", max_attempts=2)
        await node.queue("a", str).put("fresh")
        waiting = {asyncio.create_task(node.queue(name, str).claim(1000, max_attempts=2)) for name in "aaab"}
        running = []
        while waiting:
            while "suspect" not in [job.item for job in running] or len(waiting) > 2:
                done, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
                running += [task.result() for task in done]
            await asyncio.sleep(0.15)
            tables = tables_of(node)
            taken = [item.text for name in "ab" for item in tables.table(f"taken:{name}").values()]
            assert sorted(taken) == ['"fresh"', '"suspect"']
            suspect = next(job for job in running if job.item == "suspect")
            running.remove(suspect)
            await suspect.finish()


async def test_without_a_limit_jobs_are_tried_apart_after_two_deaths(tmp_path: Path, monkeypatch) -> None:
    async with Node(tmp_path, bus_port=0) as node:
        jobs = node.queue("a", str)
        for item in "xy":
            await jobs.put(item)
        await die_together(node, "aa")
        await die_together(node, "aa")
        first, second = (asyncio.create_task(jobs.claim(1000)) for _ in range(2))
        await first
        await node.barrier()
        assert len(jobs) == 1
        monkeypatch.setattr(fetches, "_MAX_TRIAL", 0.0)  # the first one never ends
        assert (await second).attempt == 3


async def test_jobs_are_given_back_before_and_after_their_first_renewal(tmp_path: Path) -> None:
    await Node(tmp_path, bus_port=0).close()  # it has never run
    async with Node(tmp_path, bus_port=0) as node:
        jobs = node.queue("jobs", int)
        await asyncio.gather(*map(jobs.put, range(2)))
        held = [await jobs.claim(1000)]
        engine_of(node).young_leases._set_timers()
        held.append(await jobs.claim(1000))
    async with Node(tmp_path, bus_port=0) as node:
        assert set(tables_of(node).table("excused:jobs")) == {str(job.id) for job in held}
