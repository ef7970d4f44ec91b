"""Waiting for a condition of the local copy."""

from __future__ import annotations

import asyncio
from pathlib import Path
from threading import Timer

import pytest

from client_cluster import site
from raftfast import NodeClosed, TimedOut, blocking


@pytest.mark.medium
async def test_members_and_clients_wake_when_the_state_or_a_dict_changes(tmp_path: Path) -> None:
    async with site(tmp_path) as s:
        nodes = [*s.members, await s.client()]
        for number in range(40):  # enough for the steady path, on which followers apply too
            await s.members[0].state.add(str(number))
        entries = asyncio.gather(*(node.wait_for(lambda node=node: node.state.entries[40:]) for node in nodes))
        keys = asyncio.gather(*(node.wait_for(node.dict("ages", int).items) for node in nodes))
        await asyncio.sleep(0)
        await nodes[-1].state.add("last")
        assert await entries == [["last"]] * 4
        assert not keys.done()
        await nodes[0].dict("ages", int).set("ann", 7)
        assert list(map(dict, await keys)) == [{"ann": 7}] * 4


@pytest.mark.medium
async def test_pending_wait_leaves_the_node_on_its_steady_path(tmp_path: Path) -> None:
    async with site(tmp_path) as s:
        nodes = [*s.members, await s.client()]
        waits = [asyncio.create_task(node.wait_for(bool)) for node in nodes]
        await asyncio.sleep(0)
        steady = set()
        for number in range(40):
            await s.members[0].state.add(str(number))
            steady.update(node for node in nodes if node._engine.driver._path is not None)
        assert steady == set(nodes)
        for wait in waits:
            wait.cancel()
        await asyncio.wait(waits)
        assert [node._engine.driver._watchers for node in nodes] == [0] * 4


async def test_wait_ends_with_an_error_of_the_condition_or_with_the_node(tmp_path: Path) -> None:
    async with site(tmp_path, 1) as s:
        (node,) = s.members
        with pytest.raises(IndexError):
            await node.wait_for(lambda: node.state.entries[0])
        with pytest.raises(TypeError, match="can't wait"):
            await node.wait_for(node.counter("visits").get)
        waiting = asyncio.create_task(node.wait_for(bool))
        await asyncio.sleep(0)
        await node.close()
        with pytest.raises(NodeClosed):
            await waiting


def test_thread_waits_within_its_timeout(tmp_path: Path) -> None:
    with blocking.Node(tmp_path) as node:
        visits = node.counter("visits")
        with pytest.raises(TimedOut), blocking.timeout(0.01):
            node.wait_for(lambda: visits.value)
        adding = Timer(0.01, visits.add, [3])
        adding.start()
        assert node.wait_for(lambda: visits.value) == 3
        adding.join()
