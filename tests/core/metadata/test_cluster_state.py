"""The rules of each entry type, one table row or test each, and the state's node lines."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import pytest
from cluster_cases import FREE, SA, SB, SC, SD, SE, A, B, C, D, E, applied, join, three
from hypothesis import given
from hypothesis import strategies as st

from metadata_checks import verify_state
from raftfast.core.consensus.voters import VoterHistory
from raftfast.core.metadata.entries import (
    AddVoter,
    DelVoter,
    Entry,
    Failover,
    Level,
    NodeFail,
    NodeForget,
    NodeInfo,
    NodeJoin,
    NodeRecover,
    Noop,
    SetReplicaOf,
    SlotChange,
    parse_entry,
)
from raftfast.core.metadata.members import bits_of, ranges_of
from raftfast.core.metadata.snapshot_format import node_lines, parse_nodes
from raftfast.core.metadata.state import HOLDS, VALID, ClusterState, VerdictKind
from raftfast.errors import EntryError, InvariantViolation
from raftfast.hot import nodesconf
from raftfast.records import Address, NodeRecord

EMPTY = ClusterState()
# In three(): A's shard is at epoch 1 (C came), the others at 0.

RULES: list[tuple[str, Entry, VerdictKind, str]] = [
    ("noop", Noop(), VerdictKind.VALID, ""),
    ("join: unknown", join(E), VerdictKind.VALID, ""),
    ("join: known, same address", join(D), VerdictKind.HOLDS, ""),
    ("join: known, other address", join(D, host="h"), VerdictKind.VALID, ""),
    ("join: known, other shard", join(D, shard=SE), VerdictKind.HOLDS, ""),
    ("join: as a second voter", join(E, voter=True), VerdictKind.REJECTED, "only founders"),
    ("join: a learner as voter", join(D, voter=True), VerdictKind.HOLDS, ""),
    ("join: a voter as voter", join(B, voter=True), VerdictKind.HOLDS, ""),
    ("join: a voter as learner", join(B), VerdictKind.HOLDS, ""),
    ("join: no shard", NodeJoin(E, "h:1@2,"), VerdictKind.REJECTED, "shard-id"),
    ("join: bad address", NodeJoin(E, "nowhere"), VerdictKind.REJECTED, "bad address"),
    ("forget: learner", NodeForget(D, 0), VerdictKind.VALID, ""),
    ("forget: replica", NodeForget(C, 1), VerdictKind.VALID, ""),
    ("forget: unknown", NodeForget(E, 9), VerdictKind.HOLDS, ""),
    ("forget: with slots", NodeForget(B, 0), VerdictKind.REJECTED, "has slots"),
    ("forget: stale", NodeForget(C, 0), VerdictKind.CONFLICT, "at epoch 1, not 0"),
    ("forget: epoch unset", NodeForget(D, 7), VerdictKind.VALID, ""),
    ("add: learner", AddVoter(D), VerdictKind.VALID, ""),
    ("add: voter", AddVoter(B), VerdictKind.HOLDS, ""),
    ("add: unknown", AddVoter(E), VerdictKind.REJECTED, "not known"),
    ("del: voter", DelVoter(B), VerdictKind.VALID, ""),
    ("del: learner", DelVoter(D), VerdictKind.HOLDS, ""),
    ("del: unknown", DelVoter(E), VerdictKind.HOLDS, ""),
    ("level: higher", Level(2), VerdictKind.VALID, ""),
    ("level: this one", Level(1), VerdictKind.HOLDS, ""),
    ("level: lower", Level(0), VerdictKind.HOLDS, ""),
    ("slots: move", SlotChange(A, 1, B, 0, ((0, 5), (9, 9))), VerdictKind.VALID, ""),
    ("slots: free", SlotChange(A, 1, None, 0, ((0, 9999),)), VerdictKind.VALID, ""),
    ("slots: to a learner", SlotChange(A, 1, D, 0, ((0, 0),)), VerdictKind.VALID, ""),
    ("slots: all there already", SlotChange(None, 0, A, 0, ((0, 9999),)), VerdictKind.HOLDS, ""),
    (
        "slots: some there already",
        SlotChange(None, 0, A, 1, ((0, 10000),)),
        VerdictKind.REJECTED,
        "slot 0 has an owner",
    ),
    (
        "slots: not the source's",
        SlotChange(A, 1, B, 0, ((9999, 10000),)),
        VerdictKind.REJECTED,
        "slot 10000 is not owned",
    ),
    ("slots: to itself", SlotChange(A, 1, A, 1, ((0, 5),)), VerdictKind.HOLDS, ""),
    ("slots: to itself, not its own", SlotChange(B, 0, B, 0, ((0, 5),)), VerdictKind.REJECTED, "slot 0"),
    ("slots: source stale", SlotChange(A, 0, B, 0, ((0, 5),)), VerdictKind.CONFLICT, "at epoch 1"),
    ("slots: target stale", SlotChange(B, 0, A, 2, ((10000, 10001),)), VerdictKind.CONFLICT, "at epoch 1"),
    ("slots: stale before owner", SlotChange(A, 0, B, 0, ((16383, 16383), (0, 1))), VerdictKind.CONFLICT, "at epoch 1"),
    ("slots: epoch beside None", SlotChange(B, 0, None, 77, ((16383, 16383),)), VerdictKind.VALID, ""),
    ("slots: target unknown", SlotChange(A, 1, E, 0, ((0, 5),)), VerdictKind.REJECTED, "not known"),
    ("slots: source unknown", SlotChange(E, 0, A, 1, ((10000, 10000),)), VerdictKind.REJECTED, "not known"),
    ("slots: to a replica", SlotChange(A, 1, C, 1, ((0, 5),)), VerdictKind.REJECTED, "is a replica"),
    ("replica: learner", SetReplicaOf(D, SD, 0, A, SA, 1), VerdictKind.VALID, ""),
    ("replica: elsewhere", SetReplicaOf(C, SA, 1, B, SB, 0), VerdictKind.VALID, ""),
    ("replica: already", SetReplicaOf(C, SC, 0, A, SA, 0), VerdictKind.HOLDS, ""),
    ("replica: source stale", SetReplicaOf(C, SA, 0, B, SB, 0), VerdictKind.CONFLICT, "at epoch 1"),
    ("replica: target stale", SetReplicaOf(D, SD, 0, A, SA, 0), VerdictKind.CONFLICT, "at epoch 1"),
    ("replica: with slots", SetReplicaOf(B, SB, 0, D, SD, 0), VerdictKind.REJECTED, "has slots"),
    ("replica: of a replica", SetReplicaOf(D, SD, 0, C, SA, 1), VerdictKind.VALID, ""),
    ("replica: of itself", SetReplicaOf(D, SD, 0, D, SD, 0), VerdictKind.REJECTED, "itself"),
    ("replica: of an unknown", SetReplicaOf(D, SD, 0, E, SE, 0), VerdictKind.REJECTED, "not known"),
    ("replica: unknown", SetReplicaOf(E, SE, 0, A, SA, 1), VerdictKind.REJECTED, "not known"),
    ("replica: wrong source", SetReplicaOf(D, SC, 0, A, SA, 1), VerdictKind.REJECTED, "not in the shard"),
    ("replica: source of another", SetReplicaOf(D, SB, 0, A, SA, 1), VerdictKind.REJECTED, "not in the shard"),
    ("replica: wrong target", SetReplicaOf(D, SD, 0, A, SB, 0), VerdictKind.REJECTED, "not in the shard"),
    ("promote", SetReplicaOf(C, SA, 1, None, FREE, 0), VerdictKind.VALID, ""),
    ("promote: already", SetReplicaOf(D, SD, 0, None, SD, 0), VerdictKind.HOLDS, ""),
    ("promote: a primary", SetReplicaOf(D, SD, 0, None, FREE, 0), VerdictKind.REJECTED, "a primary already"),
    ("promote: taken shard", SetReplicaOf(C, SA, 1, None, SB, 0), VerdictKind.REJECTED, "has members"),
    ("promote: own shard", SetReplicaOf(C, SA, 1, None, SA, 1), VerdictKind.REJECTED, "has members"),
    ("promote: stale", SetReplicaOf(C, SA, 2, None, FREE, 0), VerdictKind.CONFLICT, "at epoch 1"),
    ("failover", Failover(C, A, SA, 1), VerdictKind.VALID, ""),
    ("failover: stale", Failover(C, A, SA, 2), VerdictKind.CONFLICT, "at epoch 1"),
    ("failover: no epoch", Failover(C, A, SA, 0), VerdictKind.CONFLICT, "at epoch 1"),
    ("failover: not its replica", Failover(C, B, SB, 0), VerdictKind.REJECTED, "not a replica of"),
    ("failover: a primary", Failover(B, A, SA, 1), VerdictKind.REJECTED, "not a replica of"),
    ("failover: other shard", Failover(C, A, SC, 0), VerdictKind.REJECTED, "not in the shard"),
    ("failover: unknown replica", Failover(E, A, SA, 1), VerdictKind.REJECTED, f"{E} is not known"),
    ("failover: unknown primary", Failover(C, E, SA, 1), VerdictKind.REJECTED, f"{E} is not known"),
    ("info: new", NodeInfo(D, "h:1@2,"), VerdictKind.VALID, ""),
    ("info: same", NodeInfo(D, "127.0.0.1:7003@17003"), VerdictKind.HOLDS, ""),
    ("info: only the flag", NodeInfo(D, "127.0.0.1:7003@17003", True), VerdictKind.VALID, ""),
    ("info: unknown", NodeInfo(E, "h:1@2,"), VerdictKind.REJECTED, "not known"),
    ("info: bad address", NodeInfo(D, "h"), VerdictKind.REJECTED, "bad address"),
    ("fail", NodeFail(D), VerdictKind.VALID, ""),
    ("fail: unknown", NodeFail(E), VerdictKind.REJECTED, "not known"),
    ("recover: not failed", NodeRecover(D), VerdictKind.HOLDS, ""),
    ("recover: unknown", NodeRecover(E), VerdictKind.REJECTED, "not known"),
]


ONLY_AS_ADVICE = {
    "join: as a second voter",
    "slots: source unknown",
    "promote: taken shard",
    "promote: own shard",
    "replica: source of another",
    "slots: some there already",
    "slots: not the source's",
    "slots: to itself, not its own",
}
"""Leaders refuse these, and all members apply them, because Valkey's leaders append them."""


