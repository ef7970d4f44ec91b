"""Rules of PROTOCOL.md that the core has broken before: one test for each."""

from __future__ import annotations

import pytest
from raft_steps import acks, follower, led, pre_candidate
from raft_world import World

from raftfast.consensus import InstalledSnapshot, Standing
from raftfast.errors import InvariantViolation
from raftfast.messages import AppendEntries, AppendEntriesAck, PreVoteRequest, Role, TimeoutNow, VoteRequest
from raftfast.records import HardState


def _votes_asked(world: World, sender: str) -> list[VoteRequest]:
    return [f.message for f in world.bag if f.sender == sender and isinstance(f.message, VoteRequest)]


def test_new_link_sends_no_vote_request_before_the_own_vote_is_durable(log_class: type) -> None:
    """PROTOCOL 4: a candidate stores term and vote, and *then* sends VOTE_REQ, even if a HI comes in between."""
    world = World(log_class, 3)
    world.cut("1", "3")
    world.nodes["1"].disk.slow = True
    world.campaign("1")
    world.stabilize()
    assert world["1"].role is Role.CANDIDATE
    world.mend("1", "3")  # the world itself raises Broken if the request is sent too early
    assert _votes_asked(world, "1") == []
    world.nodes["1"].disk.slow = False
    world.store("1")
    assert {f.to for f in world.bag if isinstance(f.message, VoteRequest)} == {"2", "3"}


def test_acknowledgement_of_an_earlier_term_is_not_sent_in_a_new_term(log_class: type) -> None:
    """PROTOCOL 5.3: an answer whose term has passed is dropped. The same leader, elected again, must not get it."""
    raft = follower(log_class)
    raft.receive("2", AppendEntries("2", 1, 0, 0, 0, (1,), (b"1 NOOP",), 1), 0.1, 7)
    first = raft.take_update()
    raft.receive("2", AppendEntries("2", 2, 1, 1, 0, (), (), 2), 0.2, 7)
    second = raft.take_update()
    assert second.hard_state == HardState(2, None)
    raft.stored(first.ticket, 0.3)
    assert acks(raft.take_update()) == []  # term 2 is not durable, so no message may have it
    raft.stored(second.ticket, 0.4)
    assert acks(raft.take_update()) == [AppendEntriesAck(2, True, 1, 0, 2)]


def lost_log_world(log_class: type) -> World:
    """Returns a world in which node 1 leads, and its disk hangs. Node 2 acknowledged entry 2 and then lost its disk.

    Node 3 has no links. A read waits for its round. Only 2 answers it, when it comes back 800 ms later.
    """
    world = World(log_class, 3)
    world.elect("1")
    world.isolate("3")
    world.nodes["1"].disk.slow = True
    assert world.propose("1", "a") == 2
    world.stabilize()
    world.crash("2")
    world.put("2", voters=["1", "2", "3"])
    world["1"].barrier("token", world.now)
    world.turn(world.nodes["1"])
    world.pass_time(800, only=["1"])
    world.boot("2")
    world.stabilize()
    assert world["1"].leadership is not None
    assert world["1"].leadership.peers["2"].lost_log
    return world


def test_member_that_lost_its_log_does_not_count_for_commits(log_class: type) -> None:
    """PROTOCOL 5.3: the entries that it once acknowledged are not on its disk any more."""
    world = lost_log_world(log_class)
    world.store("1")
    assert world["1"].durable_index == 2
    assert world["1"].commit_index == 1  # the leader has the only copy


def test_member_that_lost_its_log_does_not_confirm_reads(log_class: type) -> None:
    """Its earlier answers of this term do not count any more either."""
    world = lost_log_world(log_class)
    assert not [line for line in world.trace if "token may be served" in line]


def test_leader_steps_down_if_only_a_member_that_lost_its_log_answers(log_class: type) -> None:
    """A leader without answers of a majority that it can count on steps down after T."""
    world = lost_log_world(log_class)
    world.store("1")  # its own disk is no reason
    world.pass_time(300, only=["1"])
    assert not world["1"].is_leader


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
    raft.stored(update.ticket, 0.2)
    assert raft.durable_index == 6
    assert acks(raft.take_update()) == [AppendEntriesAck(2, True, 6, 0, 1)]


