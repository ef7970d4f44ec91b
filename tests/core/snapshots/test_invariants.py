"""The stages of a receiver, and the invariants that `core/snapshots/` checks."""

from __future__ import annotations

import pytest

from raftfast.core.member import PieceWrite
from raftfast.core.metadata.snapshot_format import node_lines
from raftfast.core.orders import SnapshotOrder
from raftfast.core.snapshots.outgoing import OutgoingSnapshot
from raftfast.core.snapshots.receiver import Stage
from raftfast.core.snapshots.sender import SnapshotTransfer
from raftfast.errors import InvariantViolation
from raftfast.messages import SnapshotAck, SnapshotPiece
from wiring import Wiring


class Receiving:
    """A follower that is given the pieces of one snapshot, and whose orders nobody carries out."""

    def __init__(self) -> None:
        self.world = Wiring("ab")
        self.world.form("ab")
        self.member = self.world["b"].member
        self.receiver = self.member.snapshot_receiver
        self.data = node_lines(self.world["a"].member.state)

    def give(self, offset: int, data: bytes) -> list[PieceWrite]:
        leader, term, index = self.world["a"].id, self.member.raft.current_term, self.member.raft.last_applied + 5
        piece = SnapshotPiece(leader, term, index, term, offset, len(self.data), data)
        self.member.on_messages(self.member.links.inbound[leader].link, [piece], self.world.now)
        return self.member.take_orders(self.world.now).piece_writes


def test_snapshot_passes_the_stages_in_order_and_an_install_is_never_given_up() -> None:
    it = Receiving()
    stages = [it.receiver.stage]
    for offset, data in [(0, b""), (0, it.data[:10]), (10, it.data[10:])]:
        writes = it.give(offset, data)
        stages.append(it.receiver.stage)
    assert it.receiver.on_complete(writes[0].name, it.data, None)
    assert [*stages, it.receiver.stage] == list(Stage)
    with pytest.raises(InvariantViolation, match="given up during its install"):
        it.receiver.give_up()
    it.receiver.on_refused(writes[0].name, "its restore has failed")
    assert it.receiver.stage is Stage.NONE


def test_late_write_of_a_snapshot_that_has_begun_again_is_not_acknowledged() -> None:
    it = Receiving()
    (write,) = it.give(0, it.data[:50])
    it.receiver.give_up()
    it.give(0, it.data[:10])
    it.receiver.on_piece_written(write.name, 50, it.world.now)
    assert it.receiver.written == 0
    assert not any(isinstance(message, SnapshotAck) for _, message in it.member.take_orders(it.world.now).sends)


def test_receiver_detects_more_bytes_than_the_snapshot_has() -> None:
    it = Receiving()
    with pytest.raises(InvariantViolation, match="have arrived"):
        it.give(0, it.data + b"x")  # the decoder refuses such a frame


def test_sender_detects_an_offset_outside_the_snapshot() -> None:
    transfer = SnapshotTransfer(OutgoingSnapshot(5, 1, frozenset(), 100, None), 0.0)
    with pytest.raises(InvariantViolation, match="acknowledged"):
        transfer.answered(-1, 0.0)


def test_only_one_snapshot_is_written_at_a_time() -> None:
    member = Receiving().member
    snapshots, capture = member.outgoing_snapshots, member.capture()
    assert capture.app_pieces is not None
    capture.app_pieces.close()
    with pytest.raises(InvariantViolation, match="was not being written"):
        snapshots.on_built(OutgoingSnapshot(5, 1, frozenset()), 100, None)
    snapshots.on_begun(capture, SnapshotOrder())
    with pytest.raises(InvariantViolation, match="has begun while"):
        snapshots.on_begun(capture, SnapshotOrder())