@pytest.mark.parametrize(("name", "entry", "kind", "reason"), RULES, ids=[row[0] for row in RULES])
def test_entry_gets_the_expected_verdict(name: str, entry: Entry, kind: VerdictKind, reason: str) -> None:
    state, before = three(), three()
    verdict = state.check(entry)
    assert (verdict.kind, verdict.success) == (kind, kind in (VerdictKind.VALID, VerdictKind.HOLDS))
    assert reason in verdict.reason
    assert bool(verdict.reason) == (not verdict.success)
    assert state == before  # a check changes nothing
    if name in ONLY_AS_ADVICE:
        verdict, kind = VALID, VerdictKind.VALID
    assert state.apply(100, entry) == verdict
    verify_state(state)
    assert (state != before) == (kind is VerdictKind.VALID and entry != Noop())
    # A proposal sent twice enters the log twice: the second time it holds, or it is refused, but changes nothing.
    after = state.copy()
    again = state.apply(101, entry)
    if kind is VerdictKind.VALID and entry != Noop():
        assert again == HOLDS
    assert state == after


def test_only_the_first_entries_of_the_log_can_add_voters_by_join() -> None:
    """PROTOCOL 8: a later NODE_JOIN with `voter` adds a learner, because the voter set does not change either."""
    state = applied(join(A, voter=True), join(B, voter=True))
    assert state.voters() == {A, B}
    assert state.apply(4, join(C, voter=True)).kind is VerdictKind.VALID  # a NOOP stands at 3
    assert state.voters() == {A, B}
    state = applied(join(A, voter=True), join(B))
    assert state.apply(3, join(B, voter=True)).kind is VerdictKind.HOLDS
    assert state.voters() == {A}


