"""The bytes of a snapshot: how they are made, read wherever they are split, and refused (PROTOCOL 7)."""

from __future__ import annotations

import itertools

import pytest
from cluster_cases import A, B, C, D, E, three
from hypothesis import given
from hypothesis import strategies as st

from raftfast.core.metadata.entries import Level
from raftfast.core.metadata.sessions import Sessions
from raftfast.core.metadata.snapshot_format import (
    node_lines,
    parse_nodes,
    session_part,
    split_sessions,
)
from raftfast.core.metadata.state import ClusterState
from raftfast.errors import SnapshotError

NODES = node_lines(three())


def sessions() -> Sessions:
    table = Sessions()
    table.open(A, 5)
    table.record(A, 1, 6, b"app 1\nsessions 2\n")
    return table


APP = session_part(sessions()) + b"the state\napp 3 0\n\xff"


def test_parts_of_a_snapshot_are_read_back() -> None:
    assert parse_nodes(NODES, A, B) == three()
    table, rest = split_sessions([APP])
    assert Sessions.decode(table) == sessions()
    assert b"".join(rest) == b"the state\napp 3 0\n\xff"


def test_node_lines_are_sorted_and_have_no_myself_flag() -> None:
    lines = NODES.splitlines(keepends=True)
    assert [line[:40].decode() for line in lines] == [A, B, C, D]
    assert all(line.endswith(b" connected\n") or b" connected " in line for line in lines)
    assert b"myself" not in NODES
    assert node_lines(ClusterState()) == b""


LINES = NODES.splitlines(keepends=True)


@pytest.mark.parametrize(
    ("nodes", "reason"),
    [
        (b"", "no final LF"),
        (NODES[:-1], "no final LF"),
        (NODES + b"\n", "node line 5"),
        (b"\n" + NODES, "node line 1"),
        (NODES + b"\0\n", "node line 5"),
        (LINES[0] + b"junk\n" + b"".join(LINES[1:]), "node line 2"),
        (LINES[0] + LINES[1][:60] + b"\n" + b"".join(LINES[2:]), "node line 2"),
        (b"".join(LINES[1:]), f"the line of the sender, {A}, is missing|not a primary"),
        (LINES[0] + LINES[2] + LINES[3], f"the line of this node, {B}, is missing"),
        (NODES + LINES[0], "two lines"),
        (NODES.replace(b"10000-16383", b"9999-16383"), "slot 9999"),
        (NODES.replace(b" master ", b" myself,master ", 1), "node line 1: the flag myself"),
        (NODES.replace(b" master,learner ", b" handshake,master,learner "), "node line 4: the flag handshake"),
        (NODES.replace(b" master ", b" master,learner "), "no node line has a voter"),
        (NODES.replace(b" master ", b" master,what ", 1), "node line 1"),
        (NODES.replace(b",shard-id=" + b"4" * 40, b""), "lacks its shard-id"),
        (NODES.replace(b"app", b"x") + b"app 2 0000000000000000\n", "node line 5"),
    ],
)
def test_snapshot_with_an_invalid_node_line_is_refused(nodes: bytes, reason: str) -> None:
    with pytest.raises(SnapshotError, match=reason):
        parse_nodes(nodes, A, B)


def test_the_sender_and_this_node_must_have_a_line() -> None:
    with pytest.raises(SnapshotError, match="sender"):
        parse_nodes(NODES, E, A)
    with pytest.raises(SnapshotError, match="this node"):
        parse_nodes(NODES, A, E)


def test_order_of_node_lines_does_not_matter() -> None:
    assert parse_nodes(b"".join(reversed(LINES)), A, B) == three()


def test_parsed_state_has_only_the_flags_in_the_node_lines() -> None:
    # A parsed state has no flag, primary or slot of an earlier state.
    state = three()
    fresh = parse_nodes(NODES, A, D)
    for member in fresh.nodes.values():
        assert member == state.nodes[member.id]
        assert not member.failed


@pytest.mark.medium
@given(st.lists(st.integers(0, len(APP)), max_size=8))
def test_app_part_is_read_wherever_it_is_split(cuts: list[int]) -> None:
    bounds = [0, *sorted(cuts), len(APP)]
    pieces = [APP[start:end] for start, end in itertools.pairwise(bounds)]
    table, rest = split_sessions(iter(pieces))
    assert Sessions.decode(table) == sessions()
    assert b"".join(rest) == b"the state\napp 3 0\n\xff"


def test_app_state_is_read_only_on_demand() -> None:
    taken = []

    def pieces() -> object:
        for piece in (b"sess", b"ions 7\nv2 0 0", b"\nab", b"cd"):
            taken.append(piece)
            yield piece

    table, rest = split_sessions(pieces())  # type: ignore[arg-type]
    assert table == b"v2 0 0\n"
    assert len(taken) == 3
    assert list(rest) == [b"ab", b"cd"]


def test_app_part_may_have_no_sessions_and_no_state() -> None:
    table, rest = split_sessions([session_part(Sessions())])
    assert Sessions.decode(table) == Sessions()
    assert list(rest) == []


@pytest.mark.parametrize(
    "pieces",
    [
        [],
        [b""],
        [b"sessions 5"],
        [b"sessions 7\nv2 0 0"],
        [b"sessions 07\nv2 0 0\n"],
        [b"sessions -1\n"],
        [b"session 7\nv2 0 0\n"],
        [b"Sessions 7\nv2 0 0\n"],
        [b"sessions 7 \nv2 0 0\n"],
        [b"x" * 1000],
        [b"x"] * 1000,
        [b"sessions 18446744073709551615\n", b"v2 0 0\n"],
    ],
)
def test_app_part_without_a_complete_session_table_is_refused(pieces: list[bytes]) -> None:
    with pytest.raises(SnapshotError):
        split_sessions(pieces)


def test_snapshot_contains_the_level_if_it_is_above_1() -> None:
    """PROTOCOL 13: at level 1, a snapshot has the format of the first release."""
    state = three()
    assert not node_lines(state).startswith(b"level")
    state.apply(9, Level(2))
    lines = node_lines(state)
    assert lines == b"level 2\n" + NODES
    assert parse_nodes(lines, A, B) == state
    with pytest.raises(SnapshotError, match="needs a newer raftfast: it has level 3, and this release knows 2"):
        parse_nodes(lines.replace(b"level 2", b"level 3"), A, B, known_level=2)
    with pytest.raises(SnapshotError, match="node line 1"):
        parse_nodes(b"level x\n" + NODES, A, B)
