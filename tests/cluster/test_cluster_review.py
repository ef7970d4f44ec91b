"""Regression tests: malformed entries, the voters that the state shows, and files of Valkey."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from cluster_cases import FREE, SA, SB, A, B, C, D, join, three
from hypothesis import given
from hypothesis import strategies as st

from raftfast.cluster.entries import (
    AddVoter,
    DelVoter,
    Entry,
    NodeForget,
    NodeJoin,
    parse_entry,
)
from raftfast.cluster.snapshot import node_lines, parse_nodes
from raftfast.cluster.state import ClusterState, VerdictKind
from raftfast.consensus.voters import VoterHistory, voter_change
from raftfast.errors import EntryError
from raftfast.hot import batch, nodesconf, wire
from raftfast.messages import ENTRY_TYPES, AppendEntries

VECTORS = Path(__file__).parent.parent / "vectors" / "nodesconf"
ADDRESS = f"h:1@2,,shard-id={SA}"


# ---------------------------------------------------------------------- malformed entries that the codec accepts

PIECES = st.sampled_from(
    [A, B, FREE, SA, "-", "0", "1", "5-6", "16384", "voter", "learner", "noflags", ADDRESS, "h:1@2,", "h:1", "\\", "é"]
)


@given(kind=st.sampled_from(sorted(ENTRY_TYPES)), pieces=st.lists(PIECES, max_size=7))
def test_malformed_entry_does_not_change_the_state(kind: bytes, pieces: list[str]) -> None:
    """PROTOCOL 6.4: bytes that the codec accepts are an entry or raise EntryError. A refusal changes no state."""
    line = b" ".join([b"5", kind, *(piece.encode() for piece in pieces)])
    (taken,) = wire.decode(wire.encode(AppendEntries(A, 5, 0, 0, 0, (5,), (line,)))[8:]).lines  # type: ignore[attr-defined]
    state = three()
    before = node_lines(state)
    raw = taken.split(b" ", 1)[1]
    try:
        if batch.unpack(taken) is not None:
            return
        entry = parse_entry(raw)
    except EntryError:
        return
    assert entry.encode() == raw
    verdict = state.apply(1, entry)
    state.verify()
    assert verdict.kind is VerdictKind.VALID or node_lines(state) == before


# ---------------------------------------------------------------------- the voters that are shown


@pytest.mark.parametrize(
    "entry",
    [
        b"ADD_VOTER",
        b"ADD_VOTER %b x" % D.encode(),
        b"ADD_VOTER %b %b" % (D.encode(), D.encode()),
        b"ADD_VOTER %b x y" % D.encode(),
        b"DEL_VOTER %b x" % A.encode(),
        b"NODE_JOIN %b voter" % FREE.encode(),
        b"NODE_JOIN %b voter voter voter" % FREE.encode(),
    ],
)
def test_malformed_entry_does_not_change_the_voters(entry: bytes) -> None:
    """PROTOCOL 8: the state follows the voter set exactly, so an entry that apply refuses must not change the set."""
    assert voter_change(b"1 " + entry, True) is None
    with pytest.raises(EntryError):
        parse_entry(entry)


CHANGES: list[Entry] = [
    *(change(node) for change in (AddVoter, DelVoter) for node in (A, B, C, D, FREE)),
    *(NodeForget(node, 0) for node in (A, B, C, D)),
    *(join(node) for node in (A, B, C, D)),
    *(join(node, voter=True) for node in (A, B)),
]


@given(wanted=st.lists(st.sampled_from(CHANGES), max_size=30))
def test_state_has_the_same_voters_as_the_log(wanted: list[Entry]) -> None:
    """PROTOCOL 8: a leader appends only what passes the check against the state of the whole log."""
    state, history = ClusterState(), VoterHistory(())
    for index, entry in enumerate([join(A, voter=True), *wanted], 1):
        if state.check(entry).success:
            history.on_appended(index, b"1 " + entry.encode())
            state.apply(index, entry)
        assert history.current == state.voters()


# ---------------------------------------------------------------------- Valkey's files


def test_file_of_valkey_gives_a_valid_state_and_log() -> None:
    conf = nodesconf.parse((VECTORS / "05_raft_full.conf").read_bytes())
    told = json.loads((VECTORS / "05_raft_full.json").read_text())
    state = ClusterState.from_records(conf.nodes)
    state.verify()
    assert {shard: state.shard_epoch(shard) for shard in state.shard_ids() if state.shard_epoch(shard)} == (
        told["shard_epochs"]
    )
    for index, _, line in conf.entries:
        verdict = state.apply(index, parse_entry(line.split(b" ", 1)[1]))
        assert verdict.kind is VerdictKind.VALID, (line, verdict)
        state.verify()
    lines = node_lines(state)
    members = sorted(state.nodes)
    again = parse_nodes(lines, members[0], members[-1])
    assert again == state
    assert node_lines(again) == lines


# ---------------------------------------------------------------------- text


@pytest.mark.parametrize("text", ["\ud800", "a\udfff\ud800"])
def test_entry_with_text_that_is_not_utf_8_is_refused(text: str) -> None:
    for entry in (NodeJoin(A, f"{text}:1@2,,shard-id={SB}"), AddVoter(text)):
        with pytest.raises(EntryError):
            entry.encode()
