"""Log compaction and InstallSnapshot in the core (PROTOCOL 7).

A test that is named after another project and a number is for a bug that this project has shipped.
"""

from __future__ import annotations

import pytest
from raft_steps import (
    acks,
    append,
    ask,
    behind,
    follower,
    follower_with,
    leadership_of,
    led,
    lines,
    pre_candidate,
)
from raft_world import World

from raftfast.core.consensus import InstalledSnapshot, ProgressState
from raftfast.errors import InvariantViolation
from raftfast.messages import (
    AppendEntries,
    AppendEntriesAck,
)
from raftfast.records import HardState

# ---------------------------------------------------------------------- a trimmed log


def test_redislabs_raft_49_append_from_index_zero_repeats_nothing_in_a_trimmed_log(log_class: type) -> None:
    world = led(log_class)
    world.propose("1", "a", "b", "c")
    world.stabilize()
    world["2"].log.trim_to(3)
    message = append((0, 0), 4, b"1 NOOP", b"1 APP - a", b"1 APP - b", b"1 APP - c")
    ask(world, "1", "2", message)
    assert lines(world, "2") == [b"1 APP - c"]
    assert (world["2"].log.boundary_index, world["2"].log.last_index) == (3, 4)


def test_hashicorp_86_replication_continues_after_all_entries_were_trimmed(log_class: type) -> None:
    world = led(log_class, trim_keep=0, trim_keep_time=0.2)
    world.propose("1", "a", "b")
    world.stabilize()
    world.pass_time(400, deliver=True)
    assert [len(world[node].log) for node in "123"] == [0, 0, 0]
    world.propose("1", "c")
    world.stabilize()
    assert [world[node].commit_index for node in "123"] == [4, 4, 4]
    assert not any("snapshot" in text for text in world.trace)


def test_braft_528_member_that_has_the_boundary_entry_needs_no_snapshot(log_class: type) -> None:
    """The entry *before* the next index counts: at the boundary its term is known."""
    world = led(log_class)
    world.crash("3")
    world.propose("1", "a", "b")
    world.stabilize()
    world["1"].log.trim_to(1)  # 3 has exactly this
    world.trace.clear()
    world.boot("3")
    world.stabilize()
    assert world["3"].log.last_index == 3
    assert not any("snapshot" in text for text in world.trace)
    world.crash("3")
    world.propose("1", "c", "d")
    world.stabilize()
    world["1"].log.trim_to(4)
    world.boot("3")
    world.stabilize()
    assert any("3 needs a snapshot" in text for text in world.trace)


@pytest.mark.parametrize(("prev", "end"), [(3, 5), (5, 5), (3, 6), (5, 6)])
def test_different_term_at_the_boundary_stops_the_node(log_class: type, prev: int, end: int) -> None:
    """PROTOCOL 5.1: a mismatch at or below the commit index, at the boundary or in an entry, is a violation."""
    raft = follower(log_class, log=log_class(5, 2), hard_state=HardState(4, None))
    count = end - prev
    message = AppendEntries("2", 4, prev, 1 if prev < 5 else 3, 0, (3,) * count, (b"3 APP - x",) * count, 1)
    with pytest.raises(InvariantViolation, match=r"\b5\b"):
        raft.receive("2", message, 0.1, 7)


def test_entries_that_end_at_the_boundary_with_its_term_are_acknowledged(log_class: type) -> None:
    raft = follower(log_class, log=log_class(5, 2), hard_state=HardState(4, None))
    raft.receive("2", AppendEntries("2", 4, 3, 1, 0, (2, 2), (b"2 APP - x",) * 2, 1), 0.1, 7)
    assert acks(raft.take_update()) == [AppendEntriesAck(4, True, 5, 0, 1)]


def test_different_term_at_the_boundary_stops_the_node_before_it_appends(log_class: type) -> None:
    """PROTOCOL 5.1: everything up to the boundary is committed."""
    raft = follower(log_class, log=log_class(5, 2), hard_state=HardState(4, None))
    with pytest.raises(InvariantViolation):
        raft.receive("2", AppendEntries("2", 4, 5, 3, 0, (4,), (b"4 NOOP",), 1), 0.1, 7)
    assert raft.log.last_index == 5


# ---------------------------------------------------------------------- sending a snapshot


