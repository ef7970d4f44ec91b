"""How the voters change, and when a learner may become one (PROTOCOL 8).

A test that is named after another project and a number is for a bug that this project has shipped.
"""

from __future__ import annotations

import pytest
from raft_steps import acks, append, ask, follower, leadership_of, led, taken_out
from raft_world import World

from raftfast.config import Config
from raftfast.core.consensus import Raft, Standing
from raftfast.core.consensus.leading import Leadership
from raftfast.errors import Rejected
from raftfast.hot import RaftLog
from raftfast.messages import (
    AppendEntries,
    AppendEntriesAck,
    Message,
    PreVote,
    Role,
    Vote,
    VoteRequest,
)
from raftfast.records import HardState

JOIN_4 = "NODE_JOIN 4 10.0.0.4:7004@17004 learner"


# ---------------------------------------------------------------------- when a change takes effect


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


def test_voters_change_as_soon_as_the_entry_is_appended(log_class: type) -> None:
    world = learner_4(log_class)
    world.enter("1", "ADD_VOTER 4")
    assert world["1"].voters == frozenset("1234")
    world.deliver("1", "2")
    assert (world["2"].voters, world["2"].commit_index) == (frozenset("1234"), 2)
    world.deliver("2", "1")
    assert world["1"].commit_index == 2  # two of three would do, two of four don't


def test_voters_change_back_if_the_entry_is_truncated(log_class: type) -> None:
    world = World(log_class, 3)
    world.put("2", voters="123", lines=[b"1 NOOP", b"1 DEL_VOTER 3", b"1 ADD_VOTER 5"])
    world.boot("2")
    assert world["2"].voters == frozenset("125")
    ask(world, "1", "2", append((2, 1), 0, b"2 NOOP", term=2))
    assert world["2"].voters == frozenset("12")
    ask(world, "3", "2", append((1, 1), 0, b"3 NOOP", term=3, sender="3"))
    assert world["2"].voters == frozenset("123")


def test_only_four_kinds_of_entries_change_the_voters(log_class: type) -> None:
    entries = [b"1 NODE_JOIN 4 10.0.0.4:7004@17004 learner", b"1 NODE_FORGET 4 0", b"1 NODE_FAIL 2", b"1 APP - voter"]
    world = World(log_class, 3)
    ask(world, "1", "2", append((0, 0), 0, *entries))
    assert world["2"].voters == frozenset("123")
    ask(world, "1", "2", append((4, 1), 0, b"1 NODE_JOIN 5 10.0.0.5:7005@17005 voter"))
    assert world["2"].voters == frozenset("123")  # only the join of a founder, the first entry, adds a voter
    ask(world, "1", "2", append((5, 1), 0, b"1 NODE_FORGET 3 0"))
    assert world["2"].voters == frozenset("12")  # a leader of Valkey may forget a voter without a DEL_VOTER before


# ---------------------------------------------------------------------- changes that a leader refuses


def refused(world: World, entry: str) -> None:
    with pytest.raises(Rejected):
        world.enter("1", entry)


def test_leader_refuses_a_voter_change_until_the_last_one_is_committed(log_class: type) -> None:
    world = learner_4(log_class)
    world.enter("1", "ADD_VOTER 4")
    refused(world, "DEL_VOTER 3")
    world.stabilize()
    world.enter("1", "DEL_VOTER 3")


def test_new_leader_refuses_voter_changes_until_it_has_committed_an_entry(log_class: type) -> None:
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


def test_leader_refuses_a_voter_change_that_it_could_not_commit_now(log_class: type) -> None:
    world = led(log_class)
    world.crash("2")
    world.pass_time(1100, deliver=True)
    refused(world, "DEL_VOTER 3")  # of 1 and 2 only 1 is heard
    world.enter("1", "DEL_VOTER 2")


def test_leader_removes_neither_itself_nor_the_last_voter(log_class: type) -> None:
    world = led(log_class)
    refused(world, "DEL_VOTER 1")
    world = World(log_class, 1)
    world.tick("1")
    refused(world, "DEL_VOTER 1")


def test_valkey_3926_leader_refuses_a_second_uncommitted_voter_change(log_class: type) -> None:
    world = led(log_class, 5)
    world.enter("1", "DEL_VOTER 5")
    with pytest.raises(Rejected):
        world.enter("1", "DEL_VOTER 4")
    with pytest.raises(Rejected):
        world["1"].propose([b"APP - x", b"DEL_VOTER 4"], world.now)
    assert world["1"].log.last_index == 2


def test_new_leader_respects_an_uncommitted_voter_change_in_its_log(log_class: type) -> None:
    """It uses the changed set of voters, and refuses the next change until this one is committed."""
    world = World(log_class, 5)
    for node in "123":
        world.put(node, voters="12345", lines=[b"1 NOOP", b"1 DEL_VOTER 5"])
        world.boot(node)
    world.held |= {("1", "2"), ("1", "3"), ("1", "4")}
    world.campaign("1")
    for _ in range(2):
        for voter in "23":
            world.deliver("1", voter)
            world.deliver(voter, "1")
    assert (world["1"].role, world["1"].voters) == (Role.LEADER, frozenset("1234"))
    with pytest.raises(Rejected):
        world.enter("1", "DEL_VOTER 4")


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