def test_founder_is_the_only_voter_until_another_is_added() -> None:
    state = applied(join(A, voter=True), join(B))
    assert state.voters() == {A}
    assert state.size == 1
    assert state.check(DelVoter(A)).kind is VerdictKind.REJECTED
    assert "last voter" in state.check(DelVoter(A)).reason
    applied(AddVoter(B), DelVoter(A), state=state)
    assert state.voters() == {B}


def test_join_of_a_known_node_changes_only_its_address() -> None:
    state = applied(NodeFail(C), state=three())
    before = state.nodes[C]
    applied(join(C, host="10.0.0.9", shard=SE), state=state)
    assert state.nodes[C] == replace(before, address=Address("10.0.0.9", 7002, 17002, "", {"tls-port": "0"}))


def test_forgetting_a_node_twice_succeeds() -> None:
    """Tools send CLUSTER FORGET to each node."""
    state = applied(NodeForget(D, 0), state=three())
    assert state.apply(9, NodeForget(D, 0)) == HOLDS
    assert D not in state.nodes


def test_forgotten_node_is_no_longer_a_voter() -> None:
    """Leaders of Valkey may append this without a DEL_VOTER before."""
    state = applied(AddVoter(D), NodeForget(D, 0), state=three())
    assert D not in state.voters()


