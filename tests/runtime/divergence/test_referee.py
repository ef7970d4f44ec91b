"""Which state counts while an edit is deployed, and which code should be in force."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from raftfast.core.consensus import ProgressState
from raftfast.runtime.divergence.digests import Basis, Digest
from raftfast.runtime.divergence.interfaces import CodeInForce
from raftfast.runtime.divergence.referee import NO_MAJORITY, UNKNOWN, Referee


def referee(*, failed: str = "", back: str = "", installs: str = "", difference: list[str] | None = None) -> Referee:
    """Returns that of the voters a, b and c. Each text lists some of them."""
    peers = {each: SimpleNamespace(state=ProgressState.SNAPSHOT, linked=True) for each in installs}
    raft = SimpleNamespace(
        voters=frozenset("abc"),
        current_term=1,
        leadership=SimpleNamespace(peers=peers),
        may_lead_next=lambda each: each not in failed or each in back,
    )
    nodes = {each: SimpleNamespace(id=each, voter=True, failed=each in failed) for each in "abc"}
    doubt = SimpleNamespace(killed_members=lambda now: set())
    links = SimpleNamespace(infos={1: None})
    member: Any = SimpleNamespace(raft=raft, state=SimpleNamespace(nodes=nodes), doubt=doubt, links=links)
    code: Any = CodeInForce()
    code.difference = lambda: difference
    return Referee(member, code)


def vote(state: str, first: int, source: str = "new") -> Digest:
    return Digest("form", state, "agreed", "", basis=Basis(first, source == "old", source))


def test_one_confirmed_state_outvotes_two_others() -> None:
    votes = {"a": vote("x", 5), "b": vote("x", 5), "c": vote("y", 0, "old")}
    assert referee().verdict(votes, max, 0.0) == votes["c"]


@pytest.mark.parametrize(
    ("third", "counts"),
    [
        ({}, None),
        ({"failed": "c"}, "y"),
        ({"failed": "c", "back": "c"}, None),
        ({"failed": "c", "difference": []}, None),
        ({"failed": "c", "difference": ["c"]}, "y"),
        ({"installs": "c", "difference": []}, "y"),
    ],
    ids=str,
)
def test_state_that_was_right_longest_counts_unless_a_voter_may_know_better(third: Any, counts: str | None) -> None:
    verdict = referee(**third).verdict({"a": vote("x", 5), "b": vote("y", 7)}, max, 0.0)
    assert (verdict and verdict.state) == counts


@pytest.mark.parametrize(("back", "wanted"), [("", NO_MAJORITY), ("b", "new")])
def test_code_of_a_voter_counts_as_soon_as_it_is_back(back: str, wanted: str) -> None:
    leader = referee(failed="b", back=back)
    votes = {"a": vote("x", 0), "b": vote("x", 0), "c": vote("x", 0, "old")}
    for each, it in votes.items():
        leader.note(each, it.basis)
    assert leader.wanted_source(votes["c"]) == wanted


@pytest.mark.parametrize(("link", "wanted"), [(1, NO_MAJORITY), (2, UNKNOWN)], ids=["open link", "ended link"])
def test_code_of_a_voter_is_unknown_once_its_link_has_ended(link: int, wanted: str) -> None:
    leader = referee()
    leader.note("a", Basis(0, True, "third"))
    leader.note("b", Basis(0, False, "new"), 1)
    leader.note("c", Basis(0, True, "old"), link)
    assert leader.wanted_source(vote("x", 0)) == wanted
