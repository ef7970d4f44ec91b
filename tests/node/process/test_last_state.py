"""A member that has stored its last state serves on, but takes no snapshot: an exit handler may spoil its state."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterable
from pathlib import Path

import pytest

from node_cluster import CONFIG, HOST, PATIENCE, Journal
from raftfast import Node, NodeClosed, Rejected
from raftfast.cli.node_process import unused_ports
from raftfast.node.internals import engine_of, run_of
from raftfast.runtime.threads import DaemonWorker

pytestmark = pytest.mark.medium


class Counted(Journal):
    snapshots = 0

    def snapshot(self) -> Iterable[bytes]:
        self.snapshots += 1
        return super().snapshot()


async def test_member_refuses_compactions_and_backups_and_keeps_later_commands_in_its_log(tmp_path: Path) -> None:
    journal = Counted()
    async with Node(tmp_path / "n", bus_port=0, state_machine=journal) as node:
        await node.propose(b"a")
        await run_of(node).store_last_state(PATIENCE)
        before = journal.snapshots
        await node.propose(b"b")
        with pytest.raises(Rejected, match="is stopping"):
            await node.compact()
        with pytest.raises(NodeClosed, match="is stopping"):
            await node.save_backup(tmp_path / "backup")
    assert journal.snapshots == before
    journal = Counted()
    async with Node(tmp_path / "n", bus_port=0, state_machine=journal):
        assert journal.commands == [b"a", b"b"]
        assert [command for _, command in journal.applied] == [b"b"]


async def test_member_takes_no_snapshot_for_a_new_client(tmp_path: Path) -> None:
    journal = Counted()
    peers = [f"{HOST}:{unused_ports(1)[0]}"]
    async with Node(tmp_path, peers=peers, listen=peers[0], state_machine=journal, config=CONFIG) as node:
        await node.propose(b"a")
        await run_of(node).store_last_state(PATIENCE)
        before = journal.snapshots
        await node.propose(b"b")
        transfers = engine_of(node).driver.transfers
        build, was_ordered = transfers._build, asyncio.Event()
        transfers._build = lambda order: (build(order), was_ordered.set())
        engine_of(node).member.outgoing_snapshots.failed_app = engine_of(node).driver.storage.stored_state.app
        client = Node(mode="client", peers=peers, state_machine=Journal(), config=CONFIG)
        starting = asyncio.create_task(client.start())
        await asyncio.wait_for(was_ordered.wait(), PATIENCE)
        await client.close()
        await asyncio.gather(starting, return_exceptions=True)
    assert journal.snapshots == before


async def test_client_that_takes_over_afterwards_stores_no_state(tmp_path: Path) -> None:
    journal = Counted()
    first, second = (Node(tmp_path, mode="auto", state_machine=each) for each in (Journal(), journal))
    async with asyncio.timeout(PATIENCE), first, second:
        await run_of(second).store_last_state(PATIENCE)
        await first.close()
        await second.propose(b"a")
        assert second.is_member
    assert journal.snapshots == 0


def test_worker_that_a_failed_start_has_dropped_ends_its_thread() -> None:
    thread = DaemonWorker("dropped").submit(threading.current_thread).result(PATIENCE)
    thread.join(PATIENCE)
    assert not thread.is_alive()
