"""Each disk call fails once while a snapshot is built, sent, received and installed. No data is lost."""

from __future__ import annotations

import itertools
from collections import Counter
from pathlib import Path

import pytest

from failing_disk import FailingDisk, failing_disks  # noqa: F401 (a fixture)
from node_cluster import Cluster, cluster_of, error_of, meet, propose_apart, running
from raftfast import Node, StorageError
from real_nodes import settled as stored

COMMANDS = [b"%d" % number for number in range(20)]


async def trimmed_leader(cluster: Cluster) -> Node:
    """Returns a single node whose log was trimmed, so that a node that joins it gets a snapshot."""
    (leader,) = await cluster.start(0)
    await propose_apart(leader, COMMANDS)
    await cluster.until(lambda: leader.status().boundary_index > 2, "the log is trimmed")
    await stored(leader._engine)
    return leader


async def joined(cluster: Cluster, leader: Node, newcomer: Node) -> None:
    """Makes the newcomer a member. Returns when it is one, or when one of the two nodes has ended.

    If the leader has died or the machine is slow, a joiner hears nothing for a while and is a single node again. Then
    the leader meets it again.
    """

    def live() -> bool:
        return running(leader) and running(newcomer)

    while live() and leader.node_id not in newcomer.cluster.nodes:
        if newcomer.status().standing == "member":
            await error_of(meet(leader, newcomer))
        await cluster.until(
            lambda: not live() or newcomer.status().standing != "joiner", "the newcomer joins, or gives up"
        )
    for node in (leader, newcomer):
        await settled(node)


async def settled(node: Node) -> None:
    """Waits until the node's threads have done all their work, and until a failure in it has ended the node."""
    engine = node._engine
    for worker in (engine.workers["disk"], engine.workers["state"], engine.workers["pieces"]):
        if running(node):
            await engine.loop.run_in_executor(worker, lambda: None)
    await stored(engine)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["full", "short write"])
async def test_receiver_of_a_snapshot_recovers_whichever_disk_call_fails(tmp_path: Path, fault: str) -> None:
    tried: Counter[str] = Counter()

    async def one(folder: Path) -> bool:
        """Returns whether the newcomer made a call that had not failed before."""
        folder.mkdir()
        async with cluster_of(folder, 0, trim_keep=1, node_timeout=0.6) as cluster:
            leader = await trimmed_leader(cluster)
            (newcomer,) = await cluster.start(1)
            FailingDisk.arm_untried(Path(newcomer.directory), fault, tried)
            await joined(cluster, leader, newcomer)
            FailingDisk.disarm()
            await settled(newcomer)  # it may have failed just now
            call = FailingDisk.failed
            if not call:
                return False
            tried[call] += 1
            assert not running(newcomer) or FailingDisk.is_harmless(), f"{call} failed, and the node went on"
            if not running(newcomer):
                assert isinstance(newcomer.failure, StorageError)
                await newcomer.close()
                (newcomer,) = await cluster.start(1)
                await joined(cluster, leader, newcomer)
            await leader.propose(b"after")
            await cluster.converge()
            assert cluster.journals[1].commands == [*COMMANDS, b"after"]
            return True

    for number in itertools.count():
        if not await one(tmp_path / str(number)):
            break
    assert tried["pwrite"] >= 3


@pytest.mark.slow
async def test_sender_of_a_snapshot_recovers_whichever_disk_call_fails(tmp_path: Path) -> None:
    """The leader ends if its disk fails. After a restart it has all commands, and the newcomer gets them all."""
    tried: Counter[str] = Counter()

    async def one(folder: Path) -> bool:
        folder.mkdir()
        async with cluster_of(folder, 0, trim_keep=1, node_timeout=0.6) as cluster:
            leader = await trimmed_leader(cluster)
            (newcomer,) = await cluster.start(1)
            FailingDisk.arm_untried(Path(leader.directory), "broken", tried)
            await joined(cluster, leader, newcomer)
            FailingDisk.disarm()
            await settled(leader)  # it may have failed just now
            call = FailingDisk.failed
            if not call:
                return False
            tried[call] += 1
            if not running(leader):
                assert isinstance(leader.failure, StorageError)
                await leader.close()
                (leader,) = await cluster.start(0)
                # The newcomer may have become a voter before the failure, and can then win the election.
                await cluster.until(lambda: leader.status().leader_id is not None, "it knows a leader")
            await joined(cluster, leader, newcomer)
            await leader.propose(b"after")
            await cluster.converge()
            for journal in cluster.journals.values():
                assert journal.commands == [*COMMANDS, b"after"]
            return True

    for number in range(30):
        if not await one(tmp_path / str(number)):
            break
    assert {"pwrite", "pread"} <= set(tried)