@pytest.mark.parametrize("prev", [3, 5])
def test_different_term_at_the_boundary_stops_the_node(log_class: type, prev: int) -> None:
    """PROTOCOL 5.1: a mismatch at or below the commit index, at the boundary or in an entry, is a violation."""
    raft = follower(log_class, log=log_class(5, 2), hard_state=HardState(4, None))
    count = 5 - prev
    message = AppendEntries("2", 4, prev, 1 if count else 3, 0, (3,) * count, (b"3 APP - x",) * count, 1)
    with pytest.raises(InvariantViolation, match="at index 5"):
        raft.receive("2", message, 0.1, 7)


def test_entries_that_end_at_the_boundary_with_its_term_are_acknowledged(log_class: type) -> None:
    raft = follower(log_class, log=log_class(5, 2), hard_state=HardState(4, None))
    raft.receive("2", AppendEntries("2", 4, 3, 1, 0, (2, 2), (b"2 APP - x",) * 2, 1), 0.1, 7)
    assert acks(raft.take_update()) == [AppendEntriesAck(4, True, 5, 0, 1)]


def test_repeated_transfer_requests_do_not_block_proposals_forever(log_class: type) -> None:
    """PROTOCOL 4: the leader goes on if no new leader appears within one election timeout."""
    world = World(log_class, 3)
    world.elect("1")
    assert world["1"].transfer_to("2", world.now) == "2"
    asked = 0
    while not world["1"].accepts_proposals and asked < 20:  # 100 ms each; no election timeout is longer than 2 s
        world.pass_time(100)
        world.bag = [flight for flight in world.bag if not isinstance(flight.message, TimeoutNow)]
        world.stabilize()
        assert world["1"].is_leader
        if not world["1"].accepts_proposals:
            assert world["1"].transfer_to(None, world.now) == "2"
            asked += 1
    assert 0 < asked < 20


def test_leader_with_a_slow_disk_stays_if_nobody_else_could_be_elected(log_class: type) -> None:
    """PROTOCOL 10: a leader that is alone, or one of two voters, can only wait for its disk."""
    for count in (1, 2):
        world = World(log_class, count)
        world.campaign("1")
        world.stabilize()
        world.nodes["1"].disk.slow = True
        world.propose("1", "a")
        world.pass_time(2500, deliver=True)
        assert world["1"].is_leader, count
        assert world["1"].commit_index == 1
        world.store("1")
        assert world["1"].commit_index == 2


def test_leader_that_is_removed_from_the_voters_fails_waiting_reads(log_class: type) -> None:
    """PROTOCOL 5.6: a leader that is handing over answers READ_INDEX_NO."""
    world = World(log_class)
    lines = [b"1 APP - a", b"1 DEL_VOTER 1"]
    world.put("1", voters="123", members="123", lines=lines)
    world.put("2", voters="123", members="123", lines=lines)
    world.put("3", voters="123", members="123", lines=lines)
    for number in world.nodes:
        world.boot(number)
    world.campaign("1")
    for _ in range(2):
        for number in ("2", "3"):
            world.deliver("1", number)
            world.deliver(number, "1")
    assert world["1"].is_leader
    assert world["1"].commit_index == 0
    world["1"].barrier("token", world.now)
    world.deliver("1", "2")
    world.deliver("1", "3")
    world.deliver("2", "1")
    world.deliver("3", "1")
    assert world["1"].commit_index == 3
    assert [line for line in world.trace if "token" in line] == ["1: read token fails"]


def test_new_leader_counts_the_silence_of_the_old_one_from_its_last_message(log_class: type) -> None:
    """PROTOCOL 4: if it counted from the election, the old leader would be replaced too late."""
    world = World(log_class, 3)
    world.elect("1")
    world.pass_time(200, deliver=True)
    world.crash("1")
    world.pass_time(1050)
    world.elect("2")
    peers = world["2"].leadership.peers  # type: ignore[union-attr]
    assert world.now - peers["1"].silent_since >= 1.0


