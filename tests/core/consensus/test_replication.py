"""How entries are sent, acknowledged and committed (PROTOCOL 5).

A test that is named after another project and a number is for a bug that this project has shipped.
"""

from __future__ import annotations

import pytest
from raft_disk import Broken
from raft_steps import (
    acks,
    append,
    ask,
    follower,
    follower_with,
    led,
    lines,
    messages,
    refusing,
)
from raft_world import World

from raftfast.core.consensus.leading import Leadership, Progress
from raftfast.errors import Dropped, InvariantViolation
from raftfast.messages import AppendEntries, AppendEntriesAck
from raftfast.records import HardState

LAST = (1 << 64) - 1


# ---------------------------------------------------------------------- followers


@pytest.mark.parametrize("prev", [(0, 1), (LAST, 1)])
def test_entries_at_an_invalid_index_close_the_link(log_class: type, prev: tuple[int, int]) -> None:
    """PROTOCOL 5.1: no entry has index 0, and an index has 64 bits."""
    raft = follower(log_class, log=log_class(5, 2), hard_state=HardState(4, None))
    raft.receive("2", AppendEntries("2", 4, *prev, 0, (4,), (b"4 NOOP",), 1), 0.1, 7)
    update = raft.take_update()
    assert [link for link, _ in update.close] == [7]
    assert (update.ticket, update.send, raft.leader_id) == (0, [], None)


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
    raft.on_stored(update.ticket, 0.2)
    assert raft.durable_index == 3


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


def test_append_in_the_name_of_another_node_closes_the_link(log_class: type) -> None:
    world = World(log_class, 3)
    assert ask(world, "1", "2", append((0, 0), 9, b"4 APP - x", term=4, sender="3")) == []
    assert (world["2"].current_term, world["2"].log.last_index, world["2"].leader_id) == (0, 0, None)
    assert ("1", "2") not in world.links


def test_commit_index_does_not_pass_the_entries_of_the_message(log_class: type) -> None:
    world = World(log_class, 3)
    world.put("2", voters="123", terms=[1, 1, 1, 1, 1])
    world.boot("2")
    ask(world, "1", "2", append((2, 1), 5, term=2))
    assert world["2"].commit_index == 2


def test_follower_acknowledges_verified_entries_and_not_its_last_index(log_class: type) -> None:
    world = World(log_class, 3)
    world.put("2", voters="123", terms=[1, 1, 1, 1, 1])
    world.boot("2")
    assert ask(world, "1", "2", append((2, 1), 0, term=2)) == [AppendEntriesAck(2, True, 2, 0, 1)]
    assert ask(world, "3", "2", append((0, 0), 0, term=3, sender="3")) == [AppendEntriesAck(3, True, 0, 0, 1)]


def test_follower_neither_acknowledges_nor_commits_a_stale_tail(log_class: type) -> None:
    """Nebula#5352, copycat#265: the answer and the commit used the last index instead of the last verified entry."""
    world = World(log_class, 3)
    world.put("2", voters="123", terms=[1, 1, 1, 1, 1])
    world.boot("2")
    assert ask(world, "1", "2", append((2, 1), 5, term=2)) == [AppendEntriesAck(2, True, 2, 0, 1)]
    assert world["2"].commit_index == 2


def test_openraft_511_overlapping_append_deletes_no_matching_entry(log_class: type) -> None:
    """PySyncObj had this bug too: each message cut everything after `prev`, even applied entries."""
    world = led(log_class)
    world.propose("1", "a", "b", "c")
    world.stabilize()
    ask(world, "1", "2", append((1, 1), 4, b"1 APP - a"))
    ask(world, "1", "2", append((1, 1), 4))
    assert world["2"].log.last_index == 4
    assert not any("cuts" in text for text in world.trace)


# ---------------------------------------------------------------------- correcting a member's next index


def refuse(leadership: Leadership, hint: int) -> int:
    """Refuses with this hint. Returns the index from which the leader continues."""
    leadership.on_ack("2", AppendEntriesAck(1, False, hint, 0, 1), 0.0)
    return leadership.peers["2"].next_index


