"""Rules of terms, votes and elections that no story covers."""

from __future__ import annotations

import pytest
from raft_steps import acks, follower, pre_candidate
from raft_world import World

from raftfast.consensus import Raft, Standing
from raftfast.messages import (
    AppendEntries,
    AppendEntriesAck,
    Message,
    PreVote,
    PreVoteRequest,
    Role,
    Vote,
    VoteRequest,
)
from raftfast.records import HardState

# ---------------------------------------------------------------------- who starts elections


def test_voter_removed_by_a_committed_entry_starts_no_election(log_class: type) -> None:
    """PROTOCOL 4: it may start elections until the entry that removes it is committed, not until it is applied."""
    log = log_class(0, 0)
    log.extend([1, 1], [b"1 NOOP", b"1 DEL_VOTER 1"])
    raft = follower(log_class, log=log)
    assert raft.may_campaign
    raft.receive("2", AppendEntries("2", 1, 2, 1, 2, (), (), 1), 0.1, 7)
    assert (raft.commit_index, raft.last_applied) == (2, 0)
    assert not raft.may_campaign


def test_pre_candidate_removed_by_a_snapshot_does_not_become_a_candidate(log_class: type) -> None:
    """The snapshot was installed after the election timeout, and the pre-votes came after that."""
    raft = pre_candidate(log_class)
    raft.install(9, 1, "23", 2.0, "2", 7)
    for voter in "23":
        raft.receive(voter, PreVote(2, True), 2.0, 7)
    assert raft.role is Role.PRE_CANDIDATE
    assert raft.hard_state == HardState(1, None)


# ---------------------------------------------------------------------- asking for votes


def test_candidate_has_a_whole_election_timeout_of_its_own(log_class: type) -> None:
    """PROTOCOL 3: each wait has a new timeout, so an election has its whole time even if the pre-votes came late."""
    raft = pre_candidate(log_class)  # since 1.6 s, until 3.1 s
    for now in (2.3, 2.7):
        raft.tick(now)
    raft.receive("2", PreVote(2, True), 3.0, 7)
    assert raft.role is Role.CANDIDATE
    raft.stored(raft.take_update().ticket, 3.0)
    raft.tick(3.4)
    assert raft.role is Role.CANDIDATE


def candidate_of_five(log_class: type) -> Raft:
    """Returns a candidate of five voters, since 1.65 s. Its own vote is durable, and it has the vote of 2."""
    raft = follower(log_class, voters="12345", members="12345")
    for now in (0.4, 0.8, 1.2, 1.6):
        raft.tick(now)
    for voter in "23":
        raft.receive(voter, PreVote(2, True), 1.65, 7)
    assert raft.role is Role.CANDIDATE
    raft.stored(raft.take_update().ticket, 1.65)
    raft.receive("2", Vote(2, True), 1.65, 7)
    raft.take_update()
    return raft


def test_candidate_repeats_its_requests_after_one_heartbeat_interval(log_class: type) -> None:
    """PROTOCOL 4: the interval begins with the election, not with the pre-vote before it."""
    raft = candidate_of_five(log_class)
    raft.tick(1.72)
    assert raft.take_update().send == []
    raft.tick(1.76)
    assert raft.take_update().send != []


def test_candidate_does_not_repeat_its_request_to_a_voter_that_granted_it(log_class: type) -> None:
    raft = candidate_of_five(log_class)
    raft.tick(1.8)
    assert [send.to for send in raft.take_update().send] == ["3", "4", "5"]


# ---------------------------------------------------------------------- granting votes


@pytest.mark.parametrize("kind", [PreVoteRequest, VoteRequest])
def test_vote_request_in_the_name_of_another_node_closes_the_link(log_class: type, kind: type) -> None:
    """PROTOCOL 4: the candidate must be the node that the link belongs to. Otherwise no term changes."""
    raft = follower(log_class)
    raft.receive("2", kind("3", 5, 9, 9), 0.1, 7)
    update = raft.take_update()
    assert [link for link, _ in update.close] == [7]
    assert update.send == []
    assert raft.hard_state == HardState(1, None)


@pytest.mark.parametrize(("voters", "members"), [("12", "1"), ("1", "12")])
def test_node_with_one_other_member_or_voter_grants_its_vote(log_class: type, voters: str, members: str) -> None:
    """PROTOCOL 8: only a cluster of one ignores requests. A log may have voters that the state does not have yet."""
    raft = follower(log_class, voters=voters, members=members)
    raft.receive("2", VoteRequest("2", 5, 9, 9), 0.1, 7)
    update = raft.take_update()
    assert update.close == []
    raft.stored(update.ticket, 0.1)
    assert [send.message for send in raft.take_update().send] == [Vote(5, True)]


def test_follower_that_grants_its_vote_forgets_its_leader(log_class: type) -> None:
    """This also holds in the leader's own term, if the follower has not voted in it."""
    raft = follower(log_class)
    raft.receive("2", AppendEntries("2", 1, 0, 0, 0, (), (), 1), 0.1, 7)
    for now in (0.5, 0.9, 1.2):
        raft.tick(now)
    assert raft.leader_id == "2"
    raft.receive("3", VoteRequest("3", 1, 0, 0), 1.2, 8)
    assert raft.voted_for == "3"
    assert raft.leader_id is None


# ---------------------------------------------------------------------- nodes that are not members


def no_member(log_class: type, standing: Standing) -> Raft:
    raft = follower(log_class)
    raft.reset(Standing.JOINER if standing is Standing.REMOVED else standing, 0.1, "1")
    if standing is Standing.REMOVED:
        raft.remove(0.1)
    raft.stored(raft.take_update().ticket, 0.1)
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


# ---------------------------------------------------------------------- leading


def test_leader_refuses_and_reports_another_leader_of_its_term(log_class: type) -> None:
    """PROTOCOL 5.1: this is an invariant violation, also if one of the two leaders is this node."""
    world = World(log_class, 3)
    world.elect("1")
    raft = world["1"]
    raft.receive("2", AppendEntries("2", 1, 0, 0, 0, (), (), 1), world.now, 99)
    update = raft.take_update()
    assert update.critical == ["two leaders in term 1: 1 and 2"]
    assert acks(update) == []
    assert (raft.is_leader, raft.role, raft.leader_id) == (True, Role.LEADER, "1")
