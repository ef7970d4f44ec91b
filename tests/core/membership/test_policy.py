"""What a leader proposes by itself, as tables (PROTOCOL 8, 8.2 and 10)."""

from __future__ import annotations

from dataclasses import replace

import pytest

from raftfast.core.membership.policy import LeaderView, failovers, nodes_to_forget, voter_entry
from raftfast.core.metadata.entries import AddVoter, DelVoter
from raftfast.core.metadata.members import ClusterMember
from raftfast.records import Address

LONG = 10.0


def view(text: str) -> LeaderView:
    """Returns a leader's view from words like `a1*`. This one is a process with the name `a`, and `-1` has no name.

    The marks are `*` for a voter, `~` for failed and silent for more than `LONG`, `!` for only silent, `+` for caught
    up, and `?` for invited but never reached. The first node leads.
    """
    words = text.split()
    ids = {word: word[:2] for word in words}

    def marked(mark: str) -> frozenset[str]:
        return frozenset(ids[word] for word in words if mark in word[2:])

    voters, failed = marked("*"), marked("~")
    silent = failed | marked("!")
    nodes = {node_id: member(node_id, node_id in voters, node_id in failed) for node_id in ids.values()}
    silent_for = {node_id: LONG + 0.1 if node_id in silent else LONG for node_id in list(nodes)[1:]}
    return LeaderView(ids[words[0]], nodes, voters, silent_for, marked("+"), marked("?"))


def member(node_id: str, votes: bool, failed: bool) -> ClusterMember:
    aux = {} if node_id[0] == "-" else {"nodename": f"{node_id[0]}:7000"}
    return ClusterMember(
        node_id, Address(f"10.0.0.{node_id[1]}", 7000, 17000, "", aux), "s", voter=votes, failed=failed
    )


@pytest.mark.parametrize(
    ("nodes", "max_voters", "expected"),
    [
        ("a1* b1* c1*", 3, None),
        ("a1* b1* c1*~", 3, None),
        ("a1* b1* c1*~ c2", 3, None),
        ("a1* b1* c1*~ c2+", 3, DelVoter("c1")),
        ("a1* b1* c1*~ c2+", 7, DelVoter("c1")),
        ("a1* b1* c1* c2+", 7, None),
        ("a1* b1* c1~ c2+", 3, AddVoter("c2")),
        ("a1* b1* c1*~ d1+", 3, None),
        ("a1* b1* c1*~ d1+", 4, AddVoter("d1")),
        ("a1* b1* c1~ c2+ d1*~ d2+ e1*", 5, AddVoter("c2")),
        ("a1* b1* c1*~ c2+ d1~ d2+ e1*", 5, AddVoter("d2")),
        ("a1* b1* c1*~ c2+ d1*~ d2+ e1*", 5, DelVoter("c1")),
        ("b1* c1* d1~ d2+ a1+", 3, AddVoter("d2")),
        ("b1* c1* d1~ d2 a1+", 3, AddVoter("a1")),
        ("b1* c1* d1~ d2 a1+", 4, AddVoter("a1")),
        ("a1* b1* c1~ c2+ d1~ d2+", 3, AddVoter("c2")),
        ("a1* b1* c1*~ -1+", 3, None),
        ("-1* -2* -3*", 3, None),
        ("-1* -2* -3*~", 3, None),
        ("-1* -2* -3*~ -4+", 3, DelVoter("-3")),
        ("-1* -2* -3* -4+", 3, None),
        ("-1* -2* -3* -4+", 4, AddVoter("-4")),
        ("a1 b1+", 3, None),
    ],
)
def test_voter_entry(nodes: str, max_voters: int, expected: AddVoter | DelVoter | None) -> None:
    assert voter_entry(view(nodes), max_voters, LONG) == expected


@pytest.mark.parametrize(
    ("nodes", "expected"),
    [
        ("a1* b1* c1* d1 -1", ""),
        ("a1* b1* c1~ c2*", "c1"),
        ("a1* b1* c1 c2*", "c1"),
        ("a1* b1* c1~ c2+", ""),
        ("a1* b1* c1~ c2*~", ""),
        ("a1* b1* c1*~ c2+", ""),
        ("a1* b1* c1*! c2+", ""),
        ("a1* b1* c1* c2+", "c2"),
        ("a1* b1* d1? -1?", "-1 d1"),
        ("a1* b1* c1*?", ""),
        ("-1* -2* -3~", ""),
        ("a1* b1* c1* d1~ d2+", "d1"),
        ("a1* b1* c1* d1~ d2", "d1"),
        ("a1* b1* c1* d1 d2+", ""),
        ("a1* b1* c1~ c2+ d1~ d2+", ""),
    ],
)
def test_nodes_to_forget(nodes: str, expected: str) -> None:
    assert list(nodes_to_forget(view(nodes), 3, LONG)) == expected.split()


@pytest.mark.parametrize(
    ("nodes", "heard", "expected"),
    [
        ("a1 b1~ c1 d1", {"c1": 5, "d1": 6}, "d1"),
        ("a1 b1~ c1 d1", {"c1": 5, "d1": 5}, "c1"),
        ("a1 b1~ c1 d1", {"c1": 5}, ""),
        ("a1 b1~ c1 d1~", {"c1": 5, "d1": 6}, "c1"),
        ("a1 b1 c1 d1", {"c1": 5, "d1": 6}, ""),
        ("a1 b1~ c1 d1", {"b1": 7, "c1": 5, "d1": 6}, ""),
        ("a1 b1~ c1 d1", {"c1": 0, "d1": 0}, ""),
        ("a1 b1~", {}, ""),
    ],
    ids=[
        "most data",
        "tie",
        "one not heard",
        "one failed",
        "primary runs",
        "primary is back",
        "no data",
        "no replicas",
    ],
)
def test_failovers(nodes: str, heard: dict[str, int], expected: str) -> None:
    """`b1` is the primary of `c1` and `d1`, and had data. `heard` has the offsets of nodes that answer."""
    seen = view(nodes)
    replicas = {node_id: replace(seen.nodes[node_id], primary_id="b1") for node_id in seen.nodes if node_id in "c1 d1"}
    found = failovers(seen._replace(nodes={**seen.nodes, **replicas}), set(heard), heard, {"b1": 9})
    assert [(replica.id, primary.id) for replica, primary in found] == ([(expected, "b1")] if expected else [])


@pytest.mark.parametrize("nodes", ["a1* b1* c1*~ c2+", "-1* -2* -3*~ -4+"])
def test_voter_for_which_an_edit_waits_is_not_replaced(nodes: str) -> None:
    seen = view(nodes)
    assert voter_entry(seen._replace(kept=seen.voters), 3, LONG) is None
