"""A started node goes on although the program no longer refers to it. `test_blocking.py` has the node for threads."""

from __future__ import annotations

import asyncio
import gc
import weakref
from pathlib import Path

import pytest

from node_cluster import HOST, PATIENCE
from raftfast import Job, Node
from raftfast.cli.node_process import unused_ports

pytestmark = pytest.mark.medium


@pytest.mark.both_loops
@pytest.mark.parametrize("mode", ["member", "client", "auto"])
async def test_dropped_node_does_its_jobs_until_it_is_closed(tmp_path: Path, mode: str) -> None:
    peers = [f"{HOST}:{unused_ports(1)[0]}"]
    done = asyncio.Queue[int]()

    async def start(mode: str) -> weakref.ref[Node[None]]:
        node = Node(None if mode == "client" else tmp_path, mode=mode, peers=peers, listen=peers[0])
        await node.start()
        return weakref.ref(node)

    async def work(job: Job[int]) -> None:
        done.put_nowait(job.item)

    nodes = [await start("member")] if mode == "client" else []
    nodes.append(await start(mode))
    nodes[-1]().queue("jobs", int).worker()(work)
    for number in range(3):
        gc.collect()
        await nodes[0]().queue("jobs", int).put(number)
        assert await asyncio.wait_for(done.get(), PATIENCE) == number
    for node in reversed(nodes):
        await node().close()
