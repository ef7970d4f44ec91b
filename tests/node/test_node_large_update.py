"""A rolling update that changes the records of a large `State`, on real nodes."""

from __future__ import annotations

import asyncio
import threading
from contextlib import suppress
from pathlib import Path

import pytest
from node_cluster import CONFIG

from raftfast import Node, RaftError
from raftfast.testing import Cluster
from raftfast.typed.plan import Conversion
from test_large_values import shop


@pytest.mark.slow
def test_members_convert_their_records_in_a_thread_while_callers_wait(run, tmp_path: Path, monkeypatch) -> None:
    threads = []
    finish = Conversion.finish
    monkeypatch.setattr(Conversion, "finish", lambda self: (threads.append(threading.current_thread()), finish(self)))
    releases = [1, 1, 1, 2, 2, 2]

    async def keep_calling(node: Node) -> None:
        while True:
            with suppress(RaftError):  # a leader may restart
                await node.state.fill(0)

    async def main() -> None:
        async with Cluster(3, state=lambda: shop(releases.pop(0))(), directory=tmp_path, config=CONFIG) as cluster:
            callers = []
            for number in range(3):
                await cluster.restart(cluster.nodes[number])
                node = cluster.nodes[number]
                await cluster.wait_until(lambda node=node: node.ready)
                if number == 0:
                    await node.state.fill(10_000)
                    assert node.state.orders[0].discount == 5
                callers += [asyncio.create_task(keep_calling(node)) for _ in range(4)]
            await cluster.wait_until(lambda: not any(node.state.orders[0].discount for node in cluster.nodes))
            for caller in callers:
                caller.cancel()
            assert await node.state.discounts() == 0
            await cluster.wait_until(cluster.converged)

    run(main())
    assert len(threads) >= 3
    assert threading.main_thread() not in threads
