"""Commands see the context in which their node was started, never that of a caller."""

from __future__ import annotations

import contextvars
import decimal
from pathlib import Path

import raftfast
from node_cluster import CONFIG
from raftfast.testing import Cluster

REQUEST = contextvars.ContextVar("request", default="none")


class Reporter(raftfast.State):
    @raftfast.command
    def report(self) -> str:
        return f"{REQUEST.get()} {decimal.getcontext().prec}"


async def test_commands_do_not_see_the_context_of_a_caller(tmp_path: Path) -> None:
    with decimal.localcontext(prec=50):
        async with Cluster(1, state=Reporter, directory=tmp_path, config=CONFIG) as cluster:
            REQUEST.set("a request")
            decimal.getcontext().prec = 4
            node = cluster.nodes[0]
            node._engine.driver.tick()  # the node's timer and next turn now have this context
            await node.barrier()
            for _ in range(20):
                node._engine.driver.leave_path()
                assert await node.state.report() == "none 50"