def test_timeout_now_is_obeyed_a_second_time_in_a_term_after_a_reset(log_class: type) -> None:
    raft = follower(log_class)
    raft.receive("2", AppendEntries("2", 1, 0, 0, 0, (), (), 1), 0.1, 7)
    raft.receive("2", TimeoutNow(1), 0.1, 7)
    assert raft.role is Role.CANDIDATE
    raft.reset(Standing.JOINER, 0.2, "1")
    lines = tuple(b"1 ADD_VOTER %d" % number for number in (1, 2, 3))
    raft.receive("2", AppendEntries("2", 1, 0, 0, 0, (1,) * 3, lines, 1), 0.3, 8)
    raft.join(0.3)
    raft.set_members("123", 0.3)
    raft.receive("2", TimeoutNow(1), 0.4, 8)
    assert raft.role is Role.CANDIDATE
    assert raft.current_term == 2


def test_stale_snapshot_is_answered_with_the_committed_and_durable_index(log_class: type) -> None:
    """PROTOCOL 7: success with min(commit index, durable index), and not with the snapshot's index."""
    log = log_class(0, 0)
    log.extend([1] * 6, [b"1 APP - x"] * 6)
    raft = follower(log_class, log=log)
    raft.receive("2", AppendEntries("2", 1, 5, 1, 5, (), (), 1), 0.1, 7)
    raft.receive("3", AppendEntries("3", 2, 0, 0, 0, (), (), 1), 0.2, 8)
    raft.stored(raft.take_update().ticket, 0.2)
    raft.take_update()
    assert raft.verified_index == 0
    assert raft.accept_leader("3", "3", 2, 0.3, 8)
    assert raft.snapshot_is_stale(3)
    raft.answer_snapshot("3", 3, 0.3, 8)
    assert acks(raft.take_update()) == [AppendEntriesAck(2, True, 5, 0, 1)]


def test_follower_with_a_slow_write_acknowledges_what_is_already_durable(log_class: type) -> None:
    """PROTOCOL 5.2: it does so after T/4, so that the leader sees a slow disk and not a dead link."""
    raft = follower(log_class)
    raft.receive("2", AppendEntries("2", 1, 0, 0, 0, (1,), (b"1 NOOP",), 1), 0.1, 7)
    raft.stored(raft.take_update().ticket, 0.1)
    assert [ack.index for ack in acks(raft.take_update())] == [1]
    raft.receive("2", AppendEntries("2", 1, 1, 1, 0, (1,), (b"1 APP - a",), 1), 0.2, 7)
    first = raft.take_update()
    assert acks(first) == []
    raft.receive("2", AppendEntries("2", 1, 2, 1, 0, (1,), (b"1 APP - b",), 1), 0.4, 7)
    assert acks(raft.take_update()) == []  # not that long yet
    raft.receive("2", AppendEntries("2", 1, 3, 1, 0, (1,), (b"1 APP - c",), 2), 0.5, 7)
    third = raft.take_update()
    assert acks(third) == [AppendEntriesAck(1, True, 1, 0, 2)]
    raft.stored(third.ticket, 0.6)
    assert acks(raft.take_update()) == [AppendEntriesAck(1, True, 4, 0, 2)]


def test_follower_with_a_slow_disk_answers_nothing_before_its_term_is_durable(log_class: type) -> None:
    raft = follower(log_class)
    raft.receive("2", AppendEntries("2", 2, 0, 0, 0, (1,), (b"1 NOOP",), 1), 0.1, 7)
    raft.take_update()
    raft.receive("2", AppendEntries("2", 2, 1, 1, 0, (1,), (b"1 APP - a",), 1), 0.5, 7)
    raft.receive("2", AppendEntries("2", 2, 2, 1, 0, (), (), 1), 0.5, 7)
    assert raft.take_update().send == []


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


