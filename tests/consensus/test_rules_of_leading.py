"""Rules of what a leader counts, sends and hands over that no story covers."""

from __future__ import annotations

import pytest
from raft_steps import ask, behind, led
from raft_world import Same, World

from raftfast.config import Config
from raftfast.consensus import Raft, RaftUpdate, Standing
from raftfast.consensus.leading import Leadership, Progress, ProgressState
from raftfast.errors import Dropped
from raftfast.messages import AppendEntries, AppendEntriesAck
from raftfast.records import HardState


def leadership_of(world: World, node: str = "1") -> Leadership:
    leadership = world[node].leadership
    assert leadership is not None
    return leadership


# ---------------------------------------------------------------------- learners that have caught up


def learner_led(log_class: type) -> World:
    """Returns a world in which node 1 leads 2, 3 and the learner 4. The learner has caught up and has just answered."""
    world = World(log_class)
    for number in "1234":
        world.put(number, voters="123", members="1234")
    for number in "1234":
        world.boot(number)
    world.elect("1")
    world.pass_time(400, deliver=True)
    for _ in range(20):
        if leadership_of(world).peers["4"].heard_at == world.now:
            break
        world.pass_time(10, deliver=True)
    assert world["1"].is_caught_up("4")
    return world


def test_a_learner_not_heard_for_two_heartbeats_is_not_caught_up(log_class: type) -> None:
    """PROTOCOL 8: a learner that has caught up has answered within two heartbeats."""
    world = learner_led(log_class)
    world.held = {("4", "1")}
    world.pass_time(150, deliver=True)
    assert world["1"].is_caught_up("4")
    world.pass_time(250, deliver=True)
    assert not world["1"].is_caught_up("4")


def test_a_learner_without_a_link_is_not_caught_up(log_class: type) -> None:
    world = learner_led(log_class)
    world.unlink("1", "4")
    assert not world["1"].is_caught_up("4")


def test_a_learner_that_lost_its_log_is_not_caught_up(log_class: type) -> None:
    """PROTOCOL 5.3 and 8: entries that it acknowledged earlier do not count."""
    world = learner_led(log_class)
    world.crash("4")
    world.put("4", voters="123", members="1234")
    world.boot("4")
    world.stabilize()
    assert leadership_of(world).peers["4"].lost_log
    assert not world["1"].is_caught_up("4")


def test_learner_without_the_newest_commits_is_caught_up(log_class: type) -> None:
    """PROTOCOL 8: otherwise it would never be caught up while entries keep coming."""
    world = learner_led(log_class)
    world.held = {("4", "1")}
    world.propose("1", "a")
    world.stabilize()
    world.pass_time(150, deliver=True)  # one more heartbeat
    assert leadership_of(world).peers["4"].match_index < world["1"].commit_index
    assert world["1"].is_caught_up("4")


# ---------------------------------------------------------------------- whose copies count


def test_leader_replicates_to_voters_that_are_not_members_yet(log_class: type) -> None:
    """PROTOCOL 8: the voters in the log count, committed or not. Without their copies nothing could be committed."""
    world = World(log_class)
    for number in "123":
        world.put(number, voters="123", members="12")
    for number in "123":
        world.boot(number)
    world.elect("1")
    assert world["3"].log.last_index == 1


def test_copy_of_a_leader_that_is_not_a_voter_does_not_count(log_class: type) -> None:
    """PROTOCOL 4 and 5.4: both voters must have an entry. One of them and the leader are not enough."""
    world = taken_out(log_class)
    world.held = {("3", "1")}
    world.stabilize()  # 2 has all, and says so
    assert leadership_of(world).peers["2"].match_index == world["1"].durable_index == 3
    assert world["1"].commit_index == 0


def taken_out(log_class: type) -> World:
    """Returns a world in which 2 and 3 have just elected 1. All logs have an uncommitted entry that removes 1."""
    world = World(log_class)
    for number in "123":
        world.put(number, voters="123", members="123", lines=[b"1 APP - a", b"1 DEL_VOTER 1"])
    for number in "123":
        world.boot(number)
    world.campaign("1")
    for _ in range(2):
        for number in "23":
            world.deliver("1", number)
            world.deliver(number, "1")
    assert world["1"].is_leader
    return world


def test_leader_without_usable_answers_steps_down_one_timeout_after_its_election(log_class: type) -> None:
    """PROTOCOL 3: a leader does not count time without answers from before its election."""
    world = World(log_class, 2)
    world.pass_time(900)
    world.elect("1")
    world.crash("2")
    world.put("2", voters="12")
    world.boot("2")
    world.stabilize()
    assert leadership_of(world).peers["2"].lost_log
    world.pass_time(900, deliver=True)
    assert world["1"].is_leader
    world.pass_time(200, deliver=True)
    assert not world["1"].is_leader


# ---------------------------------------------------------------------- rounds


def read_asked(log_class: type, count: int) -> tuple[World, int]:
    """Returns a world in which a read waits at node 1, and the round that confirms it. No answers are delivered."""
    world = led(log_class, count)
    for number in range(2, count + 1):
        world.held.add((str(number), "1"))
    world["1"].barrier("token", world.now)
    world.turn(world.nodes["1"])
    return world, leadership_of(world).reads.round


def is_confirmed(world: World) -> bool:
    return any("read token may be served" in line for line in world.trace)


