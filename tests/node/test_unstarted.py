"""Shared data is never read as empty because the node has not started."""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import raftfast
from client_cluster import Ledger, site, until
from node_cluster import HOST
from raftfast import Node, NodeClosed, TimedOut, blocking
from raftfast.cli.node_process import unused_ports


def local_reads(node: Any) -> list[Callable[[], object]]:
    users, tags, jobs = node.dict("users", int), node.set("tags", str), node.queue("jobs", str)
    return [
        *(lambda each=each, read=read: read(each) for each in (users, tags, jobs) for read in (len, list, bool)),
        lambda: "ann" in users,
        lambda: users["ann"],
        lambda: users.rev("ann"),
        users.keys,
        users.items,
        lambda: "red" in tags,
        jobs.failed,
        lambda: node.counter("n").value,
        lambda: node.state.entries,
    ]


def assert_refused(node: Any) -> None:
    for read in local_reads(node):
        with pytest.raises(NodeClosed, match="not started"):
            read()


@pytest.mark.parametrize("kind", [Node, blocking.Node])
@pytest.mark.parametrize("mode", ["member", "auto", "client"])
def test_local_reads_raise_before_the_start(tmp_path: Path, kind: Any, mode: str) -> None:
    assert_refused(kind(None if mode == "client" else tmp_path, mode=mode, peers=[f"{HOST}:1"], state=Ledger()))


@pytest.mark.parametrize("mode", ["member", "auto", "client"])
async def test_local_reads_raise_while_the_start_waits_and_after_it_has_failed(tmp_path: Path, mode: str) -> None:
    peers = [f"{HOST}:{port}" for port in unused_ports(2)]
    folder = None if mode == "client" else tmp_path
    node = Node(folder, mode=mode, peers=peers, listen=peers[0], state=Ledger(), ready_timeout=0.3)
    starting = asyncio.create_task(node.start())
    await until(lambda: node._engine is not None or starting.done())
    assert_refused(node)
    with pytest.raises(TimedOut):
        await starting
    assert_refused(node)


@pytest.mark.medium
@pytest.mark.parametrize("mode", ["member", "auto"])
@pytest.mark.parametrize("has_crashed", [False, True])
async def test_whole_stored_copy_is_read_while_the_start_waits(tmp_path: Path, mode: str, has_crashed: bool) -> None:
    async with site(tmp_path, 2, settings={"node_timeout": 0.5}) as s:
        first, second = s.members
        await first.dict("users", int).set("ann", 7)
        await first.state.add("a")
        if has_crashed:  # with a snapshot that lacks the last command
            await first.close()
            first = await s.server(0)
            await first.state.add("b")
        await second.abort()
        await (first.abort() if has_crashed else first.close())
        starting = asyncio.create_task(s.server(0, mode=mode))
        await asyncio.sleep(0)
        node = s.nodes[-1]
        await until(lambda: node._run._listener or starting.done())
        if has_crashed:
            assert_refused(node)
        else:
            assert (node.dict("users", int)["ann"], node.state.entries) == (7, ["a"])
        assert (node.ready, starting.done()) == (False, False)
        await s.server(1)
        await starting


async def test_closed_node_keeps_its_copy_until_it_is_started_again(tmp_path: Path) -> None:
    node = Node(tmp_path, state=Ledger())
    async with node.lifespan():
        await node.state.add("a")
    assert (type(node.state), node.state.entries, node.counter("n").value) == (Ledger, ["a"], 0)
    again = node.lifespan()
    assert_refused(node)
    async with again:
        assert node.state.entries == ["a"]


async def test_start_can_apply_a_log_and_call_the_methods_of_the_state(tmp_path: Path) -> None:
    class Sized(Ledger):
        def snapshot_bytes(self) -> int:
            return len(self.entries)

    async with site(tmp_path, 1) as s:
        await s.members[0].state.add("a")
        for state in (Ledger(), Sized()):
            await s.nodes[-1].abort()
            assert (await s.server(0, state=state)).state.entries == ["a"]


def test_class_of_the_state_sees_no_subclass(tmp_path: Path) -> None:
    seen = []

    class Registered(raftfast.State):
        count: int = 3

        def __init_subclass__(cls) -> None:
            seen.append(cls)

    node = Node(tmp_path, state=Registered())
    with pytest.raises(NodeClosed):
        _ = node.state.count
    assert (seen, copy.copy(node.state).count) == ([], 3)
