"""Tests of `Cluster` and `BlockingCluster`, the real clusters for users' tests."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftfast import Config, NodeClosed
from raftfast.testing import BlockingCluster, Cluster
from real_nodes import Sum, no_thread_left

CONFIG = Config(node_timeout=2.0, trim_keep_time=0.0, trim_keep=4)
"""The timeout is long, so that a busy machine causes no unwanted elections."""


@pytest.fixture(autouse=True)
def nothing_is_left() -> Iterator[None]:
    with no_thread_left():
        yield


@pytest.mark.medium
def test_killed_leader_is_replaced_and_can_be_restarted(tmp_path: Path) -> None:
    with BlockingCluster(3, state_machine=Sum, directory=tmp_path, config=CONFIG) as cluster:
        assert {path.name for path in tmp_path.iterdir()} == {"node-0", "node-1", "node-2"}
        old = cluster.leader()
        with old.session() as session:
            assert session.propose(b"5") == b"5"
        cluster.kill(old)
        assert old not in cluster.live
        with pytest.raises(NodeClosed):
            old.propose(b"1")
        new = cluster.leader()
        assert new is not old
        with new.session() as session:
            assert session.propose(b"2") == b"7"
        again = cluster.restart(old)
        assert again is not old
        assert again in cluster.nodes
        cluster.wait_until(lambda: len(cluster.live) == 3 and cluster.converged())
        assert [machine.value for machine in cluster.machines] == [7, 7, 7]  # type: ignore[attr-defined]
        assert cluster.machine(again) is cluster.machines[cluster.nodes.index(again)]


@pytest.mark.medium
def test_killed_leader_is_replaced_on_asyncio_and_the_folder_is_deleted() -> None:
    async def main() -> Path:
        async with Cluster(3, state_machine=Sum, config=CONFIG) as cluster:
            old = await cluster.leader()
            folder = Path(old.directory).parent
            async with old.session() as session:
                await session.propose(b"5")
            await cluster.kill(old)
            new = await cluster.leader()
            assert new is not old
            async with new.session() as session:
                await session.propose(b"2")
            await cluster.restart(old)
            await cluster.wait_until(lambda: len(cluster.live) == 3 and cluster.converged())
            assert [machine.value for machine in cluster.machines] == [7, 7, 7]  # type: ignore[attr-defined]
            return folder

    folder = asyncio.run(main())
    assert not folder.exists()


def test_added_node_catches_up_and_keeps_its_state_after_a_restart() -> None:
    with BlockingCluster(1, state_machine=Sum, config=CONFIG) as cluster:
        alone = cluster.leader()
        assert alone.propose_many([b"1"] * 20)[-1] == b"20"
        added = cluster.add_node()
        assert added is cluster.nodes[1]
        cluster.wait_until(cluster.converged)
        assert cluster.machine(added).value == 20  # type: ignore[attr-defined]
        again = cluster.restart(added)
        cluster.wait_until(cluster.converged)
        assert cluster.machine(again).value == 20  # type: ignore[attr-defined]


def test_dicts_and_locks_work_without_a_state() -> None:
    with BlockingCluster(3, config=CONFIG) as cluster:
        with cluster.nodes[0].lock("x", ttl=60):
            assert cluster.nodes[1].lock("x").try_acquire() is None
            cluster.nodes[1].dict("config", str).set("a", "b")
            assert cluster.nodes[2].dict("config", str).get("a") == "b"
        cluster.wait_until(cluster.converged)


def test_followers_returns_all_nodes_except_the_leader() -> None:
    with BlockingCluster(3, state_machine=Sum, config=CONFIG) as cluster:
        followers = cluster.followers()
        assert len(followers) == 2
        assert set(followers) < set(cluster.nodes)
        assert cluster.config is CONFIG


def test_cluster_can_have_more_nodes_than_voters() -> None:
    with BlockingCluster(3, state_machine=Sum, config=Config(node_timeout=2.0, max_voters=1)) as cluster:
        assert [node.cluster.size for node in cluster.nodes] == [1, 1, 1]


async def test_restarted_node_takes_another_port_if_its_own_is_in_use(tmp_path: Path) -> None:
    async with Cluster(3, state_machine=Sum, directory=tmp_path, config=CONFIG) as cluster:
        follower = (await cluster.followers())[0]
        await follower.close()
        async with contextlib.AsyncExitStack() as stack:
            with contextlib.suppress(OSError):  # then another process has taken the port, which is just as good
                taken = asyncio.start_server(lambda reader, writer: writer.close(), "127.0.0.1", follower.bus_port)
                await stack.enter_async_context(await taken)
            again = await cluster.restart(follower)
            assert again.bus_port not in (0, follower.bus_port)
            async with again.session() as session:
                await session.propose(b"1")
            await cluster.wait_until(cluster.converged)


def test_invalid_calls_raise_errors_with_a_reason() -> None:
    with pytest.raises(ValueError, match="size must be at least 1, not 0"):
        BlockingCluster(0, state_machine=Sum)
    with BlockingCluster(1, state_machine=Sum, config=CONFIG) as cluster:
        with pytest.raises(TimeoutError, match=r"within 0\.0 seconds\nnodes\[0\]: [0-9a-f]{8} member"):
            cluster.wait_until(lambda: False, 0)
        old = cluster.nodes[0]
        cluster.restart(old)
        with pytest.raises(ValueError, match="no longer"):
            cluster.kill(old)
        with pytest.raises(NodeClosed):
            cluster.nodes[0].start()
        cluster.nodes[0].close()
        assert "nodes[0]: stopped" in cluster.describe()
        assert cluster.live == []


def test_failed_start_leaves_no_threads() -> None:
    class Broken(Sum):
        made = 0

        def __init__(self) -> None:
            super().__init__()
            Broken.made += 1
            if Broken.made == 2:
                raise LookupError("no second one")

    cluster = BlockingCluster(3, state_machine=Broken, config=CONFIG)
    with pytest.raises(LookupError):
        cluster.start()
    cluster.close()