@pytest.mark.medium
def test_consul_9609_entries_after_a_snapshot_in_transfer_are_not_trimmed(log_class: type) -> None:
    """The bug caused endless snapshots: the next entries were trimmed before the state had been sent."""
    world = led(log_class, trim_keep=2, trim_keep_time=0.0)
    world.crash("3")
    world.propose("1", *"abcdefgh")
    world.pass_time(1500, deliver=True)
    world.boot("3")
    world.stabilize()
    assert any("3 needs a snapshot" in text for text in world.trace)
    world.held.add(("1", "3"))
    world.snapshot("1", "3")
    world.propose("1", *"ijklmnop")
    world.pass_time(1500, deliver=True)
    world.held.clear()
    world.stabilize()
    assert world["3"].commit_index == world["1"].commit_index == 17
    assert sum("InstallSnapshot" in text for text in world.trace) == 1


def test_snapshot_lost_with_its_link_is_sent_again(log_class: type) -> None:
    """The next index had already passed the snapshot, so nobody sent it again."""
    world = behind(log_class)
    world.snapshot("1", "3")
    progress = world["1"].leadership.peers["3"]  # type: ignore[union-attr]
    assert progress.state is ProgressState.SNAPSHOT
    world.cut("1", "3")  # it is lost with the connection
    world.mend("1", "3")
    assert world["1"].take_update().needs_snapshot == ["3"]
    world.stabilize()
    world.snapshot("1", "3")
    world.stabilize()
    assert world["3"].commit_index == world["1"].commit_index


@pytest.mark.medium
def test_leader_keeps_the_entries_after_a_snapshot_until_it_is_installed(log_class: type) -> None:
    """PROTOCOL 7 and consul#9609: otherwise a state that takes long to write would be sent again and again."""
    world = World(log_class, 3, trim_keep=2, trim_keep_time=0.0)
    world.messages_shown = False
    world.elect("1")
    world.isolate("3")
    for i in range(20):
        world.propose("1", f"a{i}")
        world.pass_time(10, ["1", "2"], deliver=True)
    world.pass_time(1100, ["1", "2"], deliver=True)  # 3 is not live any more, so nothing is kept for it
    assert world["1"].log.boundary_index > 10
    world.mend("1", "3")
    world.pass_time(300, deliver=True)
    assert any("3 needs a snapshot" in line for line in world.trace)
    written = world["1"].last_applied
    for i in range(20):  # while the snapshot is being written
        world.propose("1", f"b{i}")
        world.pass_time(100, deliver=True)
    assert world["1"].log.boundary_index <= written
    world.unlink("1", "3")  # the link breaks, and comes back
    world.link("1", "3")
    world.propose("1", "c")
    world.pass_time(100, deliver=True)
    assert world["1"].log.boundary_index <= written
    world.snapshot("1", "3")
    world.pass_time(300, deliver=True)
    assert world["3"].commit_index == world["1"].commit_index
    for i in range(20):
        world.propose("1", f"d{i}")
        world.pass_time(100, deliver=True)
    assert world["1"].log.boundary_index > written  # after the install, the log is trimmed again


def test_leader_does_not_keep_its_log_for_a_snapshot_to_a_dead_member(log_class: type) -> None:
    """PROTOCOL 7: otherwise the log would grow for as long as the member is away."""
    world = behind(log_class)
    leadership = leadership_of(world)
    leadership.on_snapshot_began("3", 9)
    world.crash("3")
    world.propose("1", "x")
    world.pass_time(500, ["1", "2"], deliver=True)
    assert leadership.min_needed_index(world.now) == 9
    world.pass_time(600, ["1", "2"], deliver=True)
    assert leadership.min_needed_index(world.now) == leadership.peers["2"].match_index > 9


# ---------------------------------------------------------------------- installing a snapshot


def test_openraft_531_older_snapshot_changes_nothing(log_class: type) -> None:
    """Also openraft#543 and openraft#560."""
    world = behind(log_class)
    world.snapshot("1", "3")
    stale = world.under_way("1", "3")[-1].message
    world.stabilize()
    world.propose("1", "x", "y")
    world.stabilize()
    assert world["3"].last_applied == 11
    answers = ask(world, "1", "3", stale)
    assert (world["3"].last_applied, world["3"].log.last_index) == (11, 11)
    assert [m.index for m in answers if isinstance(m, AppendEntriesAck)] == [11]


def test_hashicorp_704_snapshot_that_conflicts_with_a_log_replaces_all_of_it(log_class: type) -> None:
    """The bug kept the tail, so refusals and snapshots followed each other forever. Figure 5.3, rule 7."""
    world = behind(log_class, terms=[0] * 30)
    world.snapshot("1", "3")
    world.stabilize()
    assert (world["3"].log.boundary_index, world["3"].log.last_index) == (9, 9)
    world.trace.clear()
    world.propose("1", "x")
    world.stabilize()
    assert world["3"].commit_index == 10
    assert not any("snapshot" in text for text in world.trace)


