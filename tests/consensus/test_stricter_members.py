"""Each rule of PROTOCOL 7, 8 and 10 marked **(stricter)** that the core keeps has a test here.

The rules of storage (11), and those of joiners and REMOVED (8), have their tests elsewhere.
"""

from __future__ import annotations

import pytest
from raft_steps import append, ask, led, lines
from raft_world import World

from raftfast.consensus import Standing
from raftfast.errors import Rejected
from raftfast.messages import Role

JOIN_4 = "NODE_JOIN 4 10.0.0.4:7004@17004 learner"

# ---------------------------------------------------------------------- PROTOCOL 7


def test_7_node_restarts_from_its_stored_state(log_class: type) -> None:
    world = World(log_class, 3)
    world.put("1", voters="123", boundary=(17, 3), terms=[3, 4, 4])
    world.boot("1")
    raft = world["1"]
    assert (raft.log.boundary_index, raft.log.boundary_term, raft.log.last_index) == (17, 3, 20)
    assert (raft.commit_index, raft.last_applied, raft.durable_index) == (17, 17, 20)


# ---------------------------------------------------------------------- PROTOCOL 8


def test_8_restarted_founder_leads_in_a_new_term(log_class: type) -> None:
    world = World(log_class)
    world.put("1", standing=Standing.MEMBER)
    world.boot("1")
    world["1"].found([b"NODE_JOIN 1 10.0.0.1:7001@17001 voter", b"APP - x"], world.now)
    world.turn(world.nodes["1"])
    disk = world.nodes["1"].disk
    assert (disk.hard_state, disk.lines) == (
        (1, "1"),
        [b"1 NODE_JOIN 1 10.0.0.1:7001@17001 voter", b"1 APP - x"],
    )
    assert world["1"].commit_index == 2
    world.crash("1")
    world.boot("1")
    world.tick("1")
    assert (world["1"].role, disk.hard_state) == (Role.LEADER, (2, "1"))
    assert lines(world, "1")[2:] == [b"2 NOOP"]


def test_8_voters_change_as_soon_as_the_entry_is_appended(log_class: type) -> None:
    world = learner_4(log_class)
    world.enter("1", "ADD_VOTER 4")
    assert world["1"].voters == frozenset("1234")
    world.deliver("1", "2")
    assert (world["2"].voters, world["2"].commit_index) == (frozenset("1234"), 2)
    world.deliver("2", "1")
    assert world["1"].commit_index == 2  # two of three would do, two of four don't


def test_8_voters_change_back_if_the_entry_is_truncated(log_class: type) -> None:
    world = World(log_class, 3)
    world.put("2", voters="123", lines=[b"1 NOOP", b"1 DEL_VOTER 3", b"1 ADD_VOTER 5"])
    world.boot("2")
    assert world["2"].voters == frozenset("125")
    ask(world, "1", "2", append((2, 1), 0, b"2 NOOP", term=2))
    assert world["2"].voters == frozenset("12")
    ask(world, "3", "2", append((1, 1), 0, b"3 NOOP", term=3, sender="3"))
    assert world["2"].voters == frozenset("123")


def test_8_only_four_kinds_of_entries_change_the_voters(log_class: type) -> None:
    entries = [b"1 NODE_JOIN 4 10.0.0.4:7004@17004 learner", b"1 NODE_FORGET 4 0", b"1 NODE_FAIL 2", b"1 APP - voter"]
    world = World(log_class, 3)
    ask(world, "1", "2", append((0, 0), 0, *entries))
    assert world["2"].voters == frozenset("123")
    ask(world, "1", "2", append((4, 1), 0, b"1 NODE_JOIN 5 10.0.0.5:7005@17005 voter"))
    assert world["2"].voters == frozenset("123")  # only the join of a founder, the first entry, adds a voter
    ask(world, "1", "2", append((5, 1), 0, b"1 NODE_FORGET 3 0"))
    assert world["2"].voters == frozenset("12")  # a leader of Valkey may forget a voter without a DEL_VOTER before


