"""The simulated deploys of edited commands pass, and fail if a rule is taken out."""

from __future__ import annotations

import pytest

from raftfast.core.member.doubt import Doubt
from raftfast.core.metadata.sessions import Sessions
from raftfast.runtime.divergence import referee
from raftfast.runtime.divergence.edits import Edits as Holds
from raftfast.runtime.divergence.unconfirmed import Unconfirmed
from raftfast.runtime.divergence.witnesses import Witnesses
from raftfast.testing import SimulationFailure
from scenarios.edits import EPISODES, Edits

pytestmark = pytest.mark.medium


def run(episode: str, seeds: int) -> None:
    for seed in range(1, 1 + seeds):
        Edits(seed, 3, episodes=[episode]).run()


@pytest.mark.parametrize("episode", EPISODES)
def test_episode_passes(episode: str) -> None:
    run(episode, 1)


def assert_fails(episode: str, reason: str = "callers were told") -> None:
    with pytest.raises(SimulationFailure) as failure:
        run(episode, 8)
    assert reason in failure.value.reason or "was not in force" in failure.value.reason


def test_run_fails_if_outcomes_are_not_compared(monkeypatch) -> None:
    monkeypatch.setattr(Witnesses, "_outcome", lambda self, results, as_agreed=False: b"same")
    assert_fails("change")


def test_run_fails_if_equal_states_excuse_each_result(monkeypatch) -> None:
    monkeypatch.setattr(Unconfirmed, "is_proven", True)
    assert_fails("change_is_erased", "erased effect")


def test_run_fails_if_reads_do_not_wait(monkeypatch) -> None:
    monkeypatch.setattr(Holds, "_may_serve", lambda self, deadline: True)
    assert_fails("change")


def test_run_fails_if_a_verdict_waits_for_no_voter(monkeypatch) -> None:
    monkeypatch.setattr(Doubt, "may_have_answered", lambda self, voter, index: False)
    assert_fails("change_loses_the_last_old_voter")


def test_run_fails_if_a_verdict_waits_for_all_voters(monkeypatch) -> None:
    monkeypatch.setattr(Doubt, "may_have_answered", lambda self, voter, index: True)
    assert_fails("rewrite_with_a_dead_voter", "sound quorum")


def test_run_fails_if_a_switch_counts_on_a_member_that_catches_up(monkeypatch) -> None:
    def of_most_nodes(self, verdict, now):
        nodes = self._code._node.simulation.nodes
        return str(sorted(node.running.number for node in nodes)[len(nodes) // 2])

    monkeypatch.setattr(referee.Referee, "wanted_source", of_most_nodes)
    monkeypatch.setattr(Doubt, "may_have_answered", lambda self, voter, index: True)
    assert_fails("rewrite_catches_up", "holds up")


def test_run_fails_if_learners_get_no_notice(monkeypatch) -> None:
    monkeypatch.setattr(Doubt, "_send_notice", lambda self, info, until: None)
    assert_fails("change_with_learners")


def test_run_fails_if_unconfirmed_states_outvote_others(monkeypatch) -> None:
    verdict_among = referee.verdict_among

    def among_equals(votes, *rest):
        return verdict_among({each: it._replace(basis=it.basis._replace(first=0)) for each, it in votes.items()}, *rest)

    monkeypatch.setattr(referee, "verdict_among", among_equals)
    assert_fails("change_and_power_cut")


def test_run_fails_if_snapshots_lack_the_unconfirmed_entries(monkeypatch) -> None:
    copy = Sessions.copy

    def without_note(self, **options):
        other = copy(self, **options)
        other.unconfirmed = 0, 0
        return other

    monkeypatch.setattr(Sessions, "copy", without_note)
    assert_fails("change_and_restart")