def test_willemt_118_writes_in_flight_do_not_count_after_a_snapshot(log_class: type) -> None:
    """Also redisraft#48, redisraft#52, redisraft#645."""
    world = World(log_class, 3)
    for node in "12":
        world.put(node, voters="123", boundary=(20, 1), terms=[1, 1, 2, 2, 2])
        world.boot(node)
    world.nodes["3"].disk.slow = True
    ask(world, "2", "3", append((0, 0), 0, b"1 APP - p", b"1 APP - q", b"1 APP - r", sender="2"))
    world.held.add(("1", "3"))
    world.elect("1")
    world["1"].log.trim_to(25)
    world.held.clear()
    world.stabilize()
    world.snapshot("1", "3")
    world.stabilize()
    assert world["3"].log.boundary_index == 26
    world.store("3", 1)  # the three entries are on disk, but no longer in the log
    assert world["3"].durable_index == 0
    world.store("3")
    assert (world["3"].durable_index, world["3"].log.last_index) == (26, 26)


def test_voters_of_an_installed_snapshot_survive_a_restart(log_class: type) -> None:
    world = led(log_class, 4)
    world.crash("3")
    world.enter("1", "DEL_VOTER 4")
    world.stabilize()
    world["1"].log.trim_to(2)
    world.boot("3")
    world.stabilize()
    world.snapshot("1", "3")
    world.stabilize()
    assert world["3"].voters == frozenset("123")
    world.crash("3")
    world.boot("3")
    assert world["3"].voters == frozenset("123")


def test_snapshot_after_a_truncation_in_the_same_turn_replaces_the_whole_file(log_class: type) -> None:
    """The file still has old lines after the snapshot, which must go. The rewritten file needs no truncation."""
    log = log_class(0, 0)
    log.extend([1] * 6, [b"1 APP - old"] * 6)
    raft = follower(log_class, log=log)
    lines = (b"2 APP - new",) * 4
    raft.receive("2", AppendEntries("2", 2, 2, 1, 0, (2,) * 4, lines, 1), 0.1, 7)
    raft.install(4, 2, "123", 0.1, "2", 7)
    update = raft.take_update()
    assert update.snapshot == InstalledSnapshot(4, 2, None)
    assert update.truncate_from is None
    assert (update.store_from, update.store_to) == (5, 7)
    raft.on_stored(update.ticket, 0.2)
    assert raft.durable_index == 6
    assert acks(raft.take_update()) == [AppendEntriesAck(2, True, 6, 0, 1)]


def test_stale_snapshot_is_answered_with_the_committed_and_durable_index(log_class: type) -> None:
    """PROTOCOL 7: success with min(commit index, durable index), and not with the snapshot's index."""
    log = log_class(0, 0)
    log.extend([1] * 6, [b"1 APP - x"] * 6)
    raft = follower(log_class, log=log)
    raft.receive("2", AppendEntries("2", 1, 5, 1, 5, (), (), 1), 0.1, 7)
    raft.receive("3", AppendEntries("3", 2, 0, 0, 0, (), (), 1), 0.2, 8)
    raft.on_stored(raft.take_update().ticket, 0.2)
    raft.take_update()
    assert raft.verified_index == 0
    assert raft.accept_leader("3", "3", 2, 0.3, 8)
    assert raft.snapshot_is_stale(3)
    raft.answer_snapshot("3", 3, 0.3, 8)
    assert acks(raft.take_update()) == [AppendEntriesAck(2, True, 5, 0, 1)]


def test_snapshot_installed_after_the_election_timeout_is_acknowledged(log_class: type) -> None:
    """Otherwise the leader would wait forever, because it sends nothing more before this answer."""
    raft = pre_candidate(log_class)
    raft.install(9, 1, "123", 2.0, "2", 7)
    update = raft.take_update()
    raft.on_stored(update.ticket, 2.0)
    assert acks(raft.take_update()) == [AppendEntriesAck(1, True, 9, 0, 1)]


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
    raft.on_stored(raft.take_update().ticket, 0.2)
    assert acks(raft.take_update()) == [AppendEntriesAck(2, True, 0, 0, 1)]
    if stale:
        raft.answer_snapshot("2", 1, 0.3, 7)
    else:
        raft.install(9, 1, "123", 0.3, "2", 7)
    update = raft.take_update()
    raft.on_stored(update.ticket, 0.3)
    assert acks(update) + acks(raft.take_update()) == []
    assert raft.verified_index == 0