def learner_4(log_class: type) -> World:
    """Returns a world in which node 1 leads 2, 3 and the learner 4, which has caught up."""
    world = World(log_class, 3)
    world.put("4", standing=Standing.JOINER, voters="123", members="123")
    world.boot("4")
    world.elect("1")
    world.enter("1", JOIN_4)
    world.pass_time(400, deliver=True)
    assert world["4"].standing is Standing.MEMBER
    return world


def refused(world: World, entry: str) -> None:
    with pytest.raises(Rejected):
        world.enter("1", entry)


def test_8_leader_refuses_a_voter_change_until_the_last_one_is_committed(log_class: type) -> None:
    world = learner_4(log_class)
    world.enter("1", "ADD_VOTER 4")
    refused(world, "DEL_VOTER 3")
    world.stabilize()
    world.enter("1", "DEL_VOTER 3")


def test_8_new_leader_refuses_voter_changes_until_it_has_committed_an_entry(log_class: type) -> None:
    world = World(log_class, 3)
    world.put("1", voters="123", terms=[1, 1])
    world.boot("1")
    world.held |= {("1", "2"), ("1", "3")}
    world.campaign("1")
    for _ in range(3):
        world.deliver("1", "2")
        world.deliver("2", "1")
    assert world["1"].leadership.live(world.now) == {"2"}  # it refused the NOOP, and was heard
    assert world["1"].commit_index == 0
    refused(world, "DEL_VOTER 3")
    world.held.clear()
    world.stabilize()
    world.enter("1", "DEL_VOTER 3")


def test_8_leader_refuses_a_voter_change_that_it_could_not_commit_now(log_class: type) -> None:
    world = led(log_class)
    world.crash("2")
    world.pass_time(1100, deliver=True)
    refused(world, "DEL_VOTER 3")  # of 1 and 2 only 1 is heard
    world.enter("1", "DEL_VOTER 2")


def test_8_leader_removes_neither_itself_nor_the_last_voter(log_class: type) -> None:
    world = led(log_class)
    refused(world, "DEL_VOTER 1")
    world = World(log_class, 1)
    world.tick("1")
    refused(world, "DEL_VOTER 1")


def test_8_learner_that_was_cut_off_is_promoted_only_after_it_caught_up(log_class: type) -> None:
    world = learner_4(log_class)
    world.cut("1", "4")
    world.propose("1", "x")
    world.pass_time(300, deliver=True)
    refused(world, "ADD_VOTER 4")
    world.mend("1", "4")
    world.pass_time(300, deliver=True)
    world.enter("1", "ADD_VOTER 4")


def test_8_learner_that_answers_but_is_behind_is_not_promoted(log_class: type) -> None:
    world = learner_4(log_class)
    world.nodes["4"].disk.slow = True  # heartbeats are answered with what is durable
    world.propose("1", "x")
    world.pass_time(300, deliver=True)
    assert "4" in world["1"].leadership.live(world.now)
    refused(world, "ADD_VOTER 4")
    world.nodes["4"].disk.slow = False
    world.store("4")
    world.pass_time(100, deliver=True)
    world.enter("1", "ADD_VOTER 4")


def test_8_learner_that_lacks_its_own_join_entry_is_not_promoted(log_class: type) -> None:
    """Having all that was committed a heartbeat ago is not enough: it would be a voter that might give up joining."""
    world = World(log_class, 3, max_append_bytes=1)  # one entry a message
    world.put("4", standing=Standing.JOINER, voters="123", members="123")
    world.boot("4")
    world.elect("1")
    world.held |= {("1", "4"), ("4", "1")}
    world.enter("1", JOIN_4)
    world.stabilize()
    assert world["1"].commit_index == 2
    progress = world["1"].leadership.peers["4"]  # type: ignore[union-attr]
    while progress.match_index < 1:
        assert world.deliver("1", "4", 1)
        assert world.deliver("4", "1", 1)
    assert progress.match_index == 1
    refused(world, "ADD_VOTER 4")
    world.held.clear()
    world.pass_time(100, deliver=True)
    world.enter("1", "ADD_VOTER 4")


