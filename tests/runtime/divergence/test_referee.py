"""Which state counts while an edit is deployed, and which code should be in force."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from raftfast.core.member.doubt import Doubt
from raftfast.runtime.divergence.digests import Basis, Digest
from raftfast.runtime.divergence.interfaces import CodeInForce
from raftfast.runtime.divergence.referee import NO_MAJORITY, UNKNOWN, Referee


def referee(*, failed: str = "", back: str = "", absent: dict[str, int] | None = None) -> Any:
    """Returns that of the voters a, b and c. Each text lists some of them. The last applied entry is 9."""
    raft = SimpleNamespace(
        voters=frozenset("abc"),
        current_term=1,
        last_applied=9,
        may_lead_next=lambda each: each not in failed or each in back,
    )
    nodes = {each: SimpleNamespace(failed=each in failed) for each in "abc"}
    links: Any = SimpleNamespace(infos={1: None}, outbound=dict.fromkeys("bc"))
    member: Any = SimpleNamespace(node_id="a", raft=raft, state=SimpleNamespace(nodes=nodes), links=links)
    member.config = SimpleNamespace(node_timeout=1.0)
    member.sessions = SimpleNamespace(unconfirmed=(0, 0))
    member.doubt = Doubt(member, links, links)
    code: Any = CodeInForce()
    rows = dict(absent or {})
    code.absent = member.doubt.absent_voters = rows.copy
    code.note_absent = lambda new: (rows.clear(), rows.update(new))
    return Referee(member, code)


def vote(state: str, first: int, source: str = "new") -> Digest:
    return Digest("form", state, "agreed", "", basis=Basis(first, source == "old", source))


def test_one_confirmed_state_outvotes_two_others() -> None:
    votes = {"a": vote("x", 5), "b": vote("x", 5), "c": vote("y", 0, "old")}
    assert referee().verdict(votes, max) == votes["c"]


@pytest.mark.parametrize(
    ("third", "counts"),
    [
        ({}, None),
        ({"failed": "c"}, None),
        ({"absent": {"c": 0}}, None),
        ({"absent": {"c": 7}}, None),
        ({"absent": {"c": 6}}, "y"),
    ],
    ids=str,
)
def test_state_that_was_right_longest_counts_unless_a_voter_may_know_better(third: Any, counts: str | None) -> None:
    verdict = referee(**third).verdict({"a": vote("x", 5), "b": vote("y", 7)}, max)
    assert (verdict and verdict.state) == counts


@pytest.mark.parametrize(
    ("failed", "steps", "wanted"),
    [("b", [{"b": 0}, {"b": 9}], NO_MAJORITY), ("", [{}, {"b": 0}, {"b": 9}], UNKNOWN)],
    ids=["dead", "lagging"],
)
def test_code_in_force_stays_only_once_a_missing_voter_is_absent_and_silent(
    failed: str, steps: list[Any], wanted: str
) -> None:
    leader = referee(failed=failed)
    old = vote("x", 0, "old")
    leader.note("a", Basis(0, False, "new"))
    leader.note("c", old.basis, 1)
    for number, absent in enumerate(steps):
        assert leader.wanted_source(old, 2.0 * number) == UNKNOWN
        leader.on_verdict(old, [], 2.0 * number)
        assert leader._code.absent() == absent
    assert leader.wanted_source(old, 9.0) == wanted


def test_switch_does_not_wait_for_an_absent_voter_that_lags() -> None:
    leader = referee(absent={"b": 3})
    for each in "ac":
        leader.note(each, Basis(0, False, "new"))
    assert leader.wanted_source(vote("x", 0), 0.0) == "new"


def test_voter_that_is_back_leaves_the_list_before_its_code_counts() -> None:
    leader = referee(failed="b", back="b", absent={"b": 3})
    old = vote("x", 0, "old")
    for each, basis in ("a", Basis(0, False, "new")), ("b", Basis(0, False, "new")), ("c", old.basis):
        leader.note(each, basis)
    assert leader.wanted_source(old, 0.0) == UNKNOWN
    leader.on_verdict(old, [], 0.0)
    assert leader.wanted_source(old, 0.0) == "new"


def test_no_voter_is_listed_without_an_edit() -> None:
    leader = referee(failed="b")
    old = vote("x", 0, "old")
    for each in "ac":
        leader.note(each, old.basis)
    leader.on_verdict(old, [], 0.0)
    assert not leader._code.absent()


@pytest.mark.parametrize(("link", "wanted"), [(1, NO_MAJORITY), (2, UNKNOWN)], ids=["open link", "ended link"])
def test_code_of_a_voter_is_unknown_once_its_link_has_ended(link: int, wanted: str) -> None:
    leader = referee()
    leader.note("a", Basis(0, True, "third"))
    leader.note("b", Basis(0, False, "new"), 1)
    leader.note("c", Basis(0, True, "old"), link)
    assert leader.wanted_source(vote("x", 0), 0.0) == wanted


@pytest.mark.parametrize(("expected", "named"), [("", ["b", "c"]), ("b", ["c"]), ("bc", [])])
def test_voter_whose_vote_is_on_its_way_is_not_named_to_the_operator(expected: str, named: list[str]) -> None:
    leader = referee()
    assert leader.verdict({"a": vote("x", 5)}, max, set(expected)) is None
    assert leader._member.doubt.awaited_voters == named
    assert leader.verdict({"a": vote("x", 5), "b": vote("x", 5)}, max, {"c"}) is None
