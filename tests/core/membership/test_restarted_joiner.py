"""A joiner that restarts with a part of its cluster's log: when it gives up, and when it votes (PROTOCOL 8)."""

from __future__ import annotations

import random
from typing import Any

import pytest

from lone_member import CLUSTER, FOUNDER, ME, SETTINGS, SHARD, T, address, alone, new_id
from raftfast.core.consensus import Standing
from raftfast.core.member import Member, Origin, Phase
from raftfast.core.metadata.entries import AddVoter, NodeJoin
from raftfast.errors import ClusterReset
from raftfast.hot import nodesconf
from raftfast.messages import Vote, VoteRequest
from raftfast.records import Address, HardState, NodeRecord, NodesConf
from raftfast.runtime.world import answer_callers
from raftfast.testing import Registers
from raftfast.testing.checks.workload import ChangeRequest

FOUNDED = NodeJoin(FOUNDER, address(2, CLUSTER), True)
JOINED = NodeJoin(ME, address(1, SHARD), False)
PROMOTED = AddVoter(ME)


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
    waiting = ChangeRequest()
    member.proposals.intake.submit(b"r0 x", waiting)
    pass_time(member, 5 * T)
    answer_callers(member.answers)
    assert isinstance(waiting.error, ClusterReset)
    assert not waiting.error.may_take_effect


def test_joiner_that_is_a_voter_in_its_own_log_does_not_give_up() -> None:
    """Entries may be committed with its copy. If it dropped them, they could be lost."""
    member = joiner(FOUNDED, JOINED, PROMOTED)
    pass_time(member, 50 * T)
    assert member.raft.standing is Standing.JOINER
    assert member.raft.log.last_index == 3


def test_joiner_names_its_cluster_once_it_has_heard_a_leader() -> None:
    """PROTOCOL 8 and 9: members that have forgotten it can then tell it so."""
    member = alone()
    member.lifecycle.become_joiner(None, 0.0)
    assert member.cluster_in_hello == "joining"
    assert joiner(FOUNDED).cluster_in_hello == CLUSTER


@pytest.mark.parametrize(("entries", "granted"), [((), False), ((FOUNDED,), True), ((FOUNDED, JOINED, PROMOTED), True)])
def test_a_joiner_grants_votes_once_it_has_a_log(entries: tuple[Any, ...], granted: bool) -> None:
    """Others may count it as a voter, and be unable to elect a leader without it."""
    member = joiner(*entries)
    last = len(entries)
    member.raft.receive(FOUNDER, VoteRequest(FOUNDER, 2, last, 1), 3 * T, 5)
    update = member.raft.take_update()
    if update.ticket:
        member.raft.on_stored(update.ticket, 3 * T)
        update = member.raft.take_update()
    answers = [send.message for send in update.send if isinstance(send.message, Vote)]
    assert [answer.granted for answer in answers] == [granted]
    assert member.raft.hard_state == (HardState(2, FOUNDER) if granted else HardState(1, None))