# ---------------------------------------------------------------------- PROTOCOL 10


def test_10_leader_with_a_stalled_disk_steps_down_if_nothing_is_committed(log_class: type) -> None:
    world = led(log_class)
    world.nodes["1"].disk.slow = True
    for _ in range(3):
        assert world["1"].role is Role.LEADER  # 2 and 3 commit without it
        world.propose("1", "x")
        world.pass_time(900, deliver=True)
    world.propose("1", "x")
    world.stabilize()
    world.nodes["2"].disk.slow = world.nodes["3"].disk.slow = True
    world.propose("1", "y")
    world.pass_time(900, deliver=True)
    assert world["1"].role is Role.LEADER
    world.pass_time(200, deliver=True)
    assert world["1"].role is Role.FOLLOWER  # type: ignore[comparison-overlap]


def stalled_once(log_class: type) -> World:
    """Returns a world in which all disks hung for more than T. Node 1 stepped down, and nothing was committed since."""
    world = led(log_class)
    for node in world.nodes.values():
        node.disk.slow = True
    world.propose("1", "x")
    world.pass_time(1100, deliver=True)
    assert (world["1"].role, world["1"].disk_stalled) == (Role.FOLLOWER, True)
    return world


def test_10_node_with_a_stalled_disk_starts_no_election_until_a_write_ends(log_class: type) -> None:
    world = stalled_once(log_class)
    for node in "23":
        world.crash(node)
    world.trace.clear()
    world.pass_time(3000, ["1"])
    assert not any("candidate" in text for text in world.trace)
    world.store("1")
    world.pass_time(3000, ["1"])
    assert any("candidate" in text for text in world.trace)


def test_10_each_step_down_because_of_the_disk_doubles_the_limit(log_class: type) -> None:
    world = stalled_once(log_class)
    for node in "123":
        world.nodes[node].disk.slow = False
        world.store(node)
    world["2"]._election_deadline = world["3"]._election_deadline = world.now + 60
    world.bag = []
    world.pass_time(1150, ["1", "2", "3"])
    world.campaign("1")
    world.deliver("1", "2")
    world.deliver("2", "1")
    world.deliver("1", "2")
    world.deliver("1", "3")
    for node in world.nodes.values():
        node.disk.slow = True
    world.deliver("2", "1")
    world.stabilize()
    for peer in "23":  # on a new link each answers what it has durable so far
        world.mend("1", peer)
    world.pass_time(1900, deliver=True)
    assert (world["1"].role, world["1"].commit_index) == (Role.LEADER, 1)
    world.pass_time(300, deliver=True)
    assert world["1"].role is Role.FOLLOWER  # type: ignore[comparison-overlap]


def test_10_commit_resets_the_limit_for_a_stalled_disk(log_class: type) -> None:
    world = stalled_once(log_class)
    for node in "123":
        world.nodes[node].disk.slow = False
        world.store(node)
    world["2"]._election_deadline = world["3"]._election_deadline = world.now + 60
    world.bag = []
    world.pass_time(1150, ["1", "2", "3"])
    world.campaign("1")
    world.stabilize()
    assert world["1"].commit_index == world["1"].log.last_index
    world.nodes["1"].disk.slow = True
    world.nodes["2"].disk.slow = world.nodes["3"].disk.slow = True
    world.propose("1", "x")
    world.stabilize()
    world.pass_time(900, deliver=True)
    assert world["1"].role is Role.LEADER
    world.pass_time(300, deliver=True)
    assert world["1"].role is Role.FOLLOWER  # type: ignore[comparison-overlap]
