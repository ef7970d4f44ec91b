"""CLUSTER RESET as its caller sees it, and SIGTERM to a process that embeds a node."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest

from node_cluster import CONFIG, HOST, PATIENCE, Journal, cluster_of, error_of, meet
from raftfast import ClusterReset, Node, NodeClosed, Rejected, StorageError
from real_nodes import next_turn

pytestmark = pytest.mark.medium

BEGINNING = """
import asyncio, contextlib, sys, time
import raftfast
from raftfast import blocking
from node_cluster import CONFIG, Journal

with contextlib.ExitStack() as around:
    around.callback(print, "closed")
    given = dict(bus_port=0, state_machine=Journal(), config=CONFIG)
"""

ON_ASYNCIO = """
    async def main():
        async with raftfast.Node(sys.argv[1], **given) as node:
            await node.propose(b"kept")
            print("ready", flush=True)
            await asyncio.Event().wait()

    asyncio.run(main())
"""

IN_THREADS = """
    node = blocking.Node(sys.argv[1], **given)
    node.start()
    node.propose(b"kept")
    print("ready", flush=True)
    for _ in range(600):  # Python sees a signal that comes just before a sleep only after it
        time.sleep(0.1)
"""

WAITING = """
    async def main():
        node = raftfast.Node(sys.argv[1], **given, peers=["127.0.0.1:1", "127.0.0.1:2"])
        asyncio.get_running_loop().call_later(0.1, lambda: print("ready", flush=True))
        async with node:
            pass

    asyncio.run(main())
