"""Bugs that the simulator found in members, with a small test for each."""

from __future__ import annotations

import random
from typing import Any

import pytest

from raftfast.cluster.entries import AddVoter, NodeFail, NodeForget, NodeJoin, SetReplicaOf
from raftfast.cluster.sessions import Sessions
from raftfast.cluster.state import ClusterState
from raftfast.config import Config
from raftfast.consensus import Standing
from raftfast.consensus.leading import Leadership
from raftfast.errors import Busy, ClusterReset, NodeClosed
from raftfast.hot import RaftLog, nodesconf
from raftfast.member import Identity, Member, Origin, Phase
from raftfast.messages import AppendEntries, Hi, PreVoteRequest, Vote, VoteRequest
from raftfast.records import Address, HardState, NodeRecord, NodesConf
from raftfast.runtime.world import answer_callers
from raftfast.testing import Registers
from raftfast.testing.invariants import ClusterTruth
from raftfast.testing.oracles import ShardOracle
from raftfast.testing.workload import Change

T = 1.0
SETTINGS = Config(node_timeout=T, max_pending=2)
ME, FOUNDER = f"{1:040x}", f"{2:040x}"
SHARD, CLUSTER = f"{11:040x}", f"{12:040x}"


def address(number: int, shard: str) -> str:
    return f"10.0.0.{number}:7000@17000,,tls-port=0,shard-id={shard}"


def new_id() -> str:
    return f"{7:040x}"


def joiner(*entries: Any) -> Member:
    """Returns a joiner that was restarted with these entries in its log."""
    record = NodeRecord(
        ME, "10.0.0.1", 7000, 17000, aux={"tls-port": "0", "shard-id": SHARD}, flags=("myself", "master")
    )
    lines = tuple((index, 1, b"1 " + entry.encode()) for index, entry in enumerate(entries, 1))
    pairs: dict[str, int | str] = {
        "currentTerm": 1,
        "lastApplied": 0,
        "snapshotTerm": 0,
        "joining": 1,
        "clusterId": CLUSTER,
    }
    conf = nodesconf.parse(nodesconf.dump(NodesConf((record,), pairs, lines)))
    origin = Origin.of_file(conf, Address("10.0.0.1", 7000, 17000, "", {"tls-port": "0"}))
    member = Member(origin, SETTINGS, random.Random(1), new_id, Registers(), now=0.0)
    member.take_orders(0.0)
    return member


FOUNDED = NodeJoin(FOUNDER, address(2, CLUSTER), True)
JOINED = NodeJoin(ME, address(1, SHARD), False)
PROMOTED = AddVoter(ME)


def pass_time(member: Member, until: float) -> None:
    now = member.now
    while now < until:
        now += 0.1
        member.tick(now)
        member.take_orders(now)


def test_joiner_without_its_own_join_entry_gives_up() -> None:
    member = joiner(FOUNDED)
    pass_time(member, 5 * T)
    assert member.phase is Phase.ALONE


def test_joiner_that_gives_up_fails_its_waiting_commands() -> None:
    """They were meant for the cluster that it wanted to join, not for its new cluster of one."""
    member = joiner(FOUNDED)
    pass_time(member, 3 * T)
    waiting = Change()
    member.proposals.intake.submit(b"r0 x", waiting)
    pass_time(member, 5 * T)
    answer_callers(member.answers)
    assert isinstance(waiting.error, ClusterReset)
    assert not waiting.error.may_take_effect


def test_joiner_that_is_a_voter_in_its_own_log_does_not_give_up() -> None:
    """Entries may be committed with its copy. If it dropped them, they could be lost (slow disks, seed 15)."""
    member = joiner(FOUNDED, JOINED, PROMOTED)
    pass_time(member, 50 * T)
    assert member.raft.standing is Standing.JOINER
    assert member.raft.log.last_index == 3


def test_joiner_names_its_cluster_once_it_has_heard_a_leader() -> None:
    """PROTOCOL 8 and 9: members that have forgotten it can then tell it so."""
    member = alone()
    member.lifecycle.become_joiner(None, 0.0)
    assert member.cluster_token == "joining"
    assert joiner(FOUNDED).cluster_token == CLUSTER


@pytest.mark.parametrize(("entries", "granted"), [((), False), ((FOUNDED,), True), ((FOUNDED, JOINED, PROMOTED), True)])
def test_a_joiner_grants_votes_once_it_has_a_log(entries: tuple[Any, ...], granted: bool) -> None:
    """Others may count it as a voter, and be unable to elect a leader without it."""
    member = joiner(*entries)
    last = len(entries)
    member.raft.receive(FOUNDER, VoteRequest(FOUNDER, 2, last, 1), 3 * T, 5)
    update = member.raft.take_update()
    if update.ticket:
        member.raft.stored(update.ticket, 3 * T)
        update = member.raft.take_update()
    answers = [send.message for send in update.send if isinstance(send.message, Vote)]
    assert [answer.granted for answer in answers] == [granted]
    assert member.raft.hard_state == (HardState(2, FOUNDER) if granted else HardState(1, None))