def test_learner_that_was_cut_off_is_promoted_only_after_it_caught_up(log_class: type) -> None:
    world = learner_4(log_class)
    world.cut("1", "4")
    world.propose("1", "x")
    world.pass_time(300, deliver=True)
    refused(world, "ADD_VOTER 4")
    world.mend("1", "4")
    world.pass_time(300, deliver=True)
    world.enter("1", "ADD_VOTER 4")


def test_learner_that_answers_but_is_behind_is_not_promoted(log_class: type) -> None:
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


def test_learner_that_lacks_its_own_join_entry_is_not_promoted(log_class: type) -> None:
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


def test_a_learner_that_lacks_its_own_join_has_not_caught_up() -> None:
    """The entries committed a heartbeat ago may end before its join. A voter without it may give up."""
    log = RaftLog()
    leadership = Leadership("1", 1, log, Config(node_timeout=1.0), 0.0, None)
    log.extend([1] * 5, [b"1 NOOP"] * 5)
    leadership.set_peers({"2"}, 0.0, {"2"})
    progress = leadership.peers["2"]
    progress.heard_at = 0.0
    progress.match_index = 4
    assert not leadership.is_caught_up("2", 0.1)
    progress.match_index = 5
    assert leadership.is_caught_up("2", 0.1)


# ---------------------------------------------------------------------- nodes that are no voters


def no_member(log_class: type, standing: Standing) -> Raft:
    raft = follower(log_class)
    raft.reset(Standing.JOINER if standing is Standing.REMOVED else standing, 0.1, "1")
    if standing is Standing.REMOVED:
        raft.remove(0.1)
    raft.on_stored(raft.take_update().ticket, 0.1)
    return raft


@pytest.mark.parametrize("standing", [Standing.JOINER, Standing.REMOVED])
def test_node_that_is_not_a_member_grants_no_vote_even_for_a_transfer(log_class: type, standing: Standing) -> None:
    """PROTOCOL 4: the word `transfer` overrides leases, and nothing else."""
    raft = no_member(log_class, standing)
    raft.receive("2", VoteRequest("2", 5, 9, 9, True), 0.2, 7)
    assert [send.message for send in raft.take_update().send] == [Vote(0, False)]
    assert raft.hard_state == HardState(0, None)


@pytest.mark.parametrize(("standing", "learned"), [(Standing.MEMBER, 0), (Standing.JOINER, 5), (Standing.REMOVED, 0)])
@pytest.mark.parametrize("message", [Vote(5, False), PreVote(5, False), AppendEntriesAck(5, False, 0), None])
def test_joiner_adopts_the_term_of_an_answer_but_single_and_removed_nodes_do_not(
    log_class: type, standing: Standing, learned: int, message: Message | None
) -> None:
    """PROTOCOL 4. A `message` of None stands for one that the core does not handle."""
    raft = no_member(log_class, standing)
    if message is not None:
        raft.receive("2", message, 0.2, 7)
    else:
        raft.observe_term(5, 0.2, 7)
    assert raft.hard_state == HardState(learned, None)


def test_removed_node_follows_no_leader(log_class: type) -> None:
    """PROTOCOL 8: it waits for CLUSTER RESET. Entries that it acknowledged would count as copies."""
    raft = no_member(log_class, Standing.REMOVED)
    raft.receive("2", AppendEntries("2", 5, 0, 0, 0, (5,), (b"5 NOOP",), 1), 0.2, 7)
    update = raft.take_update()
    assert (update.ticket, acks(update)) == (0, [])
    assert (raft.hard_state, raft.leader_id) == (HardState(0, None), None)


@pytest.mark.medium
def test_hashicorp_476_removed_node_does_not_depose_the_leader(log_class: type) -> None:
    world = led(log_class, 4)
    world.isolate("4")
    world.enter("1", "DEL_VOTER 4")
    world.stabilize()
    world.enter("1", "NODE_FORGET 4 0")  # so that nobody tells it
    world.pass_time(3000, deliver=True)
    assert world["4"].role is not Role.LEADER
    world.heal()
    world.pass_time(3000, deliver=True)
    assert (world.leader(), world["1"].current_term) == ("1", 1)


@pytest.mark.medium
def test_hashicorp_476_node_that_applied_its_removal_starts_no_election(log_class: type) -> None:
    world = led(log_class, 4)
    world.enter("1", "DEL_VOTER 4")
    world.stabilize()
    world.enter("1", "NODE_FORGET 4 0")
    world.pass_time(200, deliver=True)
    world.isolate("4")
    for _ in range(50):
        world.pass_time(100, ["4"])
        assert world["4"].role is Role.FOLLOWER


def test_single_node_ignores_a_foreign_leader_and_closes_its_link(log_class: type) -> None:
    world = World(log_class, 1)
    world.tick("1")
    world.propose("1", "x")
    world.put("2", voters="2")
    world.boot("2")
    assert ask(world, "2", "1", append((0, 0), 9, b"9 APP - y", term=9, sender="2")) == []
    assert (world["1"].current_term, world["1"].log.last_index) == (1, 2)
    assert ("2", "1") not in world.links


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
