"""Workers that the node runs."""

from __future__ import annotations

import asyncio
import functools
import threading
from contextlib import suppress
from pathlib import Path

import pytest

from client_cluster import site, until
from node_cluster import PATIENCE
from raftfast import Config, Job, Node, blocking


async def test_worker_logs_errors_goes_on_and_keeps_to_its_concurrency(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    node = Node(tmp_path)
    jobs = node.queue("jobs", int)
    running = set()
    counts = []
    done = []
    is_full = asyncio.Event()

    @jobs.worker(concurrency=3, max_attempts=2, pause=0)
    async def work(job: Job[int]) -> None:
        running.add(job.id)
        counts.append(len(running))
        if len(running) == 3:
            is_full.set()
        await is_full.wait()
        running.remove(job.id)
        if job.item == 0:
            raise ConnectionError
        if job.item == 1 and job.attempt == 1:
            raise asyncio.CancelledError
        done.append(job.item)

    for numbers in (range(8), range(8, 10)):
        async with node.lifespan():
            await asyncio.gather(*map(jobs.put, numbers))
            await until(lambda numbers=numbers: len(done) == numbers[-1] and jobs.failed())
    assert (sorted(done), max(counts)) == (list(range(1, 10)), 3)
    assert [(job.item, job.error) for job in jobs.failed()] == [(0, "ConnectionError")]
    assert sorted(each.exc_info[0].__name__ for each in caplog.records if each.exc_info) == [
        "ConnectionError",
        "ConnectionError",
        "RuntimeError",
    ]
    caplog.clear()


@pytest.mark.medium
@pytest.mark.parametrize("in_threads", [False, True])
@pytest.mark.parametrize("in_time", [False, True])
async def test_stop_takes_no_more_jobs_and_waits_as_long_as_it_may(
    tmp_path: Path, in_threads: bool, in_time: bool
) -> None:
    async with site(tmp_path, 1) as s:
        config = Config(shutdown_timeout=PATIENCE if in_time else 0.01, node_timeout=20)
        client = (blocking.Node if in_threads else Node)(mode="client", peers=s.peers, config=config)
        inner = client._inner if in_threads else client
        begun = []
        threads = []
        may_end = threading.Event()

        def in_a_thread(job: blocking.Job[int]) -> None:
            threads.append(threading.current_thread())
            begun.append(job.item)
            may_end.wait(PATIENCE)

        async def in_a_task(job: Job[int]) -> None:
            begun.append(job.item)
            await until(may_end.is_set)

        await (asyncio.to_thread(client.start) if in_threads else client.start())
        client.queue("jobs", int).worker(ttl=1000, max_attempts=1)(in_a_thread if in_threads else in_a_task)
        jobs = s.members[0].queue("jobs", int)
        await asyncio.gather(jobs.put(1), jobs.put(2))
        await until(lambda: begun)
        closing = asyncio.ensure_future(asyncio.to_thread(client.close) if in_threads else client.close())
        await until(lambda: inner._machine.background._crew is None)
        if in_time:
            may_end.set()
        await closing
        may_end.set()
        for thread in threads:  # the node does not wait for it, because a function may hang
            await asyncio.to_thread(thread.join, PATIENCE)
        assert begun == [1]
        await until(lambda: sorted(jobs) == ([2] if in_time else [1, 2]))
        assert not jobs.failed()


async def test_worker_goes_on_after_it_has_lost_a_job(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with Node(tmp_path) as node:
        jobs = node.queue("jobs", int)
        attempts = []

        @jobs.worker(pause=0)
        async def work(job: Job[int]) -> None:
            attempts.append(job.attempt)
            if job.attempt == 1:
                job._hold_until(0.0)
                await asyncio.sleep(PATIENCE)

        await jobs.put(1)
        await until(lambda: attempts == [1, 2])
    assert "has lost job" in caplog.text


async def test_worker_goes_on_after_a_timeout_that_leaves_its_cancellation_counted(tmp_path: Path) -> None:
    async with Node(tmp_path) as node:
        jobs = node.queue("jobs", int)
        done = []

        @jobs.worker()
        async def work(job: Job[int]) -> None:
            asyncio.current_task().cancel()
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(PATIENCE)
            done.append(job.item)

        await asyncio.gather(jobs.put(1), jobs.put(2))
        await until(lambda: done == [1, 2])


def test_job_fails_if_a_decorator_hides_an_async_function_from_a_blocking_node(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def work(job: blocking.Job[int]) -> None:
        pass

    with blocking.Node(tmp_path) as node, blocking.timeout(PATIENCE):
        jobs = node.queue("jobs", int)
        jobs.worker(max_attempts=1)(functools.wraps(work)(lambda job: work(job)))
        jobs.put(1)
        (failed,) = node.wait_for(jobs.failed)
    assert failed.error.startswith("TypeError: work must be a plain `def`")
    caplog.clear()


def test_wrong_arguments_are_refused_at_once(tmp_path: Path) -> None:
    jobs = blocking.Node(tmp_path).queue("jobs", int)
    for name in ("concurrency", "max_attempts", "ttl"):
        with pytest.raises(ValueError, match=name):
            jobs.worker(**{name: 0})
    with pytest.raises(TypeError, match=r"worker\(\)"):
        jobs.worker(print)
    with pytest.raises(TypeError, match="can't be called"):
        jobs.worker()(lambda: None)
    jobs.worker()(print)
    with pytest.raises(ValueError, match="already"):
        jobs.worker()(print)
