"""Random logs: what must be true of the state after any entries (PROTOCOL 5.5, 6.4)."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Protocol, TypeVar

import pytest
from cluster_cases import FREE, SA, SB, SC, A, B, C, join, three
from hypothesis import given, settings
from hypothesis import strategies as st

from metadata_checks import verify_state
from raftfast.core.metadata.entries import (
    AddVoter,
    DelVoter,
    Entry,
    Failover,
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
from raftfast.core.metadata.snapshot_format import node_lines, parse_nodes
from raftfast.core.metadata.state import ClusterState, Verdict, VerdictKind
from raftfast.hot import nodesconf

pytestmark = pytest.mark.medium

T = TypeVar("T")

IDS = (A, B, C, "d" * 40)
SHARDS = (SA, SB, SC, FREE)
RANGES = (((0, 99),), ((100, 199), (300, 301)), ((0, 16383),), ((50, 150),), ((302, 16383),))
ADDRESSES = ("h:1@2,", ":0@0", "h:1@2,n,nodename=x,tls-port=0", "2001:db8::1:7@8,,tcp-port=9", "h:1@2,,zz=\udcff")


class Choose(Protocol):
    """Chooses one of several items, by hypothesis, which can shrink a log, or by a seeded generator, for long logs."""

    def __call__(self, of: Sequence[T]) -> T: ...


def entry_for(state: ClusterState, choose: Choose) -> Entry:
    """Returns an entry that suits the state: its shards and epochs are mostly current, sometimes not."""
    kind, node_id = choose(KINDS), choose(IDS)

    def shard_of(other: str | None) -> str:
        known = None if other is None else state.shard_of(other)
        return known if known is not None and choose((True, True, True, False)) else choose(SHARDS)

    def epoch_of(shard_id: str | None) -> int:
        return (0 if shard_id is None else state.shard_epoch(shard_id)) + choose((0, 0, 0, 0, 1))

    if kind is NodeJoin:
        return join(node_id, voter=choose((False, True)), shard=choose(SHARDS), host=choose(("h", "10.0.0.1")))
    if kind is NodeForget:
        return NodeForget(node_id, epoch_of(state.shard_of(node_id)))
    if kind is SlotChange:
        ranges = choose(RANGES)
        source = state.owner_of(ranges[0][0]) if choose((True, True, False)) else choose((None, *IDS))
        target = choose((None, *IDS))
        epochs = [epoch_of(None if side is None else state.shard_of(side)) for side in (source, target)]
        return SlotChange(source, epochs[0], target, epochs[1], ranges)
    if kind is SetReplicaOf:
        primary = choose((None, *IDS))
        source_shard, target_shard = shard_of(node_id), shard_of(primary)
        return SetReplicaOf(
            node_id, source_shard, epoch_of(source_shard), primary, target_shard, epoch_of(target_shard)
        )
    if kind is Failover:
        old = state.primary_of(node_id) or choose(IDS)
        shard_id = shard_of(old)
        return Failover(node_id, old, shard_id, epoch_of(shard_id))
    if kind is NodeInfo:
        return NodeInfo(node_id, choose(ADDRESSES), choose((False, True)))
    return Noop() if kind is Noop else kind(node_id)  # type: ignore[call-arg]


KINDS: tuple[type[Entry], ...] = (
    *(NodeJoin, NodeJoin, SlotChange, SlotChange, SetReplicaOf, SetReplicaOf, Failover, Failover),
    *(NodeForget, NodeForget, AddVoter, DelVoter, NodeInfo, NodeFail, NodeRecover, Noop),
)


class Members:
    """Two members that apply the same log. Before each entry, the second is loaded again from its node lines."""

    def __init__(self, state: ClusterState) -> None:
        self.first, self.second = state, state.copy()
        self.index = 0

    def apply(self, entry: Entry) -> Verdict:
        self.index += 1
        state, before, voters = self.first, self.first.copy(), self.first.voters()
        verdict = state.check(entry)
        assert state == before, "a check changes nothing"
        if "last voter" in verdict.reason and isinstance(entry, NodeForget):  # no leader of either make appends it
            self.index -= 1
            return verdict
        advice, verdict = verdict, state.apply(self.index, entry)
        assert verdict == advice or (verdict.kind, advice.kind) == (VerdictKind.VALID, VerdictKind.REJECTED), (
            "or more than that"
        )
        assert (state != before) == (verdict.kind is VerdictKind.VALID and entry != Noop()), (
            "only VALID changes the state"
        )
        verify_state(state)
        verify_state(before)
        # The log and the state have the same voters (PROTOCOL 8), for each entry that a leader accepts.
        assert state.voters() == (_voters_after(voters, self.index, entry) if verdict.success else voters)
        assert state.voters() or not voters, "the last voter stays"

        lines = node_lines(self.second)
        self.second = ClusterState.from_records(map(nodesconf.parse_node_line, lines.splitlines()))
        assert self.second.apply(self.index, parse_entry(entry.encode())) == verdict
        assert self.second == state
        assert node_lines(self.second) == node_lines(state)
        if state.voters():
            someone = min(state.nodes)
            assert parse_nodes(node_lines(state), someone, someone) == state
        return verdict


def _voters_after(voters: frozenset[str], index: int, entry: Entry) -> frozenset[str]:
    """Returns the voters after an entry, by the entry and its index alone (PROTOCOL 8)."""
    if isinstance(entry, AddVoter) or (isinstance(entry, NodeJoin) and entry.voter and index == len(voters) + 1):
        return voters | {entry.node_id}
    return voters - {entry.node_id} if isinstance(entry, (DelVoter, NodeForget)) else voters


@settings(max_examples=100, deadline=None)
@given(st.data(), st.sampled_from((ClusterState, three)))
def test_members_agree_after_a_short_random_log(data: st.DataObject, begin: Callable[[], ClusterState]) -> None:
    members = Members(begin())
    for _ in range(data.draw(st.integers(1, 12))):
        members.apply(entry_for(members.first, lambda of: data.draw(st.sampled_from(of))))


def test_members_agree_after_long_logs_with_all_verdicts() -> None:
    seen: Counter[tuple[type[Entry], VerdictKind]] = Counter()
    for seed in range(6):
        print(f"seed {seed}")
        source = random.Random(seed)
        members = Members(ClusterState())
        for _ in range(300):
            entry = entry_for(members.first, source.choice)
            seen[type(entry), members.apply(entry).kind] += 1
    for kind in KINDS:
        assert seen[kind, VerdictKind.VALID] > 3, (kind, seen)
    for kind in (NodeForget, SlotChange, SetReplicaOf, Failover):
        assert all(seen[kind, verdict] for verdict in VerdictKind), (kind, seen)