def test_answer_with_a_round_that_never_began_confirms_no_read(log_class: type) -> None:
    """PROTOCOL 5.6."""
    world, number = read_asked(log_class, 3)
    ask(world, "2", "1", AppendEntriesAck(1, True, 1, 0, number + 1))
    assert not is_confirmed(world)
    ask(world, "2", "1", AppendEntriesAck(1, True, 1, 0, number))
    assert is_confirmed(world)


def test_late_answer_to_an_older_round_does_not_undo_a_newer_one(log_class: type) -> None:
    world, number = read_asked(log_class, 5)
    for sender, answered in (("2", number), ("2", number - 1), ("3", number)):
        assert not is_confirmed(world)
        ask(world, sender, "1", AppendEntriesAck(1, True, 1, 0, answered))
    assert is_confirmed(world)


# ---------------------------------------------------------------------- correcting a member's next index


def refusing(log_class: type) -> tuple[Leadership, Progress]:
    """Returns a leader with the entries 11 to 20, and its progress for "2", which will refuse what follows 20."""
    log = log_class(10, 1)
    log.extend([1] * 10, [b"1 NOOP"] * 10)
    leadership = Leadership("1", 2, log, Config(node_timeout=1.0), 0.0, None)
    leadership.set_peers({"2"}, 0.0, {"2"})
    leadership.begin_round(1, 0.0, 0)
    return leadership, leadership.peers["2"]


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


# ---------------------------------------------------------------------- members that echo no rounds


def sent(leadership: Leadership, *, beat: int = 0) -> list[AppendEntries]:
    """Returns what the leader sends in a turn. If `beat` is given, a heartbeat with this round is due."""
    update = RaftUpdate()
    if beat:
        leadership.begin_round(beat, 0.0, 20)
    leadership.send_appends(update, 20, 20, 0.0)
    return [send.message for send in update.send if isinstance(send.message, AppendEntries)]


def test_success_of_a_valkey_member_with_a_foreign_tail_does_not_count_as_a_copy(log_class: type) -> None:
    """Older Valkey servers answer a success with the end of their own log, and commit up to there (PROTOCOL 5.3)."""
    leadership, progress = refusing(log_class)
    while sent(leadership):
        leadership.on_ack("2", AppendEntriesAck(2, False, 25, 0), 0.0)
    assert progress.state is ProgressState.SNAPSHOT
    (heartbeat,) = sent(leadership, beat=2)
    assert (heartbeat.prev_log_index, heartbeat.leader_commit) == (0, 0)
    leadership.on_ack("2", AppendEntriesAck(2, True, 25, 0), 0.0)
    assert progress.match_index == 0
    assert progress.acked_round == 2


def test_the_answer_to_a_snapshot_confirms_no_later_round(log_class: type) -> None:
    """A raftfast member that has heard no round yet answers a complete snapshot without one (PROTOCOL 5.6)."""
    leadership, progress = refusing(log_class)
    assert sent(leadership)
    progress.next_index = 5
    progress.on_link_up()
    assert not sent(leadership)
    progress.on_snapshot_sent(20, is_whole=False)
    assert sent(leadership, beat=2)
    leadership.on_ack("2", AppendEntriesAck(2, True, 20, 0), 0.0)
    assert progress.match_index == 20
    assert not leadership.peers_that_acked(2)


# ---------------------------------------------------------------------- links


def test_member_on_a_new_link_gets_one_message_at_a_time_until_it_echoes_a_round(log_class: type) -> None:
    """PROTOCOL 5.2: the new link may lead to another kind of server, which does not echo rounds."""
    progress = Progress(5, 0.0)
    progress.on_link_up()
    progress.echoes_rounds, progress.refusals = True, 3
    assert progress.may_heartbeat()
    progress.on_link_down()
    progress.on_link_up()
    assert progress.echoes_rounds is None
    assert progress.refusals == 0
    progress.sent(4, 0, 0, 0)
    assert not progress.may_heartbeat()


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


def test_founder_sends_nothing_before_its_term_is_durable(log_class: type) -> None:
    """PROTOCOL 5.5: it leads before its first write is done, and another node may have joined by then."""
    raft = Raft(
        "1",
        log_class(0, 0),
        Config(node_timeout=1.0),
        Same(0.5),
        standing=Standing.MEMBER,
        hard_state=HardState(0, None),
        now=0.0,
    )
    raft.found([b"NODE_JOIN 1 10.0.0.1:7001@17001 voter", b"NODE_JOIN 2 10.0.0.2:7002@17002 learner"], 0.1)
    raft.set_members("12", 0.1)
    raft.on_link_up("2", 0.1)
    update = raft.take_update()
    assert (update.hard_state, update.send) == (HardState(1, "1"), [])
    raft.stored(update.ticket, 0.2)
    assert [type(send.message) for send in raft.take_update().send] == [AppendEntries]


# ---------------------------------------------------------------------- handing over


def test_removed_leader_refuses_proposals_and_reads_even_if_nobody_can_take_over(log_class: type) -> None:
    """PROTOCOL 4: it appends nothing and serves no read until it steps down, one election timeout later."""
    world = taken_out(log_class)
    raft = world["1"]
    for number in "23":
        world.deliver("1", number)
        raft.on_link_down(number)
    for number in "23":  # their last answers, on links that have ended
        world.deliver(number, "1")
    assert raft.commit_index == 3
    assert (raft.is_leader, leadership_of(world).transfer_target) == (True, None)
    with pytest.raises(Dropped):
        world.propose("1", "x")
    raft.barrier("token", world.now)
    assert raft.take_update().reads_failed == ["token"]
    world.pass_time(1200, ["1"])
    assert not raft.is_leader
