"""A new member restores its first snapshot while that arrives, and uses the result only if the checksum is right."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterable, Iterator
from contextlib import suppress

import pytest

from node_cluster import PATIENCE
from raftfast import Config, State, command
from raftfast.core.snapshots.sender import SnapshotSender
from raftfast.node.internals import engine_of
from raftfast.runtime.snapshots import early_restore, transfers
from raftfast.runtime.storage import folder, snapshot_files
from raftfast.testing import Cluster

pytestmark = pytest.mark.medium

TEXT = "a" * 20_000
CONFIG = Config(node_timeout=1.0, trim_keep=2, trim_keep_time=0.0, max_log_bytes=1000, snapshot_piece_bytes=1000)


class Note(State):
    text: str = ""

    @command
    def put(self, text: str) -> None:
        self.text = text


class OwnRestore(Note):
    def snapshot(self) -> Iterable[bytes]:
        return [self.text.encode()]

    def restore(self, pieces: Iterable[bytes]) -> None:
        self.text = b"".join(pieces).decode()


class Spy:
    """Notes how snapshots are restored, and changes or holds back their pieces."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.ways: list[str] = []
        self.has_read = threading.Event()
        self.damage = b""
        self.stalls = False
        restore_pieces = early_restore.restore_pieces
        restore_state = transfers.restore_state
        send_piece = SnapshotSender._send_piece

        def watched(pieces: Iterable[bytes]) -> Iterator[bytes]:
            for piece in pieces:
                self.has_read.set()
                yield piece

        def early(pieces, *args):
            self.ways.append("early")
            return restore_pieces(watched(pieces), *args)

        def checked(*args):
            self.ways.append("checked")
            return restore_state(*args)

        def send(sender, peer, source, offset, data, now):
            if offset > 10_000 and data:
                if self.stalls:
                    return
                data = self.damage + data[len(self.damage) :]
                self.damage = b""
            send_piece(sender, peer, source, offset, data, now)

        monkeypatch.setattr(early_restore, "MIN_BYTES", 0)
        monkeypatch.setattr(folder, "PIECE_BYTES", 1000)
        monkeypatch.setattr(early_restore, "restore_pieces", early)
        monkeypatch.setattr(transfers, "restore_state", checked)
        monkeypatch.setattr(SnapshotSender, "_send_piece", send)


@pytest.fixture
def spy(monkeypatch: pytest.MonkeyPatch) -> Spy:
    return Spy(monkeypatch)


async def write_and_trim(cluster: Cluster) -> None:
    leader = await cluster.leader()
    index = leader.status().last_applied
    while leader.status().boundary_index <= index + 2:
        await leader.state.put(TEXT)


async def begin_stalled_join(cluster: Cluster, spy: Spy) -> asyncio.Task:
    """Returns once the new member has read a part of a snapshot whose second half does not come."""
    await write_and_trim(cluster)
    spy.stalls = True
    joining = asyncio.create_task(cluster.add_node())
    await cluster.wait_until(spy.has_read.is_set)
    assert cluster.machines[-1].text == ""
    return joining


@pytest.mark.parametrize(
    ("state", "damage", "ways"),
    [
        (Note, b"", ["early"]),
        (Note, b"b", ["early", "early"]),
        (Note, b'"\n\xff', ["early", "early"]),
        (OwnRestore, b"b", ["checked"]),
    ],
    ids=["sound", "changed value", "garbage", "own restore"],
)
async def test_new_member_gets_only_the_leaders_state(spy: Spy, state, damage: bytes, ways: list[str]) -> None:
    async with Cluster(1, state=state, config=CONFIG) as cluster:
        await write_and_trim(cluster)
        spy.damage = damage
        node = await cluster.add_node()
        assert node.state.text == TEXT
        assert spy.ways == ways


async def test_checked_file_is_restored_after_an_early_error(spy: Spy, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*args: object) -> None:
        raise MemoryError

    async with Cluster(1, state=Note, config=CONFIG) as cluster:
        await write_and_trim(cluster)
        monkeypatch.setattr(folder.AppWriter, "read", fail)
        assert (await cluster.add_node()).state.text == TEXT
        assert spy.ways == ["early", "checked"]


async def test_member_with_a_state_waits_for_the_checksum(spy: Spy) -> None:
    async with Cluster(3, state=Note, config=CONFIG) as cluster:
        node = (await cluster.followers())[0]
        await node.close()
        await write_and_trim(cluster)
        spy.ways.clear()
        node = await cluster.restart(node)
        await cluster.wait_until(lambda: node.status().caught_up_by == "snapshot")
        assert set(spy.ways) == {"checked"}


async def test_new_leader_replaces_the_snapshot_that_was_being_read(spy: Spy) -> None:
    async with Cluster(2, state=Note, config=CONFIG) as cluster:
        spy.has_read.clear()
        leader = await cluster.leader()
        joining = await begin_stalled_join(cluster, spy)
        await leader.state.put(TEXT.upper())
        await leader.transfer_leadership()
        spy.stalls = False
        node = await joining
        await cluster.wait_until(cluster.converged)
        assert node.state.text == TEXT.upper()


async def test_reader_gives_up_in_a_long_pause_and_the_snapshot_is_still_installed(
    spy: Spy, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Python's exit joins the reader's thread, even if the event loop has stopped for good."""
    monkeypatch.setattr(snapshot_files, "_POLL_SECONDS", 0.005)
    async with Cluster(1, state=Note, config=CONFIG) as cluster:
        joining = await begin_stalled_join(cluster, spy)
        engine_of(cluster.nodes[-1]).workers["state"].submit(int).result(PATIENCE)  # blocks the loop
        spy.stalls = False
        assert (await joining).state.text == TEXT
        assert spy.ways[0] == "early"


async def test_stop_during_the_transfer_leaves_no_thread(spy: Spy) -> None:
    async with Cluster(1, state=Note, config=CONFIG) as cluster:
        before = set(threading.enumerate())
        joining = await begin_stalled_join(cluster, spy)
        (reader,) = (each for each in set(threading.enumerate()) - before if "raftfast-state" in each.name)
        joining.cancel()
        with suppress(asyncio.CancelledError):
            await joining
        await cluster.nodes[-1].close()
        await cluster.wait_until(lambda: not reader.is_alive())


async def test_early_restore_counts_as_progress(spy: Spy) -> None:
    async with Cluster(1, state=Note, config=CONFIG) as cluster:
        joining = await begin_stalled_join(cluster, spy)
        receiver = engine_of(cluster.nodes[-1]).member.snapshot_receiver
        await cluster.wait_until(lambda: 30 < receiver.restore.percent < 60)
        spy.stalls = False
        await joining
        assert receiver.restore.percent == 0, "the next snapshot counts from the beginning"