def test_leader_steps_back_no_further_than_its_boundary_without_a_hint(log_class: type) -> None:
    """PROTOCOL 5.3: a member that has the boundary entry needs no snapshot. Only its own hint leads further back."""
    leadership, progress = refusing(log_class)
    assert [refuse(leadership, progress.next_index - 2) for _ in range(4)] == [20, 18, 14, 11]
    assert refuse(leadership, 3) == 4


def test_steps_back_start_small_again_after_a_success(log_class: type) -> None:
    """PROTOCOL 5.3: they double with each refusal in a row."""
    leadership, progress = refusing(log_class)
    assert [refuse(leadership, progress.next_index - 2) for _ in range(2)] == [20, 18]
    leadership.on_ack("2", AppendEntriesAck(1, True, 0, 0, 1), 0.0)
    assert refuse(leadership, progress.next_index - 2) == 17


def test_refusal_from_before_the_last_correction_is_ignored(log_class: type) -> None:
    world = World(log_class, 3)
    world.put("1", voters="123", terms=[1] * 20)
    world.boot("1")
    world.campaign("1")
    for _ in range(2):
        world.deliver("1", "2")
        world.deliver("2", "1")
    world.deliver("1", "2", 1)
    refusal = world.under_way("2", "1")[-1].message
    world.deliver("2", "1")
    progress = world["1"].leadership.peers["2"]  # type: ignore[union-attr]
    assert progress.next_index == 1
    assert ask(world, "2", "1", refusal) == []  # nothing is sent a second time
    assert progress.next_index == 1


def trips_until_2_agrees(log_class: type, leader_terms: list[int], terms_of_2: list[int], most: int) -> int:
    """Returns how many round trips the new leader 1 needs to find where the log of 2 differs, and to correct it."""
    world = World(log_class, 3)
    for node, terms in (("1", leader_terms), ("2", terms_of_2), ("3", leader_terms)):
        world.put(node, voters="123", terms=terms, term=9)
    for node in "123":
        world.boot(node)
    world.held.add(("1", "2"))
    world.elect("1")
    trips = 0
    while world["2"].log.last_term != world["1"].current_term:
        world.deliver("1", "2")
        world.deliver("2", "1")
        trips += 1
        assert trips < most
    assert lines(world, "2") == lines(world, "1")
    return trips


def test_long_divergence_is_corrected_in_few_round_trips(log_class: type) -> None:
    trips_until_2_agrees(log_class, [1] * 10 + [2] * 50, [1] * 10 + [3] * 3000, 10)


@pytest.mark.medium
def test_long_tail_of_older_terms_is_corrected_in_few_round_trips(log_class: type) -> None:
    # No hint can skip the tail, because its terms are not above those of the leader's entries at the same indexes.
    trips_until_2_agrees(log_class, [1] * 10 + [3] * 3000, [1] * 10 + [2] * 2900, 20)


# ---------------------------------------------------------------------- messages in flight


def test_member_on_a_new_link_gets_one_message_at_a_time_until_it_answers(log_class: type) -> None:
    progress = Progress(5, 0.0)
    progress.on_link_up()
    progress.answered_link, progress.refusals = True, 3
    assert progress.may_heartbeat()
    progress.on_link_down()
    progress.on_link_up()
    assert progress.refusals == 0
    progress.sent(4, 0, 0, 0)
    assert not progress.may_heartbeat()


def test_leader_sends_each_entry_only_once(log_class: type) -> None:
    world = led(log_class)
    world.propose("1", "a")
    world.propose("1", "b")
    sent = [m.lines for m in messages(world, "1", "2") if isinstance(m, AppendEntries) and m.lines]
    assert sent == [(b"1 APP - a",), (b"1 APP - b",)]


def test_hashicorp_541_messages_in_flight_stay_within_the_configured_limits(log_class: type) -> None:
    world = led(log_class, max_inflight=3)
    for i in range(9):
        world.propose("1", f"x{i}")
    out = [m for m in messages(world, "1", "2") if isinstance(m, AppendEntries) and m.lines]
    assert len(out) == 3
    world.stabilize()
    assert world["2"].log.last_index == 10
    world = led(log_class, max_inflight_bytes=1)
    for i in range(9):
        world.propose("1", f"x{i}")
    assert len([m for m in messages(world, "1", "2") if isinstance(m, AppendEntries) and m.lines]) == 1