def test_epoch_that_was_unset_becomes_that_of_the_entry_plus_one() -> None:
    assert applied(SetReplicaOf(D, SD, 0, B, SB, 6), state=three()).shard_epoch(SB) == 7


def test_last_voter_is_forgotten_if_a_log_says_so() -> None:
    state = applied(join(A, voter=True))
    assert "last voter" in state.check(NodeForget(A, 0)).reason
    assert state.apply(2, NodeForget(A, 0)) == VALID


def test_primary_with_slots_or_replicas_cannot_be_forgotten() -> None:
    state = applied(SetReplicaOf(D, SD, 0, B, SB, 0), SlotChange(B, 1, A, 1, ((10000, 16382),)), state=three())
    applied(DelVoter(B), state=state)
    assert "has slots" in state.check(NodeForget(B, 1)).reason
    applied(SlotChange(B, 1, A, 1, ((16383, 16383),)), state=state)
    assert "has replicas" in state.check(NodeForget(B, 1)).reason
    applied(NodeForget(D, 1), state=state)
    assert state.shard_epoch(SB) == 2
    applied(NodeForget(B, 2), state=state)


def test_shard_epoch_counts_member_changes_and_ends_with_the_shard() -> None:
    state = three()
    assert (state.shard_epoch(SA), state.shard_epoch(SB), state.shard_epoch(SC)) == (1, 0, 0)
    assert SC not in state.shard_ids()  # C left it empty
    applied(SlotChange(A, 1, B, 0, ((0, 5),)), state=state)
    assert state.shard_epoch(SA) == 1  # a slot change only checks the epoch
    applied(SetReplicaOf(C, SA, 1, B, SB, 0), state=state)
    assert (state.shard_epoch(SA), state.shard_epoch(SB)) == (2, 1)
    applied(SetReplicaOf(C, SB, 1, None, FREE, 0), state=state)
    assert (state.shard_epoch(SB), state.shard_epoch(FREE)) == (2, 1)
    applied(NodeForget(C, 1), state=state)
    assert state.shard_epoch(FREE) == 0
    assert state.shard_ids() == sorted([SA, SB, SD])


def test_a_primary_that_becomes_a_replica_takes_its_replicas_along() -> None:
    state = applied(join(A, voter=True), join(B), join(C), SetReplicaOf(B, SB, 0, A, SA, 0))
    applied(SetReplicaOf(A, SA, 1, C, SC, 0), state=state)
    assert state.replicas_of(C) == [A, B]
    assert state.shard_members(SC) == [A, B, C]


def test_replica_change_within_one_shard_raises_its_epoch_once() -> None:
    state = applied(join(A, voter=True), join(B, shard=SA))
    applied(SetReplicaOf(B, SA, 0, A, SA, 0), state=state)
    assert state.shard_epoch(SA) == 1
    assert state.shard_members(SA) == [A, B]


def test_failover_hands_over_slots_and_replicas() -> None:
    state = applied(SetReplicaOf(D, SD, 0, A, SA, 1), NodeFail(A), state=three())
    applied(Failover(D, A, SA, 2), state=state)
    assert state.slots_of(D) == ((0, 9999),)
    assert state.slots_of(A) == ()
    assert state.replicas_of(D) == [A, C]
    assert (state.primary_of(A), state.primary_of(C), state.primary_of(D)) == (D, D, None)
    assert state.is_primary(D)
    assert not state.is_primary(A)
    assert state.shard_epoch(SA) == 3
    assert state.nodes[A].failed
    assert not state.nodes[D].failed
    assert state.voters() == {A, B}  # the data role has nothing to do with the vote


