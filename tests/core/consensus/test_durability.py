"""What a node may say before its writes end, what it has after a restart, and disks that stall (PROTOCOL 7, 10, 11).

A test that is named after another project and a number is for a bug that this project has shipped.
"""

from __future__ import annotations

import pytest
from raft_steps import (
    acks,
    append,
    ask,
    follower,
    led,
    lines,
    messages,
)
from raft_world import Same, World

from raftfast.config import Config
from raftfast.core.consensus import Raft, Standing
from raftfast.messages import (
    AppendEntries,
    AppendEntriesAck,
    Role,
    VoteRequest,
)
from raftfast.records import HardState

# ---------------------------------------------------------------------- messages that wait for a write


def test_valkey_3887_candidate_stores_its_own_vote_before_it_asks_for_votes(log_class: type) -> None:
    """Also PySyncObj#84, PySyncObj#202, robustmq#2039. Neither a repeated request nor a new link sends it earlier."""
    world = World(log_class, 3)
    world.campaign("1")
    world.deliver("1", "2")
    world.nodes["1"].disk.slow = True
    world.deliver("2", "1")
    assert world["1"].role is Role.CANDIDATE
    world.pass_time(300, ["1"])
    world.mend("1", "3")
    assert not any(isinstance(flight.message, VoteRequest) for flight in world.bag)
    world.store("1")
    assert [type(m) for m in messages(world, "1", "2")][-1:] == [VoteRequest]


def test_yugabyte_32875_answer_to_a_heartbeat_covers_only_durable_entries(log_class: type) -> None:
    world = led(log_class, 2)
    world.nodes["2"].disk.slow = True
    world.propose("1", "x")
    world.deliver("1", "2")
    answers = ask(world, "1", "2", append((2, 1), 1))  # a heartbeat behind the entry that is being written
    assert [m.index for m in answers if isinstance(m, AppendEntriesAck)] == [1]


def test_rabbitmq_ra_637_truncation_lowers_the_acknowledged_index(log_class: type) -> None:
    world = World(log_class, 3)
    ask(world, "1", "2", append((0, 0), 0, b"1 APP - a", b"1 APP - b", b"1 APP - c"))
    answers = ask(world, "3", "2", append((1, 1), 0, b"2 APP - x", term=2, sender="3"))
    assert answers == [AppendEntriesAck(2, True, 2, 0, 1)]
    assert world["2"].durable_index == 2


def test_etcd_aba_finished_write_of_truncated_entries_makes_nothing_durable(log_class: type) -> None:
    world = World(log_class, 3)
    world.nodes["2"].disk.slow = True
    ask(world, "1", "2", append((0, 0), 0, b"1 APP - a", b"1 APP - b", b"1 APP - c"))
    ask(world, "3", "2", append((0, 0), 0, b"2 APP - x", b"2 APP - y", b"2 APP - z", term=2, sender="3"))
    world.store("2", 1)  # the first write is done, of entries that are gone
    assert (world["2"].durable_index, world["2"].log.last_index) == (0, 3)
    assert messages(world, "2", "3") == []
    world.store("2")
    assert world["2"].durable_index == 3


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
    raft.on_stored(first.ticket, 0.3)
    assert acks(raft.take_update()) == []  # term 2 is not durable, so no message may have it
    raft.on_stored(second.ticket, 0.4)
    assert acks(raft.take_update()) == [AppendEntriesAck(2, True, 1, 0, 2)]


def test_follower_with_a_slow_write_acknowledges_what_is_already_durable(log_class: type) -> None:
    """PROTOCOL 5.2: it does so after T/4, so that the leader sees a slow disk and not a dead link."""
    raft = follower(log_class)
    raft.receive("2", AppendEntries("2", 1, 0, 0, 0, (1,), (b"1 NOOP",), 1), 0.1, 7)
    raft.on_stored(raft.take_update().ticket, 0.1)
    assert [ack.index for ack in acks(raft.take_update())] == [1]
    raft.receive("2", AppendEntries("2", 1, 1, 1, 0, (1,), (b"1 APP - a",), 1), 0.2, 7)
    first = raft.take_update()
    assert acks(first) == []
    raft.receive("2", AppendEntries("2", 1, 2, 1, 0, (1,), (b"1 APP - b",), 1), 0.4, 7)
    assert acks(raft.take_update()) == []  # not that long yet
    raft.receive("2", AppendEntries("2", 1, 3, 1, 0, (1,), (b"1 APP - c",), 2), 0.5, 7)
    third = raft.take_update()
    assert acks(third) == [AppendEntriesAck(1, True, 1, 0, 2)]
    raft.on_stored(third.ticket, 0.6)
    assert acks(raft.take_update()) == [AppendEntriesAck(1, True, 4, 0, 2)]