"""


async def test_reset_node_is_like_new_and_stays_so_after_a_restart(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 3) as cluster:
        follower = (await cluster.followers())[0]
        await follower.propose(b"one")
        before = follower.status()
        await follower.reset()
        after = follower.status()
        assert after.node_id != before.node_id
        assert after.shard_id != before.shard_id
        assert (after.standing, after.term, after.last_index) == ("member", 1, 1)
        assert after.cluster_id != before.cluster_id
        assert list(follower.cluster.nodes) == [after.node_id]
        assert cluster.journal(follower).commands == []
        number = next(n for n, node in cluster.nodes.items() if node is follower)
        await cluster.kill(number)
        (again,) = await cluster.start(number)
        assert list(again.cluster.nodes) == [again.node_id]
        assert (again.status().node_id, again.status().shard_id) == (after.node_id, after.shard_id)


async def test_reset_node_can_join_again_at_once_under_its_new_id(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 3) as cluster:
        leader, (follower, _) = await cluster.leader(), await cluster.followers()
        await leader.propose(b"kept")
        before = follower.node_id
        await follower.reset()
        await meet(leader, follower)
        await cluster.until(lambda: follower.status().standing == "member", "it is a member again")
        await leader.forget(before)
        assert set(leader.cluster.nodes) == {node.node_id for node in cluster.live}
        await follower.barrier()
        assert cluster.journal(follower).commands == [b"kept"]


async def test_pending_read_fails_if_its_node_is_reset_before_the_answer(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 1) as cluster:
        (node,) = cluster.nodes.values()
        await node.propose(b"one")

        loop, member = asyncio.get_running_loop(), node._engine.member
        read = asyncio.Task(node.barrier())  # never eager, or the turn would come first
        await asyncio.sleep(0)  # the read has begun, and the turn that would answer it is due
        stored = loop.create_future()
        loop.call_soon(member.reset, stored, loop.time())
        assert isinstance(await error_of(read), ClusterReset)
        node._engine.schedule()
        await stored


async def test_pending_command_fails_if_its_node_is_reset(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 3) as cluster:
        follower = (await cluster.followers())[0]
        for number, node in cluster.nodes.items():
            if node is not follower:
                await cluster.kill(number)
        waiting = follower.submit(b"nobody takes it")
        await follower.reset()
        assert isinstance(await error_of(waiting), ClusterReset)


async def test_a_leader_hands_over_before_it_is_reset(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 3) as cluster:
        leader = await cluster.leader()
        term = leader.status().term
        await leader.propose(b"kept")
        await leader.reset()
        others = [node for node in cluster.live if node is not leader]
        await cluster.until(lambda: any(node.status().leader_id for node in others), "a leader")
        await others[0].barrier()
        assert others[0].status().term > term
        assert cluster.journal(others[0]).commands == [b"kept"]


@pytest.mark.parametrize("how", ["fails", "is aborted"])
async def test_a_leader_that_ends_while_it_hands_over_is_not_reset(tmp_path: Path, how: str) -> None:
    async with cluster_of(tmp_path, 3) as cluster:
        leader = await cluster.leader()
        await leader.propose(b"kept")
        reset = asyncio.ensure_future(leader.reset())
        await asyncio.sleep(0)
        if how == "fails":
            leader._engine.driver.fail(StorageError("the disk is gone"))
        else:
            await leader.abort()
        assert isinstance(await error_of(reset), NodeClosed)
        assert cluster.journal(leader).commands == [b"kept"]


class Read(Journal):
    """A journal whose snapshot is read by another thread, for as long as the test likes."""

    snapshot_is_copy = True

    def __init__(self) -> None:
        super().__init__()
        self.began, self.go_on = threading.Semaphore(0), threading.Semaphore(0)
        self.being_read = self.replaced_meanwhile = False

    def snapshot(self) -> Iterator[bytes]:
        return self._read(list(super().snapshot()))

    def _read(self, pieces: list[bytes]) -> Iterator[bytes]:
        self.being_read = True
        self.began.release()
        self.go_on.acquire(timeout=PATIENCE)
        yield from pieces
        self.being_read = False

    def restore(self, pieces: Iterable[bytes]) -> None:
        self.replaced_meanwhile |= self.being_read
        super().restore(pieces)


async def test_reset_waits_until_no_thread_reads_the_state_machine(tmp_path: Path) -> None:
    """Only `apply` may run while a snapshot is read. No other two methods of a state machine run at the same time."""
    async with cluster_of(tmp_path, 0) as cluster:
        (node,) = await cluster.start(0)
        await node.close()  # only the first start takes a snapshot
        machine = Read()
        (node,) = await cluster.start(0, state_machine=machine)
        try:
            await node.propose(b"one")
            assert node._engine.driver.compaction.start()
            assert await asyncio.to_thread(machine.began.acquire, timeout=PATIENCE)
            reset = asyncio.ensure_future(node.reset())
            await asyncio.sleep(0)
            backup = asyncio.ensure_future(node.backup())  # also reads it, after what the reset waits for
            for _ in range(3):
                await next_turn(node._engine)
            machine.go_on.release()
            assert await asyncio.to_thread(machine.began.acquire, timeout=PATIENCE)
            for _ in range(3):
                await next_turn(node._engine)
            assert not reset.done()
        finally:
            machine.go_on.release(2)
        await reset
        (await backup).close()
        assert not machine.replaced_meanwhile
        assert machine.commands == []
        assert node.failure is None


async def test_forgotten_node_accepts_commands_again_after_a_reset(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 3) as cluster:
        leader, (follower, _) = await cluster.leader(), await cluster.followers()
        await leader.forget(follower.node_id)
        await cluster.until(lambda: follower.status().standing == "removed", "it knows that it was forgotten")
        with pytest.raises(Rejected, match="RESET"):
            follower.submit(b"no")
        await follower.reset()
        assert await follower.propose(b"alone") == b"1"


@pytest.mark.parametrize("service", [ON_ASYNCIO, IN_THREADS, WAITING], ids=["asyncio", "threads", "waiting"])
def test_sigterm_closes_the_node_and_the_contexts_around_it(tmp_path: Path, service: str) -> None:
    folder = tmp_path / "n"
    paths = os.pathsep.join(filter(None, sys.path))
    process = subprocess.Popen(
        [sys.executable, "-c", BEGINNING + service, str(folder)],
        stdout=subprocess.PIPE,
        text=True,
        env={**os.environ, "PYTHONPATH": paths},
    )
    try:
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        process.send_signal(signal.SIGTERM)
        assert process.communicate(timeout=PATIENCE) == ("closed\n", None)
        assert process.returncode == 128 + signal.SIGTERM
    finally:
        process.kill()
        process.communicate()
    if service == WAITING:
        return
    # A graceful stop stores the state: nothing is left in the log, all of it is in the state file.
    lines = (folder / "nodes.conf").read_bytes().splitlines()
    assert not [line for line in lines if line.startswith(b"log ")]

    async def restarted() -> None:
        journal = Journal()
        async with Node(folder, host=HOST, bus_port=0, state_machine=journal, config=CONFIG) as node:
            await node.barrier()
            assert journal.commands == [b"kept"]

    asyncio.run(restarted())
