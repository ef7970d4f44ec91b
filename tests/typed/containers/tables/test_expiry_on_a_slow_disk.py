"""Keys, counters and delayed jobs that expire during one slow commit are all removed by the next one."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from hanging_disk import Hang, hanging
from node_cluster import CONFIG, PATIENCE
from raftfast import Node
from raftfast.node.internals import run_of, tables_of

pytestmark = pytest.mark.medium


@pytest.fixture
def hang(monkeypatch: pytest.MonkeyPatch) -> Iterator[Hang]:
    yield from hanging(monkeypatch, PATIENCE)


async def test_one_commit_removes_all_that_expired_during_the_last_one(tmp_path: Path, hang: Hang) -> None:
    async with Node(tmp_path, bus_port=0, config=CONFIG) as node:
        keys, hits, jobs = node.dict("keys", int), node.dict("hits", int), node.queue("jobs", int)
        now = 1e9
        tables = tables_of(node)
        tables.clock = lambda: now
        tables.restore(())  # so that the lifetimes count by this clock
        for number in range(10):
            await keys.set(str(number), number, ttl=1 + number)
            await hits.add(str(number), ttl=1.3 + number)
            await jobs.put(number, delay=1.6 + number)
        before = node.status().last_applied
        hang.begin([node], "fdatasync", "")
        now += 1.2
        while not hang.began:
            await asyncio.sleep(0.01)
        now += 20
        hang.release()
        while tables.over():
            await asyncio.sleep(0.01)
        log = run_of(node).engine.driver.member.raft.log
        entries = [log.line(index) for index in range(before + 1, log.last_index + 1)]
        # The leader also records the age of keys, at any moment. That entry may be the one that hangs.
        assert 1 <= sum(b"end [" in entry for entry in entries) <= 2
        assert not len(keys)
        assert not len(hits)
        assert [await jobs.get() for _ in range(10)] == list(range(10))