def test_fail_after_failover_marks_the_old_primary() -> None:
    # In valkey#4127, the node that was the primary by then was marked instead.
    state = applied(Failover(C, A, SA, 1), NodeFail(A), state=three())
    assert state.nodes[A].failed
    assert not state.nodes[C].failed
    assert state.covered()


def test_node_recover_clears_the_fail_flag() -> None:
    state = applied(NodeFail(A), state=three())
    assert not state.covered()
    assert state.apply(9, NodeFail(A)) == HOLDS
    applied(NodeRecover(A), state=state)
    assert state == three()


def test_covered_needs_every_slot() -> None:
    state = three()
    assert state.covered()
    assert state.assigned() == 16384
    applied(SlotChange(B, 0, None, 0, ((16383, 16383),)), state=state)
    assert not state.covered()
    assert state.assigned() == 16383
    assert (state.owner_of(16383), state.owner_of(16382), state.owner_of(0)) == (None, B, A)
    assert not EMPTY.covered()


def test_node_info_replaces_the_whole_address_and_keeps_the_shard() -> None:
    first = NodeInfo(D, "h:1@2,n.example,availability-zone=z,nodename=d,client-ipv4=1.2.3.4,tls-port=9", True)
    state = applied(first, state=three())
    assert state.nodes[D].nofailover
    applied(NodeInfo(D, "h:1@2,"), state=state)
    assert state.nodes[D].address == Address("h", 1, 2, "", {"tls-port": "0"})
    assert not state.nodes[D].nofailover
    assert state.shard_of(D) == SD


@pytest.mark.parametrize(
    ("text", "kept"),
    [
        ("h:1@2", Address("h", 1, 2, "", {"tls-port": "0"})),
        ("h:1@2,,tls-port=0", Address("h", 1, 2, "", {"tls-port": "0"})),
        # A TLS cluster's entries have the TLS port as the main one; the file never has.
        ("h:7000@2,,tcp-port=6379", Address("h", 6379, 2, "", {"tls-port": "7000"})),
        ("h:7000@2,,tcp-port=0", Address("h", 0, 2, "", {"tls-port": "7000"})),
        ("h:7000@2,,tcp-port=6379,tls-port=7001", Address("h", 6379, 2, "", {"tls-port": "7001"})),
        ("h:1@2,,nodename=,client-tcp-port=0,client-ipv4=", Address("h", 1, 2, "", {"tls-port": "0"})),
        ("h:1@2,,nodename=0", Address("h", 1, 2, "", {"tls-port": "0", "nodename": "0"})),
        ("h:1@2,,zz=1,aa=", Address("h", 1, 2, "", {"tls-port": "0", "aa": "", "zz": "1"})),
    ],
)
def test_addresses_are_kept_as_the_file_writes_them(text: str, kept: Address) -> None:
    state = applied(NodeInfo(D, text), state=three()) if text != "127.0.0.1:7003@17003" else three()
    address = state.nodes[D].address
    assert address == kept
    assert ClusterState.from_records(map(nodesconf.parse_node_line, lines(state))) == state


def test_the_order_of_aux_fields_makes_no_difference() -> None:
    one = applied(NodeInfo(D, "h:1@2,,zz=1,nodename=n,aa=2,availability-zone=z"), state=three())
    other = applied(NodeInfo(D, "h:1@2,,availability-zone=z,aa=2,nodename=n,tls-port=0,zz=1"), state=three())
    assert one == other
    assert lines(one) == lines(other)


def lines(state: ClusterState, myself: str | None = None) -> list[bytes]:
    return [nodesconf.format_node_line(record) for record in state.records(myself)]


def test_node_lines_show_address_flags_epoch_and_slots() -> None:
    state = applied(NodeFail(C), NodeInfo(D, "h:1@2,d.example", True), state=three())
    assert lines(state, myself=B) == [
        f"{A} 127.0.0.1:7000@17000,,tls-port=0,shard-id={SA} master - 0 0 1 connected 0-9999".encode(),
        f"{B} 127.0.0.1:7001@17001,,tls-port=0,shard-id={SB} myself,master - 0 0 0 connected 10000-16383".encode(),
        f"{C} 127.0.0.1:7002@17002,,tls-port=0,shard-id={SA} slave,fail,learner {A} 0 0 1 connected".encode(),
        f"{D} h:1@2,d.example,tls-port=0,shard-id={SD} master,nofailover,learner - 0 0 0 connected".encode(),
    ]


