"""The simulated runs of members that differ pass, and fail if a rule is taken out."""

from __future__ import annotations

import pytest

from raftfast.core.member.doubt import Doubt
from raftfast.runtime.divergence import comparison
from raftfast.runtime.divergence.changed_code import CodeWatch
from raftfast.runtime.divergence.referee import verdict_of
from raftfast.runtime.divergence.repair_pauses import RepairPauses
from raftfast.testing import SimulationFailure
from scenarios.repairs import EPISODES, Repairs

pytestmark = pytest.mark.medium


def run(episode: str) -> None:
    for seed in (1, 2):
        Repairs(seed, 3, episodes=[episode]).run(duration=0)


@pytest.mark.parametrize("episode", EPISODES)
def test_episode_passes(episode: str) -> None:
    run(episode)


@pytest.mark.slow
@pytest.mark.raft_seeds(seeds=range(4))
def test_members_end_equal_after_faults(raft_seed: int) -> None:
    Repairs(raft_seed, 3 + 2 * (raft_seed % 2)).run()


def test_member_in_doubt_is_repaired_although_its_link_to_the_leader_is_dead() -> None:
    simulation = Repairs(1, 3, episodes=[])
    simulation.run(duration=0)
    leader = simulation.leader()
    odd = next(node for node in simulation.nodes if node is not leader)
    odd.ends[odd.member.leader_link.link].swallows = True
    odd.ledger.total += 1
    assert simulation.run_until(lambda: odd.ledger.total == leader.ledger.total, 20)


def test_run_fails_if_changed_commands_replay_the_log(monkeypatch) -> None:
    monkeypatch.setattr(CodeWatch, "check", lambda self: None)
    with pytest.raises(SimulationFailure, match="another state than the one that was acknowledged"):
        run("kill_and_change")


def test_run_fails_if_the_earlier_verdict_does_not_count(monkeypatch) -> None:
    monkeypatch.setattr(comparison, "verdict_of", lambda votes, count, standing: verdict_of(votes, count, None))
    with pytest.raises(SimulationFailure, match="another state than the one that was acknowledged"):
        run("quiet_changes")


def test_run_fails_if_the_leader_counts_more_than_the_majority(monkeypatch) -> None:
    monkeypatch.setattr(comparison, "verdict_of", lambda votes, count, standing: votes[0])
    with pytest.raises(SimulationFailure, match="another state than the one that was acknowledged"):
        run("changed_leader")


def test_run_fails_if_an_outvoted_leader_does_not_hand_over(monkeypatch) -> None:
    monkeypatch.setattr(comparison.Comparison, "_hand_over", lambda self, successors: None)
    monkeypatch.setattr(Doubt, "_find_successor", lambda self, leadership, now: None)
    with pytest.raises(SimulationFailure, match=r"do not end equal|has answered no call"):
        run("changed_leader")


def test_run_fails_if_repairs_overlap(monkeypatch) -> None:
    on_order = comparison.Comparison._on_order

    def take_for_own(self, index: int, chosen: str, *rest: int) -> None:
        on_order(self, index, chosen if self._member.raft.is_leader else self._member.node_id, *rest)

    monkeypatch.setattr(comparison.Comparison, "_on_order", take_for_own)
    with pytest.raises(SimulationFailure, match="repaired at the same time"):
        run("lasting_dice")


def test_run_fails_if_repairs_do_not_pause(monkeypatch) -> None:
    monkeypatch.setattr(RepairPauses, "is_due", lambda self, now: True)
    with pytest.raises(SimulationFailure, match=r"repairs within \d+ node timeouts"):
        run("lasting_dice")
