"""Jobs of a queue over real nodes: none is lost if its worker fails, and none is done again once it is done."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest

from node_cluster import CONFIG, error_of
from raftfast import Job, LeaseLost, Node, NodeClosed, State
from raftfast.testing import Cluster
from raftfast.typed.containers.queues.fetches import Fetch
from raftfast.typed.containers.queues.queues import SharedQueue

pytestmark = pytest.mark.medium


class Nothing(State):
    """An empty state: these tests only need queues."""


async def taken(jobs: SharedQueue[str], ttl: float = 60.0) -> str:
    async with jobs.take(ttl) as job:
        return job.item


async def test_finished_job_is_removed_and_failed_job_returns_to_the_queue(tmp_path: Path) -> None:
    async with Node(tmp_path / "n", bus_port=0, state=Nothing(), config=CONFIG) as node:
        jobs = node.queue("jobs", str)
        for item in "abc":
            await jobs.put(item)
        async with jobs.take() as first:
            assert (first.item, list(jobs), len(jobs)) == ("a", ["b", "c"], 2)
            first.check()
        assert list(jobs) == ["b", "c"]

        with pytest.raises(ZeroDivisionError):
            async with jobs.take():
                raise ZeroDivisionError
        assert list(jobs) == ["c", "b"], "a job that fails does not hold up the others"

        started: asyncio.Queue[Job[str]] = asyncio.Queue()

        async def hang() -> None:
            async with jobs.take() as job:
                started.put_nowait(job)
                await asyncio.get_running_loop().create_future()

        hanging = asyncio.create_task(hang())
        cancelled = await started.get()
        hanging.cancel()
        await asyncio.wait([hanging])
        assert (list(jobs), len(jobs)) == (["c", "b"], 2), "a cancelled worker's job keeps its place"
        async with jobs.take() as again:
            assert (again.item, again.id) == (cancelled.item, cancelled.id)
            assert again.token > cancelled.token > first.token
            with pytest.raises(LeaseLost, match="a job of the queue 'jobs' could not be renewed"):
                cancelled.check()
        assert await taken(jobs) == "b"
        tables = node._machine.access().tables
        assert not any(tables.table(f"{kind}:jobs") for kind in ("queue", "taken", "held"))
        for ttl in (0, float("nan"), None):
            with pytest.raises(ValueError, match="ttl must be a positive number of seconds"):
                await taken(jobs, ttl)
        given_up = asyncio.create_task(taken(jobs))
        await asyncio.sleep(0)
        given_up.cancel()
        await asyncio.wait([given_up])
        assert "queue:jobs" not in tables._watchers
        waiting = asyncio.create_task(taken(jobs))
        await asyncio.sleep(0)
    assert isinstance(await error_of(waiting), NodeClosed)


async def test_a_worker_that_is_cut_off_is_cancelled_before_another_one_begins(tmp_path: Path) -> None:
    """All nodes share a loop, so their timers are in order however slow the machine is."""
    async with Cluster(3, state=Nothing, directory=tmp_path, config=CONFIG) as cluster:
        (one, two), told = await cluster.followers(), list[str]()
        await one.queue("jobs", str).put("a")

        async def cut_off(command: bytes) -> bytes:
            raise await asyncio.get_running_loop().create_future()

        async def work() -> None:
            async with one.queue("jobs", str).take(ttl=0.5):
                one._machine.access().tables._inner.submit_command = cut_off
                told.append("one works")
                try:
                    await asyncio.get_running_loop().create_future()
                except asyncio.CancelledError:
                    told.append("one is cancelled")
                    raise

        working = asyncio.create_task(work())
        while not told:
            await asyncio.sleep(0)
        async with two.queue("jobs", str).take() as job:
            told.append(f"two does {job.item}")
        assert isinstance(await error_of(working), LeaseLost)
        assert told == ["one works", "one is cancelled", "two does a"]


@pytest.mark.slow
async def test_a_job_is_renewed_for_as_long_as_its_worker_works(tmp_path: Path) -> None:
    async with Node(tmp_path / "n", bus_port=0, state=Nothing(), config=CONFIG) as node:
        jobs = node.queue("jobs", str)
        await jobs.put("a")
        async with jobs.take(ttl=2.0) as job:
            tables = node._machine.access().tables
            revisions = set[int]()
            while len(revisions) < 5:  # longer than its ttl, in which it is renewed three times
                revisions |= {item.rev for item in tables.table("held:jobs").values()}
                assert not jobs
                await node.barrier()
            job.check()
        assert not tables.table("taken:jobs")


async def test_get_finds_the_job_of_a_dead_worker(tmp_path: Path) -> None:
    async with Node(tmp_path / "n", bus_port=0, state=Nothing(), config=CONFIG) as node:
        jobs = node.queue("jobs", str)
        await jobs.put("a")
        await jobs.claim(0.2)  # nothing refers to the job, so it is not renewed
        assert await jobs.get() == "a"
        assert not jobs


@pytest.mark.parametrize("ask", [SharedQueue.get, taken])
async def test_late_answer_to_one_worker_makes_the_next_worker_skip_no_job(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ask: Callable[..., Coroutine[Any, Any, str]]
) -> None:
    fetch = Fetch.run
    is_fetched = asyncio.Event()
    may_answer = asyncio.Event()

    async def answer_first_fetch_late(*args: object) -> object:
        jobs = await fetch(*args)
        if not is_fetched.is_set():
            is_fetched.set()
            await may_answer.wait()
        return jobs

    monkeypatch.setattr(Fetch, "run", answer_first_fetch_late)
    async with Node(tmp_path / "n", bus_port=0, state=Nothing(), config=CONFIG) as node:
        jobs = node.queue("jobs", str)
        for item in "abcd":
            await jobs.put(item)
        first = asyncio.create_task(ask(jobs))
        await is_fetched.wait()
        second = asyncio.create_task(ask(jobs))
        await jobs.put("e")  # meanwhile the second worker can ask
        may_answer.set()
        assert (await first, await second, list(jobs)) == ("a", "b", ["c", "d", "e"])


async def test_workers_that_ask_in_separate_commands_get_successive_jobs(tmp_path: Path) -> None:
    """Workers with different arguments share no command, but none of them waits for the answer to another."""
    async with Node(tmp_path / "n", bus_port=0, state=Nothing(), config=CONFIG) as node:
        jobs = node.queue("jobs", str)
        for item in "abcd":
            await jobs.put(item)
        claiming = asyncio.gather(*(jobs.claim(ttl) for ttl in (60, 61, 62)))
        while not jobs._workers._fetching:
            await asyncio.sleep(0)
        assert len(jobs._workers._fetching) == 3
        claimed = await claiming
        assert ([job.item for job in claimed], list(jobs)) == (["a", "b", "c"], ["d"])


async def test_each_of_many_jobs_is_done_once_by_many_workers(tmp_path: Path) -> None:
    async with Cluster(3, state=Nothing, directory=tmp_path, config=CONFIG) as cluster:
        await cluster.leader()
        done = list[int]()

        async def work(jobs: SharedQueue[int]) -> None:
            while True:
                async with jobs.take(ttl=60) as job:
                    done.append(job.item)

        queues = [node.queue("jobs", int) for node in cluster.nodes]
        workers = [asyncio.create_task(work(queues[number % 3])) for number in range(60)]
        await asyncio.gather(*(queues[number % 3].put(number) for number in range(600)))
        await cluster.wait_until(lambda: len(done) >= 600)
        assert sorted(done) == list(range(600))
        for worker in workers:
            worker.cancel()
        await asyncio.wait(workers)
        await cluster.wait_until(cluster.converged)


async def test_worker_does_not_begin_a_job_whose_lease_expired_before_it_arrived(tmp_path: Path) -> None:
    """Another worker may have done it by then."""
    async with Node(tmp_path / "n", bus_port=0, state=Nothing(), config=CONFIG) as node:
        jobs = node.queue("jobs", str)
        await jobs.put("a")
        engine = node._engine
        awake = engine.lease_clock
        delays = iter([0.0])  # the claim is sent, and then its answer takes 100 seconds
        engine.lease_clock = lambda: awake() + next(delays, 100.0)
        async with jobs.take(ttl=60) as job:
            job.check()
