"""Commands and log handlers see the context in which their node was started, never that of a caller."""

from __future__ import annotations

import asyncio
import contextvars
import decimal
import logging
from pathlib import Path

import pytest

import raftfast
from node_cluster import CONFIG, cluster_of
from raftfast.runtime.net import Dialer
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


@pytest.mark.both_loops
async def test_log_lines_do_not_have_the_context_of_a_caller(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    lines: list[tuple[str, str]] = []

    def note(record: logging.LogRecord) -> bool:
        lines.append((record.getMessage(), REQUEST.get()))
        return True

    caplog.set_level(logging.INFO, "raftfast")
    REQUEST.set("the service")
    async with cluster_of(tmp_path, 1) as cluster:
        node = cluster[0]
        REQUEST.set("a request")
        with caplog.filtering(note):
            node._engine.member.report("something about the cluster")
            node._engine.driver.tick()
            await node.compact()
            node._engine.fail(raftfast.StorageError("the disk is gone"))
        await node.abort()
    assert {"something about the cluster", "the node stops: the disk is gone"} <= {text for text, _ in lines}
    assert {request for _, request in lines} == {"the service"}


async def test_links_are_not_dialled_in_the_context_of_a_caller(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen: asyncio.Queue[str] = asyncio.Queue()

    async def dial(*_: object) -> None:
        await seen.put(REQUEST.get())

    monkeypatch.setattr(Dialer, "_keep_dialing", dial)
    async with cluster_of(tmp_path, 1) as cluster:
        REQUEST.set("a request")
        cluster[0]._engine.dial({"peer": ("127.0.0.1", cluster[0].bus_port)})
        assert await seen.get() == "none"
