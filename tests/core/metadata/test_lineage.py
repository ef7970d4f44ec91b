"""The stamps of leaders in entries, in the state, and in snapshots."""

from __future__ import annotations

import pytest

from raftfast.core.metadata.entries import Level, NodeJoin, Stamp, parse_entry
from raftfast.core.metadata.lineage import MAX_STAMPS, Lineage
from raftfast.core.metadata.snapshot_format import node_lines, split_head, state_of
from raftfast.core.metadata.state import ClusterState
from raftfast.errors import EntryError

A, B, C = "a" * 16, "b" * 16, "c" * 16


@pytest.mark.parametrize(
    ("other", "first_difference"),
    [(f"5:{A},9:{C}", 9), (f"5:{A},7:{C}", 7), (f"5:{A},12:{C}", 9), (f"5:{A}", 9), ("", 5)],
)
def test_logs_differ_from_the_first_stamp_that_only_one_has(other: str, first_difference: int) -> None:
    own = Lineage.parse(f"5:{A},9:{B}")
    differ = [index for index in range(20) if own.contradicts(Lineage.parse(other), index)]
    assert differ == list(range(first_difference, 20))


def test_dropped_stamps_contradict_nothing() -> None:
    old = new = Lineage().with_stamp(5, A)
    for index in range(10, 10 + MAX_STAMPS):
        new = new.with_stamp(index, B)
    assert (len(new.stamps), new.covers(9), new.covers(10)) == (MAX_STAMPS, False, True)
    assert not old.contradicts(new, 9)


@pytest.mark.parametrize("text", [",", "5", f"0:{A}", f"5:{A}0", f"5:{A},5:{B}"])
def test_malformed_lineage_is_refused(text: str) -> None:
    with pytest.raises(EntryError, match="malformed or out of order"):
        Lineage.parse(text)


def test_stamp_counts_from_its_level_on_and_is_part_of_a_snapshot() -> None:
    state = ClusterState()
    state.apply(1, NodeJoin("1" * 40, f"127.0.0.1:1@2,,shard-id={'1' * 40}", voter=True))
    state.apply(2, Level(Stamp.since - 1))
    assert not state.apply(3, Stamp(A)).success
    assert b"stamps" not in node_lines(state)
    state.apply(4, Level(Stamp.since))
    state.apply(5, parse_entry(b"NOOP %s 0" % B.encode()))
    assert state_of(node_lines(state)).lineage == state.copy().lineage == Lineage(((5, B),))
    assert split_head(node_lines(state))[2].count(b"\n") == 1