# ---------------------------------------------------------------------- commits


def test_success_counts_only_up_to_what_was_sent_on_the_link(log_class: type) -> None:
    world = led(log_class, max_append_bytes=1)  # one entry goes out, and then its answer is waited for
    world.cut("1", "2")
    world.propose("1", "x", "y", "z")
    world.mend("1", "2")
    world.bag = []
    world.liars.add("2")
    ask(world, "2", "1", AppendEntriesAck(1, True, 4, 0, 1))
    assert world["1"].leadership.peers["2"].match_index == 2  # type: ignore[union-attr]
    assert world["1"].commit_index == 2


def test_logcabin_44_entry_of_an_older_term_is_not_committed_by_counting_copies(log_class: type) -> None:
    world = World(log_class, 3, max_append_bytes=1)
    world.put("1", voters="123", terms=[1], term=2)
    world.boot("1")
    world.campaign("1")
    for _ in range(3):
        world.deliver("1", "2")
        world.deliver("2", "1")
    world.deliver("1", "2", 1)
    world.deliver("2", "1", 1)
    assert world["1"].leadership.peers["2"].match_index == 1  # type: ignore[union-attr]
    assert world["1"].commit_index == 0


def test_new_leader_commits_existing_entries_without_waiting_for_a_command(log_class: type) -> None:
    world = World(log_class, 3)
    for node in "123":
        world.put(node, voters="123", terms=[1, 1])
        world.boot(node)
    world.elect("1")
    assert [world[node].commit_index for node in "123"] == [3, 3, 3]


def test_openraft_2026_acknowledgement_for_an_old_link_is_dropped(log_class: type) -> None:
    world = led(log_class)
    world.nodes["2"].disk.slow = True
    world.propose("1", "x")
    world.deliver("1", "2")
    world.mend("1", "2")  # the connection is another one now
    world.bag = []
    world.store("2")
    assert messages(world, "2", "1") == []  # dropped, never sent elsewhere


def test_pysyncobj_166_match_and_commit_index_never_decrease(log_class: type) -> None:
    """Also PySyncObj#167."""
    world = led(log_class)
    world.propose("1", "x", "y")
    world.stabilize()
    progress = world["1"].leadership.peers["2"]  # type: ignore[union-attr]
    for answer in (AppendEntriesAck(1, True, 1, 0, 1), AppendEntriesAck(1, False, 0, 0, 1)):
        ask(world, "2", "1", answer)
        assert (progress.match_index, world["1"].commit_index) == (3, 3)


def test_restate_3135_proposal_that_was_not_appended_raises_dropped(log_class: type) -> None:
    world = led(log_class)
    with pytest.raises(Dropped) as caught:
        world.propose("2", "x")
    assert not caught.value.may_take_effect
    world["1"].transfer_to("2", world.now)
    with pytest.raises(Dropped):
        world.propose("1", "x")
    assert [world[node].log.last_index for node in "123"] == [1, 1, 1]


# ---------------------------------------------------------------------- the checks of these tests


def test_world_detects_a_broken_core(log_class: type) -> None:
    """All tests here rely on the invariants that the world checks, so these checks must be able to fail."""
    world = led(log_class)
    world["2"].commit_index = 0
    with pytest.raises(Broken):
        world.check()


def test_learner_that_a_stopping_leader_holds_back_does_not_believe_that_it_keeps_up(log_class: type) -> None:
    world = World(log_class)
    for number in "123":
        world.put(number, voters="12", members="123")
    for number in "123":
        world.boot(number)
    world.elect("1")
    world.pass_time(300, deliver=True)
    leader, learner = world["1"], world["3"]
    leader.holds_learners = True
    long = round(2000 * leader.config.node_timeout)
    world.pass_time(long, deliver=True)
    assert learner.keeps_up(learner.now)
    world.propose("1", "a")
    world.pass_time(long, deliver=True)
    assert learner.commit_index < leader.commit_index
    assert not learner.keeps_up(learner.now)
