"""Malformed entries that the codec accepts change neither the state nor the voters."""

from __future__ import annotations

import pytest
from cluster_cases import FREE, SA, A, B, D, three
from hypothesis import given
from hypothesis import strategies as st

from metadata_checks import verify_state
from raftfast.core.consensus.voters import voter_change
from raftfast.core.metadata.entries import (
    parse_entry,
)
from raftfast.core.metadata.snapshot_format import node_lines
from raftfast.core.metadata.state import VerdictKind
from raftfast.errors import EntryError
from raftfast.hot import batch, wire
from raftfast.messages import ENTRY_TYPES, AppendEntries

ADDRESS = f"h:1@2,,shard-id={SA}"
PIECES = st.sampled_from(
    [A, B, FREE, SA, "-", "0", "1", "5-6", "16384", "voter", "learner", "noflags", ADDRESS, "h:1@2,", "h:1", "\\", "é"]
)


@pytest.mark.medium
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
    verify_state(state)
    assert verdict.kind is VerdictKind.VALID or node_lines(state) == before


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