def test_pre_candidate_still_acknowledges_entries_of_its_terms_leader(log_class: type) -> None:
    """PROTOCOL 5.3: only an answer whose term has passed or whose link is gone is dropped.

    A leader that waits for the first answer on a link sends nothing more until it comes.
    """
    raft = follower(log_class)
    raft.receive("2", AppendEntries("2", 1, 0, 0, 0, (1,), (b"1 NOOP",), 1), 0.1, 7)
    ticket = raft.take_update().ticket
    for tenth in range(2, 20):
        raft.tick(tenth / 10)
    assert raft.role is Role.PRE_CANDIDATE
    raft.take_update()
    raft.stored(ticket, 2.0)
    assert acks(raft.take_update()) == [AppendEntriesAck(1, True, 1, 0, 1)]


def test_snapshot_installed_after_the_election_timeout_is_acknowledged(log_class: type) -> None:
    """Otherwise the leader would wait forever, because it sends nothing more before this answer."""
    raft = pre_candidate(log_class)
    raft.install(9, 1, "123", 2.0, "2", 7)
    update = raft.take_update()
    raft.stored(update.ticket, 2.0)
    assert acks(raft.take_update()) == [AppendEntriesAck(1, True, 9, 0, 1)]


def test_pre_candidate_reports_a_second_leader_in_its_term(log_class: type) -> None:
    """PROTOCOL 5.1: this is an invariant violation, which is logged as critical and refused."""
    raft = pre_candidate(log_class)
    raft.receive("3", AppendEntries("3", 1, 0, 0, 0, (), (), 1), 2.0, 8)
    update = raft.take_update()
    assert update.critical == ["two leaders in term 1: 2 and 3"]
    assert acks(update) == []
    assert raft.leader_id is None


def test_reelected_leader_does_not_see_an_earlier_leader_as_long_silent(log_class: type) -> None:
    """The leader must not use the time at which it last heard the earlier leader, because it has led itself since then.
    Otherwise a voter that was down for a moment would be reported as failed, and replaced."""
    world = led(log_class)
    world["1"].transfer_to("2", world.now)
    world.turn(world.nodes["1"])
    world.stabilize()
    assert world.leader() == "2"
    world.pass_time(5000, deliver=True)
    world.isolate("2")
    world.cut("1", "3")
    world.pass_time(1100)
    assert world.leader() is None
    world.mend("2", "3")
    world.elect("2")
    leadership = world["2"].leadership
    assert leadership is not None
    assert world.now - leadership.peers["1"].silent_since < 2.0


def test_learner_starts_an_election_if_no_voter_can_win_one(log_class: type) -> None:
    """Node 1 was deposed and has an ADD_VOTER of 4 that no other node has. Node 2 was elected and lost its NOOP in a
    crash, but 4 has it. Node 3 is gone for good. So 4 refuses 1, and 1 refuses 2: only 4 can win (seed 21000057)."""
    world = World(log_class)
    world.put("1", voters="123", members="1234", terms=(1, 1), lines=[b"1 APP - a", b"1 ADD_VOTER 4"])
    world.put("2", voters="123", members="1234", lines=[b"1 APP - a"])
    world.put("4", voters="123", members="1234", lines=[b"1 APP - a", b"2 NOOP"])
    for node_id in "124":
        world.boot(node_id)
    world.pass_time(10_000, deliver=True)
    assert world.leader() in ("1", "2"), "4 is no voter: it hands over"
    assert world["4"].commit_index == world["1"].commit_index > 2
    assert world["4"].leadership is None


def test_learner_may_start_elections_only_while_a_voter_needs_it(log_class: type) -> None:
    raft = follower(log_class, voters="23")
    raft.receive("2", PreVoteRequest("2", 2, 0, 0), 0.1, 7)
    assert not raft.may_campaign, "its log is as good as ours"
    raft.receive("2", AppendEntries("2", 1, 0, 0, 0, (1,), (b"1 NOOP",), 1), 0.2, 7)
    raft.receive("3", PreVoteRequest("3", 2, 0, 0), 0.3, 8)
    assert not raft.may_campaign, "there is a leader"
    for now in (0.6, 1.0, 1.3):
        raft.tick(now)
    raft.receive("3", PreVoteRequest("3", 2, 0, 0), 1.3, 8)
    assert raft.may_campaign
    raft.tick(1.4)
    assert raft.role is Role.FOLLOWER, "after an election timeout"
    for step in range(40):
        raft.tick(1.4 + 0.1 * step)
    assert not raft.may_campaign
