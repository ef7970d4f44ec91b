"""The log lines about compactions and snapshots."""

from __future__ import annotations

import pytest

from client_wiring import add_client
from raftfast.core.replication.links import PIECE
from raftfast.errors import StorageError
from raftfast.messages import Module, SnapshotPiece
from raftfast.runtime.ready import is_ready
from wiring import Host, Wiring

pytestmark = pytest.mark.medium


def lines(host: Host, beginning: str) -> list[str]:
    return [line for line in host.said if line.startswith(beginning)]


def formed() -> Wiring:
    """Returns three members whose lines from the founding are more than a minute old."""
    world = Wiring("abc", trim_keep=0, trim_keep_time=0.0, max_log_bytes=100_000, snapshot_piece_bytes=4096)
    world.form("abc")
    pass_time(world, 61)
    for host in world.hosts.values():
        host.said.clear()
    return world


def pass_time(world: Wiring, seconds: int) -> None:
    for _ in range(seconds * 5):
        world.now += 0.18
        world.run(0.02)


def leave_behind(world: Wiring) -> None:
    """Isolates `c` until it needs a snapshot."""
    world.isolate("c")
    for _ in range(3):
        world.done(world["a"].propose(b"x" * 60_000))
    world.run(2.0)


def test_compaction_is_logged_with_its_index_bytes_and_time() -> None:
    world = formed()
    host = world["a"]
    world.done(host.propose(b"x" * 5000))
    index = host.member.raft.last_applied
    log_bytes, _ = host.disk.bytes_up_to(index)
    host.install_held = True
    host.compact()
    world.run(0.5)
    assert lines(host, "compacted") == []
    host.install_held = False
    world.flow()
    replaced = f"{log_bytes} bytes of log replaced by a state of {host.disk.state_bytes} bytes"
    line = f"compacted the log: index {index}, {replaced}, in 0.500 s, because compact() was called"
    assert lines(host, "compacted") == [line]
    assert log_bytes > 5000
    assert lines(host, "compacted")[0] not in host.warnings


def test_failed_compaction_is_not_reported_as_done(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*args: object) -> None:
        raise StorageError("no space")

    world = formed()
    host = world["a"]
    world.done(host.propose(b"x"))
    monkeypatch.setattr(host.disk, "rewrite", refuse)
    host.compact()
    world.flow()
    assert lines(host, "the state can't be stored now")
    assert lines(host, "compacted") == []


def test_frequent_compactions_are_summed_up() -> None:
    world = formed()
    host = world["a"]
    before = host.member.counters.get("compactions", 0)
    for _ in range(12):
        world.done(host.propose(b"x"))
        host.compact()
        world.flow()
    assert host.member.counters["compactions"] == before + 12
    assert len(lines(host, "compacted")) == 5
    pass_time(world, 61)
    (summary,) = lines(host, "compacted")[5:]
    assert summary.startswith(f"compacted the log: 7 times more in a minute, last index {host.disk.stored_index}, ")


def test_both_sides_log_the_whole_time_of_a_transfer_that_was_cut() -> None:
    world = formed()
    leave_behind(world)
    world.held = lambda sender, to, message: isinstance(message, SnapshotPiece) and message.offset > 50_000
    world.heal()
    world.until(lambda: world.is_kept(SnapshotPiece, "c"))
    world.isolate("c")
    world.run(3.0)
    world.release()
    world.heal()
    world.until(lambda: bool(lines(world["a"], "sent a snapshot")))
    piece = [message for _, _, message in world.passed if isinstance(message, SnapshotPiece)][-1]
    figures = f"index {piece.last_included_index}, term {piece.last_included_term}, {piece.total} bytes"
    (sent,) = lines(world["a"], "sent a snapshot")
    (installed,) = lines(world["c"], "Installed snapshot")
    assert sent.startswith(f"sent a snapshot to {world['c'].id}: {figures}, in 3.")
    assert installed.startswith(f"Installed snapshot from {world['a'].id}: {figures}, in 3.")


def test_member_logs_the_progress_of_a_transfer_that_begins_after_a_long_wait() -> None:
    world = formed()
    leave_behind(world)
    pass_time(world, 70)
    world.held = lambda sender, to, message: isinstance(message, SnapshotPiece) and message.offset > 50_000
    world.heal()
    world.run(6.0)
    assert any(" % of a snapshot of " in line for line in world["c"].said)


def test_client_logs_the_progress_of_its_snapshot_and_both_sides_log_the_end() -> None:
    world = formed()
    for _ in range(3):
        world.done(world["a"].propose(b"x" * 1_000_000))
    world.run(0.5)
    world.held = lambda sender, to, message: isinstance(message, Module) and message.type == PIECE
    client = add_client(world, "b")
    world.until(lambda: bool(world.kept))
    link, piece = world.kept.popleft()
    client.came(world.ends[world.ends[link].other], piece)
    world.run(2.0)
    world.release()
    world.until(lambda: is_ready(client.member))
    total = client.member.counters["snapshot_installed_bytes"]
    assert total > 3_000_000
    progress = f": {100 * len(piece.data) // total} % of a snapshot of {total} bytes have arrived"
    assert any(line.endswith(progress) for line in client.said)
    (installed,) = lines(client, "Installed snapshot from ")
    (sent,) = (line for name in "abc" for line in lines(world[name], "sent a snapshot to a client at "))
    assert f", {total} bytes, in 2." in installed
    assert f", {total} bytes, in 2." in sent
