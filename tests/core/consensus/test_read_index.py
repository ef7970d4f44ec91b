"""Linearizable reads: the rounds of heartbeats that confirm a leader (PROTOCOL 5.6).

A test that is named after another project and a number is for a bug that this project has shipped.
"""

from __future__ import annotations

from raft_steps import acks, ask, follower, leadership_of, led, refusing, sent
from raft_world import World

from raftfast.messages import (
    AppendEntries,
    AppendEntriesAck,
)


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
    assert not leadership.is_answered(2, {"2"})


def test_follower_answers_with_the_highest_round_that_it_received(log_class: type) -> None:
    """PROTOCOL 2: also if an older AppendEntries comes late."""
    raft = follower(log_class)
    for number in (5, 3):
        raft.receive("2", AppendEntries("2", 1, 0, 0, 0, (), (), number), 0.1, 7)
    assert acks(raft.take_update()) == [AppendEntriesAck(1, True, 0, 0, 5)]


def test_etcd_20418_answers_to_rounds_before_a_read_do_not_confirm_it(log_class: type) -> None:
    world = led(log_class)
    world.held |= {("2", "1"), ("3", "1")}
    world.pass_time(300, deliver=True)  # answers to older rounds are under way
    world["1"].barrier("r", world.now)
    world.turn(world.nodes["1"])
    world.bag = [flight for flight in world.bag if flight.to == "1"]
    world.held.clear()
    world.stabilize()
    assert not any("read r" in text for text in world.trace)
    world.pass_time(150, deliver=True)
    assert any("read r may be served at 1" in text for text in world.trace)


def test_openraft_1747_leader_serves_no_read_during_a_transfer(log_class: type) -> None:
    world = led(log_class)
    world.held |= {("2", "1"), ("3", "1")}
    world["1"].barrier("before", world.now)
    world.turn(world.nodes["1"])
    world["1"].transfer_to("2", world.now)
    world["1"].barrier("meanwhile", world.now)
    world.turn(world.nodes["1"])
    world.held.clear()
    world.stabilize()
    assert not any("may be served" in text for text in world.trace)
    assert sum("fails" in text for text in world.trace) == 2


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