def test_follower_with_a_slow_disk_answers_nothing_before_its_term_is_durable(log_class: type) -> None:
    raft = follower(log_class)
    raft.receive("2", AppendEntries("2", 2, 0, 0, 0, (1,), (b"1 NOOP",), 1), 0.1, 7)
    raft.take_update()
    raft.receive("2", AppendEntries("2", 2, 1, 1, 0, (1,), (b"1 APP - a",), 1), 0.5, 7)
    raft.receive("2", AppendEntries("2", 2, 2, 1, 0, (), (), 1), 0.5, 7)
    assert raft.take_update().send == []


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
    raft.on_stored(update.ticket, 0.2)
    assert [type(send.message) for send in raft.take_update().send] == [AppendEntries]


# ---------------------------------------------------------------------- restarts and resets


def test_node_restarts_from_its_stored_state(log_class: type) -> None:
    world = World(log_class, 3)
    world.put("1", voters="123", boundary=(17, 3), terms=[3, 4, 4])
    world.boot("1")
    raft = world["1"]
    assert (raft.log.boundary_index, raft.log.boundary_term, raft.log.last_index) == (17, 3, 20)
    assert (raft.commit_index, raft.last_applied, raft.durable_index) == (17, 17, 20)


def test_restarted_founder_leads_in_a_new_term(log_class: type) -> None:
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


def test_node_sends_no_acknowledgement_from_before_its_reset(log_class: type) -> None:
    """PROTOCOL 8: what the node acknowledged in its earlier life is gone."""
    raft = follower(log_class)
    raft.receive("2", AppendEntries("2", 1, 0, 0, 0, (1,), (b"1 NOOP",), 1), 0.1, 7)
    first = raft.take_update()
    raft.reset(Standing.JOINER, 0.2, "1")
    second = raft.take_update()
    for update in (first, second):
        raft.on_stored(update.ticket, 0.3)
        assert raft.take_update().send == []


# ---------------------------------------------------------------------- members that lost their log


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


def test_etcd_21178_member_that_lost_its_disk_is_reported_and_commits_nothing(log_class: type) -> None:
    """In etcd the process panicked: "tocommit out of range"."""
    world = led(log_class)
    world.propose("1", "a", "b")
    world.stabilize()
    world.put("3", voters="123")
    world.boot("3")
    world.pass_time(300, deliver=True)
    assert (world["3"].log.last_index, world["3"].commit_index) == (0, 0)
    assert any("3 lost entries" in text for text in world.trace)
    world.propose("1", "c")
    world.deliver("1", "3")
    assert world["1"].commit_index == 3  # its earlier acknowledgements do not count any more


def test_member_that_lost_acknowledged_entries_gets_no_new_ones(log_class: type) -> None:
    world = led(log_class)
    world.propose("1", "x")
    world.stabilize()
    world.put("3", voters="123")
    world.boot("3")
    world.stabilize()
    assert world["1"].leadership.peers["3"].lost_log  # type: ignore[union-attr]
    assert world["3"].log.last_index == 0
    assert any("3 lost entries" in text for text in world.trace)


# ---------------------------------------------------------------------- stalled disks


@pytest.mark.medium
def test_hashicorp_503_leader_hands_over_if_its_disk_hangs(log_class: type) -> None:
    """Also hashicorp/raft#612: the leader still sent heartbeats, so nobody else was elected."""
    world = led(log_class)
    world.nodes["1"].disk.slow = True
    world.propose("1", "x")
    world.pass_time(14_900, deliver=True)
    assert world["1"].is_leader
    world.pass_time(500, deliver=True)
    assert world["2"].is_leader


@pytest.mark.medium
def test_node_with_a_stalled_disk_starts_no_election_until_the_disk_is_back(log_class: type) -> None:
    world = led(log_class)
    world.nodes["2"].disk.slow = True
    world.propose("1", "x")
    world.pass_time(3500, deliver=True)
    for node in "13":
        world.crash(node)
    world.trace.clear()
    world.pass_time(3000, ["2"])
    assert not any("candidate" in text for text in world.trace)
    world.store("2")
    world.pass_time(3000, ["2"])
    assert any("candidate" in text for text in world.trace)


@pytest.mark.medium
def test_leader_with_a_slow_disk_stays_if_nobody_else_could_be_elected(log_class: type) -> None:
    """PROTOCOL 10: a leader that is alone, or one of two voters, can only wait for its disk."""
    for count in (1, 2):
        world = World(log_class, count)
        world.campaign("1")
        world.stabilize()
        world.nodes["1"].disk.slow = True
        world.propose("1", "a")
        world.pass_time(6000, deliver=True)
        assert world["1"].is_leader, count
        assert world["1"].commit_index == 1
        world.store("1")
        assert world["1"].commit_index == 2