def test_state_is_the_same_after_writing_and_reading_its_node_lines() -> None:
    state = three()
    for records in (state.records(), state.records(myself=A), reversed(state.records())):
        again = ClusterState.from_records(records)
        verify_state(again)
        assert again == state
        assert lines(again) == lines(state)
    assert ClusterState.from_records([]) == EMPTY


def line(
    node_id: str, shard: str | None, flags: str = "master", primary: str | None = None, **more: object
) -> NodeRecord:
    aux = {} if shard is None else {"shard-id": shard}
    return NodeRecord(id=node_id, flags=tuple(flags.split(",")), primary_id=primary, aux=aux, **more)  # type: ignore[arg-type]


def test_shard_epoch_is_the_greatest_epoch_of_its_primaries() -> None:
    state = ClusterState.from_records(
        [
            line(A, SA, epoch=5),
            line(B, SA, epoch=3),
            line(C, SA, "slave", A, epoch=9),
            line(D, SD),
        ]
    )
    assert (state.shard_epoch(SA), state.shard_epoch(SD)) == (5, 0)


def test_replica_is_moved_to_the_shard_of_its_primary() -> None:
    for order in (1, -1):
        state = ClusterState.from_records([line(A, SA, epoch=3), line(B, SB, "slave", A, epoch=8)][::order])
        verify_state(state)
        assert state.shard_of(B) == SA
        assert state.shard_ids() == [SA]
        assert state.shard_epoch(SA) == 3


def test_flags_in_node_lines_are_read() -> None:
    state = ClusterState.from_records(
        [
            line(A, SA, "myself,master,fail?"),
            line(B, SB, "noflags"),
            line(C, SC, "fail,noaddr,nofailover,learner"),
        ]
    )
    assert state.voters() == {A, B}
    assert [m.failed for _, m in sorted(state.nodes.items())] == [False, False, True]
    assert [m.nofailover for _, m in sorted(state.nodes.items())] == [False, False, True]


@pytest.mark.parametrize(
    ("records", "reason"),
    [
        ([line(A, None)], "lacks its shard-id"),
        ([line(A, SA), line(A, SA)], "two lines"),
        ([line(A, SA, slots=((0, 5),)), line(B, SB, slots=((5, 9),))], "slot 5 "),
        ([line(A, SA, "handshake")], "handshake"),
        ([line(A, SA, "slave")], "role"),
        ([line(A, SA), line(B, SB, "master", A)], "role"),
        ([line(A, SA, "slave", B)], "not a primary"),
        ([line(A, SA), line(B, SA, "slave", A), line(C, SA, "slave", B)], "not a primary"),
        ([line(A, SA, "slave", A)], "not a primary"),
        ([line(A, SA, slots=((5, 16384),))], "slots 5 to 16384"),
        ([NodeRecord(A, aux={"shard-id": SA, "tls-port": "x"}, flags=("master",))], "not a port"),
    ],
)
def test_invalid_node_lines_are_refused(records: list[NodeRecord], reason: str) -> None:
    with pytest.raises(EntryError, match=reason):
        ClusterState.from_records(records)


def test_epoch_at_its_maximum_does_not_change() -> None:
    most = (1 << 64) - 1
    state = ClusterState.from_records([line(A, SA, epoch=most), line(B, SB)])
    applied(SetReplicaOf(B, SB, 0, A, SA, most), state=state)
    assert state.shard_epoch(SA) == most
    assert ClusterState.from_records(map(nodesconf.parse_node_line, lines(state))) == state


def test_changes_to_a_copy_do_not_reach_the_original() -> None:
    state = three()
    twin = state.copy()
    applied(NodeForget(D, 0), AddVoter(C), SlotChange(A, 1, B, 0, ((0, 5),)), state=twin)
    assert state == three()
    assert state.voters() == {A, B}
    assert twin != state
    verify_state(state)
    verify_state(twin)


