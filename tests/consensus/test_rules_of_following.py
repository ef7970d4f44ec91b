"""Rules of a follower's log, snapshots and answers that no story covers."""

from __future__ import annotations

import pytest
from raft_steps import acks, follower

from raftfast.consensus import InstalledSnapshot, Raft, Standing
from raftfast.errors import InvariantViolation
from raftfast.messages import AppendEntries, AppendEntriesAck
from raftfast.records import HardState

LAST = (1 << 64) - 1


def follower_with(log_class: type, count: int) -> Raft:
    """Returns a follower whose log has `count` entries of term 1, all durable."""
    log = log_class(0, 0)
    log.extend([1] * count, [b"1 APP - old"] * count)
    return follower(log_class, log=log)


# ---------------------------------------------------------------------- entries


@pytest.mark.parametrize("prev", [(0, 1), (LAST, 1)])
def test_entries_at_an_invalid_index_close_the_link(log_class: type, prev: tuple[int, int]) -> None:
    """PROTOCOL 5.1: no entry has index 0, and an index has 64 bits."""
    raft = follower(log_class, log=log_class(5, 2), hard_state=HardState(4, None))
    raft.receive("2", AppendEntries("2", 4, *prev, 0, (4,), (b"4 NOOP",), 1), 0.1, 7)
    update = raft.take_update()
    assert [link for link, _ in update.close] == [7]
    assert (update.ticket, update.send, raft.leader_id) == (0, [], None)


def test_different_term_at_the_boundary_stops_the_node_before_it_appends(log_class: type) -> None:
    """PROTOCOL 5.1: everything up to the boundary is committed."""
    raft = follower(log_class, log=log_class(5, 2), hard_state=HardState(4, None))
    with pytest.raises(InvariantViolation):
        raft.receive("2", AppendEntries("2", 4, 5, 3, 0, (4,), (b"4 NOOP",), 1), 0.1, 7)
    assert raft.log.last_index == 5


def test_mismatch_at_the_commit_index_stops_the_node(log_class: type) -> None:
    """PROTOCOL 5.1."""
    raft = follower_with(log_class, 3)
    raft.receive("2", AppendEntries("2", 1, 3, 1, 2, (), (), 1), 0.1, 7)
    assert raft.commit_index == 2
    with pytest.raises(InvariantViolation, match="committed here"):
        raft.receive("3", AppendEntries("3", 3, 2, 2, 0, (), (), 1), 0.2, 8)


def test_two_truncations_in_one_turn_cut_the_file_at_the_lower_index(log_class: type) -> None:
    """Otherwise dropped lines would stay in the file, before the lines that replace them."""
    raft = follower_with(log_class, 6)
    raft.receive("2", AppendEntries("2", 2, 4, 1, 0, (2,), (b"2 NOOP",), 1), 0.1, 7)
    raft.receive("3", AppendEntries("3", 3, 2, 1, 0, (3,), (b"3 NOOP",), 1), 0.1, 8)
    update = raft.take_update()
    assert (update.truncate_from, update.store_from, update.store_to) == (3, 3, 4)
    raft.stored(update.ticket, 0.2)
    assert raft.durable_index == 3


# ---------------------------------------------------------------------- snapshots


@pytest.mark.parametrize(("index", "term", "kept"), [(3, 2, True), (4, 3, False), (9, 3, False)])
def test_installed_snapshot_makes_a_truncation_of_the_same_turn_unnecessary(
    log_class: type, index: int, term: int, kept: bool
) -> None:
    """The file is rewritten with the entries that are kept after the snapshot, so there is nothing to truncate."""
    raft = follower_with(log_class, 6)
    raft.receive("2", AppendEntries("2", 2, 2, 1, 0, (2,) * 4, (b"2 APP - new",) * 4, 1), 0.1, 7)
    raft.install(index, term, "123", 0.1, "2", 7)
    update = raft.take_update()
    assert (update.snapshot, update.truncate_from) == (InstalledSnapshot(index, term, None), None)
    assert (update.store_from, update.store_to) == (index + 1, 7 if kept else index + 1)


@pytest.mark.parametrize("stale", [True, False])
def test_snapshot_of_an_earlier_terms_leader_is_not_acknowledged(log_class: type, stale: bool) -> None:
    """PROTOCOL 5.3: an answer whose term has passed is dropped. Its install may last longer than the term."""
    raft = follower_with(log_class, 1)
    raft.receive("2", AppendEntries("2", 1, 1, 1, 1, (), (), 1), 0.1, 7)
    raft.receive("3", AppendEntries("3", 2, 0, 0, 0, (), (), 1), 0.2, 8)
    raft.stored(raft.take_update().ticket, 0.2)
    assert acks(raft.take_update()) == [AppendEntriesAck(2, True, 0, 0, 1)]
    if stale:
        raft.answer_snapshot("2", 1, 0.3, 7)
    else:
        raft.install(9, 1, "123", 0.3, "2", 7)
    update = raft.take_update()
    raft.stored(update.ticket, 0.3)
    assert acks(update) + acks(raft.take_update()) == []
    assert raft.verified_index == 0


# ---------------------------------------------------------------------- answers


def test_follower_answers_with_the_highest_round_that_it_received(log_class: type) -> None:
    """PROTOCOL 2: also if an older AppendEntries comes late."""
    raft = follower(log_class)
    for number in (5, 3):
        raft.receive("2", AppendEntries("2", 1, 0, 0, 0, (), (), number), 0.1, 7)
    assert acks(raft.take_update()) == [AppendEntriesAck(1, True, 0, 0, 5)]


def test_every_answer_has_the_replication_offset(log_class: type) -> None:
    """PROTOCOL 2: the leader uses it to find the best replica."""
    raft = follower(log_class)
    raft.repl_offset = 77
    raft.receive("2", AppendEntries("2", 1, 0, 0, 0, (), (), 1), 0.1, 7)
    assert acks(raft.take_update()) == [AppendEntriesAck(1, True, 0, 77, 1)]
    raft.receive("2", AppendEntries("2", 1, 5, 1, 0, (), (), 2), 0.1, 7)
    assert acks(raft.take_update()) == [AppendEntriesAck(1, False, 0, 77, 2)]
    raft.receive("3", AppendEntries("3", 0, 0, 0, 0, (), (), 3), 0.1, 8)
    assert acks(raft.take_update()) == [AppendEntriesAck(1, False, 0, 77)]


# ---------------------------------------------------------------------- reset


def test_node_sends_no_acknowledgement_from_before_its_reset(log_class: type) -> None:
    """PROTOCOL 8: what the node acknowledged in its earlier life is gone."""
    raft = follower(log_class)
    raft.receive("2", AppendEntries("2", 1, 0, 0, 0, (1,), (b"1 NOOP",), 1), 0.1, 7)
    first = raft.take_update()
    raft.reset(Standing.JOINER, 0.2, "1")
    second = raft.take_update()
    for update in (first, second):
        raft.stored(update.ticket, 0.3)
        assert raft.take_update().send == []