def alone() -> Member:
    identity = Identity(ME, SHARD, Address("10.0.0.1", 7000, 17000, "", {"tls-port": "0"}))
    return Member(Origin.fresh(identity), SETTINGS, random.Random(1), new_id, Registers(), now=0.0)


def test_late_vote_does_not_count_as_an_answer_to_append_entries() -> None:
    """Otherwise a link would stay forever on which AppendEntries is never answered, and so never sent again."""
    member = alone()
    links = member.links
    links.opened(4, FOUNDER, "10.0.0.2", 0.0)
    deliver = lambda info, message: None  # noqa: E731
    links.take(4, Hi(FOUNDER, address(2, CLUSTER), CLUSTER), 0.0, deliver)
    info = links.infos[4]
    links.send(info, PreVoteRequest(ME, 1, 0, 0), 0.1)
    links.send(info, AppendEntries(ME, 1, 0, 0, 0), 0.2)
    links.take(4, Vote(1, True), 0.3, deliver)
    links.tick(0.2 + T / 2)
    assert 4 in links.infos
    links.tick(0.3 + T / 2)
    assert 4 not in links.infos


def test_entries_that_the_node_itself_proposes_are_not_refused_as_busy() -> None:
    """The error would end the node's own heartbeat."""
    member = alone()
    for number in range(2):
        member.propose_entry(NodeFail(f"{number:040x}"), object(), 0.0)
    with pytest.raises(Busy):
        member.propose_entry(NodeFail(FOUNDER), object(), 0.0)
    member.changes.add_wanted(NodeFail(FOUNDER).encode(), 0.0)
    assert member.proposals.intake.count == 3


def test_forgotten_node_reports_that_sent_commands_may_take_effect() -> None:
    member = alone()
    sent, not_sent = Change(), Change()
    member.proposals.intake.submit(b"sent", sent)
    member.take_orders(0.0)
    member.proposals.complete(f"{new_id()}:0".encode(), None, None)
    member.proposals.intake.submit(b"not sent", not_sent)
    member.lifecycle.on_forgotten(0.0)
    for token, _, error in member.answers:
        token.set_exception(error)
    assert isinstance(sent.error, NodeClosed)
    assert sent.error.may_take_effect
    assert isinstance(not_sent.error, NodeClosed)
    assert not not_sent.error.may_take_effect


def test_a_learner_that_lacks_its_own_join_has_not_caught_up() -> None:
    """The entries committed a heartbeat ago may end before its join. A voter without it may give up (seed 230)."""
    log = RaftLog()
    leadership = Leadership(ME, 1, log, SETTINGS, 0.0, None)
    log.extend([1] * 5, [b"1 NOOP"] * 5)
    leadership.set_peers({FOUNDER}, 0.0, {FOUNDER})
    progress = leadership.peers[FOUNDER]
    progress.heard_at = 0.0
    progress.match_index = 4
    assert not leadership.is_caught_up(FOUNDER, 0.1)
    progress.match_index = 5
    assert leadership.is_caught_up(FOUNDER, 0.1)


def test_links_of_nodes_missing_in_a_snapshot_are_closed_in_sorted_order(monkeypatch: pytest.MonkeyPatch) -> None:
    member, ids = alone(), [f"{number * 7919 % 1009:040x}" for number in range(100, 120)]
    for index, node_id in enumerate(ids, 1):
        member.state.apply(index, NodeJoin(node_id, address(index, SHARD), False))
    closed: list[str] = []
    monkeypatch.setattr(member.links, "close_of", lambda node_id, reason: closed.append(node_id))
    member.installed_state(ClusterState(), Sessions())
    assert closed == sorted([*ids, ME])


def test_shard_oracle_accepts_a_new_primary_for_a_replica_within_its_shard() -> None:
    """A shard can have two primaries if a node comes back with its old shard (seed 9000791, seven nodes)."""
    one, other, replica = (f"{number:040x}" for number in (1, 2, 3))
    oracle, state = ShardOracle(), ClusterState()
    joins = [NodeJoin(one, address(1, SHARD), True), NodeJoin(other, address(2, SHARD), False)]
    for index, join in enumerate([*joins, NodeJoin(replica, address(3, CLUSTER), False)], 1):
        assert state.apply(index, join).success
        oracle.learn(index, join, state)
    for index, (source, primary) in enumerate(((CLUSTER, one), (SHARD, other)), 4):
        epoch = state.shard_epoch(SHARD)
        entry = SetReplicaOf(replica, source, state.shard_epoch(source), primary, SHARD, epoch)
        assert state.apply(index, entry).success
        oracle.learn(index, entry, state)
    assert state.nodes[replica].primary_id == other


def test_node_that_joins_again_with_its_old_id_no_longer_counts_as_forgotten() -> None:
    """Otherwise the simulator would wipe it. A new node that was forgotten before it took part keeps its id."""
    truth = ClusterTruth(max_sessions=3)
    join = NodeJoin(ME, address(1, SHARD), False)
    for index, entry in enumerate((FOUNDED, join, NodeForget(ME, 0)), 1):
        truth.learn_committed(index, b"1 " + entry.encode(), 1)
    assert truth.forgotten == {ME}
    truth.learn_committed(4, b"1 " + join.encode(), 1)
    assert truth.forgotten == set()