@pytest.mark.parametrize(
    ("break_it", "number"),
    [
        (lambda s: s._nodes.update({E: s._nodes[A]}), "1"),
        (lambda s: s._nodes.update({B: replace(s._nodes[B], slot_bits=1)}), "2"),
        (lambda s: s._nodes.update({D: replace(s._nodes[D], slot_bits=1 << 16384)}), "2"),
        (lambda s: s._nodes.update({C: replace(s._nodes[C], primary_id=E)}), "3"),
        (lambda s: s._nodes.update({C: replace(s._nodes[C], shard_id=SB)}), "3"),
        (lambda s: s._nodes.update({A: replace(s._nodes[A], primary_id=C)}), "3"),
        (lambda s: s._epochs.update({FREE: 1}), "4"),
        (lambda s: s._epochs.pop(SD), "4"),
        (lambda s: s._nodes.update({D: replace(s._nodes[D], voter=True)}), "5"),
    ],
)
def test_verify_names_the_broken_rule(break_it: object, number: str) -> None:
    state = three()
    break_it(state)  # type: ignore[operator]
    with pytest.raises(InvariantViolation, match=f"^{number}:"):
        verify_state(state)


def test_slot_ranges_are_the_same_after_conversion_to_bits() -> None:
    for ranges in ((), ((0, 0),), ((0, 16383),), ((16383, 16383),), ((0, 0), (2, 2), (4, 9)), ((1, 5), (7, 16383))):
        assert ranges_of(bits_of(ranges)) == ranges
    assert ranges_of(bits_of(((5, 6), (0, 2), (3, 4)))) == ((0, 6),)
    assert VALID.success


def test_queries_work_for_unknown_nodes_and_shards() -> None:
    state = three()
    assert state.shard_of(E) is state.primary_of(E) is None
    assert state.slots_of(E) == ()
    assert not state.is_primary(E)
    assert state.replicas_of(E) == []
    assert state.is_stale_epoch(SA, 0)
    assert not state.is_stale_epoch(SA, 1)
    assert not state.is_stale_epoch(SB, 5)
    assert not state.is_stale_epoch(FREE, 5)
    assert repr(state) == "<ClusterState of 4 members, 2 voters, 16384 slots>"
    assert state != 5


def test_level_is_part_of_the_state() -> None:
    """PROTOCOL 13."""
    state = three()
    assert state.level == state.view().level == 1
    higher = applied(Level(2), Level(3), state=state.copy())
    assert higher.level == higher.copy().level == higher.view().level == 3
    assert higher != state
    assert ClusterState.from_records(higher.records(), 3) == higher


CHANGES: list[Entry] = [
    *(change(node) for change in (AddVoter, DelVoter) for node in (A, B, C, D, FREE)),
    *(NodeForget(node, 0) for node in (A, B, C, D)),
    *(join(node) for node in (A, B, C, D)),
    *(join(node, voter=True) for node in (A, B)),
]


@pytest.mark.medium
@given(wanted=st.lists(st.sampled_from(CHANGES), max_size=30))
def test_state_has_the_same_voters_as_the_log(wanted: list[Entry]) -> None:
    """PROTOCOL 8: a leader appends only what passes the check against the state of the whole log."""
    state, history = ClusterState(), VoterHistory(())
    for index, entry in enumerate([join(A, voter=True), *wanted], 1):
        if state.check(entry).success:
            history.on_appended(index, b"1 " + entry.encode())
            state.apply(index, entry)
        assert history.current == state.voters()


VECTORS = Path(__file__).parents[2] / "vectors" / "nodesconf"


def test_file_of_valkey_gives_a_valid_state_and_log() -> None:
    conf = nodesconf.parse((VECTORS / "05_raft_full.conf").read_bytes())
    told = json.loads((VECTORS / "05_raft_full.json").read_text())
    state = ClusterState.from_records(conf.nodes)
    verify_state(state)
    assert {shard: state.shard_epoch(shard) for shard in state.shard_ids() if state.shard_epoch(shard)} == (
        told["shard_epochs"]
    )
    for index, _, line in conf.entries:
        verdict = state.apply(index, parse_entry(line.split(b" ", 1)[1]))
        assert verdict.kind is VerdictKind.VALID, (line, verdict)
        verify_state(state)
    lines = node_lines(state)
    members = sorted(state.nodes)
    again = parse_nodes(lines, members[0], members[-1])
    assert again == state
    assert node_lines(again) == lines
