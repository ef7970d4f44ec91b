"""Snapshots in pieces, if answers come twice or not at all (PROTOCOL 7)."""

from __future__ import annotations

from collections import deque

import pytest

from raftfast.config import Config
from raftfast.core.snapshots.outgoing import OutgoingSnapshot
from raftfast.core.snapshots.sender import SnapshotTransfer
from raftfast.messages import Message, SnapshotAck, SnapshotPiece
from wiring import Wiring

pytestmark = pytest.mark.medium


@pytest.mark.parametrize("inflight", [1, 3])
def test_repeated_answers_do_not_cause_repeated_pieces(inflight: int) -> None:
    """Each piece was sent ten times, since each answer caused a piece, and the reverse."""
    config = Config(snapshot_piece_bytes=10, snapshot_inflight=inflight)
    transfer = SnapshotTransfer(OutgoingSnapshot(5, 1, frozenset(), 400, None), 0.0)
    ordered, pieces = 0, 0
    answers = deque([0] * 8)  # the first question was doubled three times on its way
    while answers:
        transfer.answered(answers.popleft(), 0.0)
        for read in transfer.next_reads("b", config, 0.0):
            pieces += 1
            ordered += read.size if read.offset == ordered else 0
            answers += [ordered, ordered]  # and so is every answer
    assert ordered == 400
    assert pieces == 40


@pytest.mark.parametrize("inflight", [1, 4, 64, 1024])
def test_first_window_has_no_tiny_pieces_and_is_no_larger_with_more_of_them(inflight: int) -> None:
    transfer = SnapshotTransfer(OutgoingSnapshot(5, 1, frozenset(), 1 << 20, None), 0.0)
    transfer.answered(0, 0.0)
    sizes = [read.size for read in transfer.next_reads("b", Config(snapshot_inflight=inflight), 0.0)]
    assert min(sizes) >= 8 << 10
    assert sum(sizes) == 32 << 10


def test_transfer_with_lost_pieces_asks_and_continues_from_the_answer() -> None:
    config = Config(snapshot_piece_bytes=10, snapshot_inflight=3)
    transfer = SnapshotTransfer(OutgoingSnapshot(5, 1, frozenset(), 100, None), 0.0)
    transfer.answered(0, 0.0)
    assert [read.offset for read in transfer.next_reads("b", config, 0.0)] == [0, 10, 20]
    transfer.answered(10, 1.0)  # the pieces at 10 and 20 are lost
    assert [read.offset for read in transfer.next_reads("b", config, 0.0)] == [30]
    assert not transfer.must_ask(2.0, 1.0)
    assert transfer.must_ask(2.1, 1.0)
    assert not transfer.must_ask(2.2, 1.0)
    assert transfer.next_reads("b", config, 0.0) == []
    assert transfer.must_ask(3.2, 1.0)  # the question was lost too
    transfer.answered(10, 3.3)
    assert [read.offset for read in transfer.next_reads("b", config, 0.0)] == [10, 20, 30]
    transfer.answered(100, 4.0)  # the receiver had them all
    assert transfer.next_reads("b", config, 0.0) == []
    assert not transfer.must_ask(99.0, 1.0)


@pytest.mark.parametrize("lost", [SnapshotPiece, SnapshotAck])
def test_transfer_survives_the_loss_of_single_messages(lost: type[Message]) -> None:
    """It continues on the same link, and does not start again."""
    world = Wiring(
        "abc", snapshot_piece_bytes=50, snapshot_inflight=2, trim_keep=0, trim_keep_time=0.0, max_log_bytes=500
    )
    world.form("abc")
    world.isolate("c")
    tokens = [world["a"].propose(b"x" * 20) for _ in range(40)]
    world.until(lambda: all(token.ok for token in tokens))
    seen = 0

    def every_fifth(sender: object, to: object, message: Message) -> bool:
        nonlocal seen
        seen += isinstance(message, lost)
        return isinstance(message, lost) and seen % 5 == 0

    a, c = world["a"].member.counters, world["c"].member.counters
    before = a.get("links_silent", 0), a.get("snapshots_sent", 0), c.get("snapshots_installed", 0)
    world.held = every_fifth
    world.heal()
    world.until(lambda: world["c"].member.raft.last_applied == world["a"].member.raft.last_applied)
    assert (a.get("links_silent", 0), a["snapshots_sent"] - 1, c["snapshots_installed"] - 1) == before
    assert seen > 20


def test_refused_snapshot_is_sent_again_after_growing_pauses() -> None:
    world = Wiring("abc", snapshot_piece_bytes=50, trim_keep=0, trim_keep_time=0.0, max_log_bytes=500)
    world.form("abc")
    c = world["c"]
    world.isolate("c")
    tokens = [world["a"].propose(b"x" * 20) for _ in range(40)]
    world.until(lambda: all(token.ok for token in tokens))
    refused = c.member.snapshot_receiver.on_refused
    c.driver.transfers._install = lambda name, app: refused(name, "its disk is full")  # type: ignore[method-assign]
    before = c.member.counters.get("snapshots_refused", 0)
    world.heal()
    world.run(31.0)
    assert c.member.counters["snapshots_refused"] - before == 8  # pauses of 1/4, 1/2, 1, 2, 4, 8 and 8 T
    assert sum("does not install the snapshots" in line for line in world["a"].warnings) == 1
    del c.driver.transfers._install
    world.until(lambda: c.member.raft.last_applied == world["a"].member.raft.last_applied)


def test_leader_with_a_slow_disk_reads_each_piece_once() -> None:
    """Each read takes longer than the leader waits for an answer."""
    world = Wiring(
        "abc", snapshot_piece_bytes=200, snapshot_inflight=4, trim_keep=0, trim_keep_time=0.0, max_log_bytes=500
    )
    world.form("abc")
    leader = world["a"]
    world.isolate("c")
    for _ in range(40):
        world.done(leader.propose(b"x" * 20))
    world.passed.clear()
    leader.pieces_held = True
    world.heal()
    for _ in range(100):
        world.run(0.4)
        if leader.workers["pieces"]:
            leader.do_job("pieces")
    offsets = [message.offset for _, _, message in world.passed if isinstance(message, SnapshotPiece) and message.data]
    assert len(offsets) == len(set(offsets)) > 4
    assert world["c"].machine.applied == leader.machine.applied
