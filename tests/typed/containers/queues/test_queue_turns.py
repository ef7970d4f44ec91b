"""Idle workers in several processes take turns, so that a job makes few entries."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from node_cluster import CONFIG
from raftfast import Node
from raftfast.node.internals import tables_of
from raftfast.testing import Cluster
from raftfast.typed.containers.queues import turns as queue_turns
from raftfast.typed.containers.queues.fetches import Fetch
from raftfast.typed.containers.tables.job_moves import names_of
from raftfast.typed.containers.tables.job_tables import JobTables

LINE = names_of("jobs").line


def count_fetches(monkeypatch) -> list[int]:
    """Returns a list that gets the number of jobs of each fetch."""
    counts = []
    run = Fetch.run

    async def counting(*args: Any) -> Any:
        offers = await run(*args)
        counts.append(len(offers))
        return offers

    monkeypatch.setattr(Fetch, "run", counting)
    return counts


@pytest.mark.medium
async def test_only_the_first_in_line_asks_and_a_dead_one_is_passed(tmp_path: Path, monkeypatch) -> None:
    fetches = count_fetches(monkeypatch)
    monkeypatch.setattr(queue_turns, "_PATIENCE", 1000.0)
    monkeypatch.setattr(queue_turns, "_MAX_PATIENCE", 1000.0)
    async with Cluster(3, directory=tmp_path, config=CONFIG) as cluster:
        leader = await cluster.leader()
        nodes = {tables_of(node).process: node for node in (leader, *await cluster.followers())}
        done = asyncio.Queue[str]()

        async def work(process: str) -> None:
            while True:
                async with nodes[process].queue("jobs", int).take():
                    pass
                done.put_nowait(process)

        async def all_in_line(count: int) -> list[str]:
            await cluster.wait_until(lambda: all(len(tables_of(n).table(LINE)) == count for n in nodes.values()))
            return list(tables_of(leader).table(LINE))

        await leader.counter("level").add()
        workers = {process: asyncio.create_task(work(process)) for process in nodes}
        order = await all_in_line(3)
        for process in order * 2:
            await leader.queue("jobs", int).put(1)
            assert await done.get() == process
            await all_in_line(3)
        assert fetches == [1] * 6

        workers[order[0]].cancel()
        await leader.queue("jobs", int).put(1)
        second = tables_of(nodes[order[1]]).workers.get("jobs")
        second._line._patience = 0.01
        second._schedule()
        assert await done.get() == order[1]
        assert await all_in_line(2) == [order[2], order[1]]
        assert fetches == [1] * 7
        for task in workers.values():
            task.cancel()
        await asyncio.wait(workers.values())


def line_with(ahead: int) -> queue_turns.Line:
    tables = JobTables()
    for process in [*map(str, range(ahead)), tables.process]:
        tables.apply(1, JobTables.write.encode(LINE, {}, {process: ""}, 0.0))
    return queue_turns.Line(tables, names_of("jobs"))


def test_process_waits_only_if_its_workers_were_idle_and_others_can_take_all_jobs() -> None:
    line = line_with(2)
    assert line.wait_for_turn(1, 0.0) == 0
    line.wait(0.0)
    assert line.wait_for_turn(3, 0.0) == 0
    assert line.wait_for_turn(2, 0.0) > 0


def test_many_dead_processes_delay_a_job_by_few_rounds() -> None:
    line = line_with(1000)
    line.wait(0.0)
    assert line.wait_for_turn(1, 0.0) == 10 * queue_turns._PATIENCE
    assert line.wait_for_turn(1, 10 * queue_turns._PATIENCE) == 0
    assert len(line.take_turn(stays=False)) == 1001


async def test_jobs_that_end_together_are_confirmed_by_one_command(tmp_path: Path) -> None:
    async with Node(tmp_path, bus_port=0) as node:
        jobs = node.queue("jobs", int)
        await asyncio.gather(*map(jobs.put, range(50)))
        late = await jobs.claim(1000)
        await tables_of(node).return_jobs("jobs", [str(late.id)], late.token, 0.0)
        taken = await asyncio.gather(*(jobs.claim(1000) for _ in range(50)))
        before = node.status().last_index
        results = await asyncio.gather(*(job.finish() for job in (*taken, late)), return_exceptions=True)
        assert [type(result).__name__ for result in results] == ["NoneType"] * 50 + ["LeaseLost"]
        assert node.status().last_index - before < 10
        assert not tables_of(node).table("taken:jobs")
