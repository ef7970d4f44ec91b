"""A service may have a queue for each user, and open it in each request."""

from __future__ import annotations

import asyncio
import gc
import weakref
from pathlib import Path

import pytest

from raftfast import Node
from raftfast.node.internals import tables_of
from raftfast.typed.containers.tables.job_moves import names_of

pytestmark = pytest.mark.medium

NAMES = [f"inbox:{user}" for user in range(2000)]


def tracked_objects() -> int:
    """Returns the number of objects that a full garbage collection visits."""
    gc.collect()
    return len(gc.get_objects())


async def test_queue_without_workers_gives_the_garbage_collector_few_objects(tmp_path: Path) -> None:
    async with Node(tmp_path / "n", bus_port=0) as node:
        queues = [node.queue(name, int) for name in NAMES]
        await asyncio.gather(*(queue.put(1) for queue in queues))
        while_open = tracked_objects()
        queues.clear()
        assert (while_open - tracked_objects()) / len(NAMES) < 4.5


async def test_stored_queue_gives_the_garbage_collector_two_objects_beside_its_jobs(tmp_path: Path) -> None:
    async def objects_for_a_put(node: Node[None]) -> float:
        before = tracked_objects()
        await asyncio.gather(*(node.queue(name, int).put(1) for name in NAMES))
        await node.counter("other").add()  # the event loop holds the finished tasks until its next turn
        return (tracked_objects() - before) / len(NAMES)

    async with Node(tmp_path / "n", bus_port=0) as node:
        queue_and_job = await objects_for_a_put(node)
        job = await objects_for_a_put(node)
        assert queue_and_job - job < 2.5


async def test_held_queue_keeps_the_workers_of_all_queues_with_its_name(tmp_path: Path) -> None:
    """The workers remember which jobs they can't read, and are costly to build for each job."""
    async with Node(tmp_path / "n", bus_port=0) as node:
        held = node.queue("jobs", int)
        await held.put(1)
        async with node.queue("jobs", int).take():
            workers = weakref.ref(tables_of(node).workers.get("jobs"))
        await held.put(2)
        gc.collect()
        assert workers() is not None


async def test_held_queues_build_the_names_of_their_tables_once(tmp_path: Path) -> None:
    async with Node(tmp_path / "n", bus_port=0) as node:
        queues = [node.queue(name, int) for name in NAMES]
        assert sum(map(len, queues)) == 0
        built = names_of.cache_info().misses
        assert sum(map(len, queues)) == 0
        assert names_of.cache_info().misses == built
