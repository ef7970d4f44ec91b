"""Clusters under many faults: they break no invariant, and the simulator detects a missing rule.

`--raft-seed-count 40` makes a long run, also for `tools/mutations.py`.
"""

from __future__ import annotations

from dataclasses import replace

import pytest
from broken_rules import detected_if, leader_first, propose_again, with_and_without_rule
from worlds import (
    DISKS,
    DISORDER,
    FEW_SESSIONS,
    LATE,
    ROUGH,
    SETTINGS,
    SHARDS,
    SLOW_DISKS,
    SMALL_RESERVE,
    SMALL_STEPS,
)

from raftfast.config import Config
from raftfast.core.consensus.leading import Leadership
from raftfast.core.consensus.voters import VoterHistory
from raftfast.core.metadata.entries import DelVoter
from raftfast.core.metadata.session_table import EntryStatus
from raftfast.core.metadata.sessions import Sessions
from raftfast.testing import CALM, Faults, Simulation
from strict import StrictSimulation

PAUSES = replace(CALM, pause=0.5, clock_drift=0.2)
WORLDS: dict[str, tuple[Faults, Config, int]] = {
    "rough": (ROUGH, SETTINGS, 3),
    "alone": (replace(CALM, crash=0.5, disk_delay=0.02), SETTINGS, 1),
    "pauses": (PAUSES, SETTINGS, 3),
    "disorder": (DISORDER, SMALL_STEPS, 5),
    "changing voters": (replace(CALM, voter_change=3.0, partition=1.0, one_way=0.5, delay=0.05), SETTINGS, 3),
    "slow disks": (SLOW_DISKS, SETTINGS, 3),
    "full disks": (DISKS, SMALL_RESERVE, 3),
    "late messages": (LATE, FEW_SESSIONS, 3),
    "shards": (SHARDS, SETTINGS, 3),
}


pytestmark = [pytest.mark.medium, pytest.mark.raft_seeds(1)]


@pytest.mark.parametrize("name", WORLDS)
def test_many_faults_break_no_invariant(name: str, raft_seed: int) -> None:
    faults, settings, nodes = WORLDS[name]
    StrictSimulation(raft_seed, nodes, config=settings, faults=faults, keep=100).run(duration=25.0)


@pytest.fixture
def simulation(raft_seed: int) -> Simulation:
    """Three voters without faults. Each has an open session."""
    simulation = StrictSimulation(raft_seed, config=Config(node_timeout=1.0), faults=CALM)
    simulation.form()
    writes = [simulation.propose(node, b"r0 old") for node in simulation.nodes]
    simulation.run_for(2.0)
    assert {write.state for write in writes} == {"done"}
    return simulation


@with_and_without_rule
def test_leader_that_is_cut_off_commits_nothing(simulation: Simulation, is_broken: bool) -> None:
    def own_copy_is_enough(leadership: Leadership, voters: object, stored: int, committed: int, now: float) -> int:
        return max(stored, committed)

    leader, *others = leader_first(simulation)
    simulation.partition([leader], others)
    with detected_if(is_broken, Leadership, "maybe_commit", own_copy_is_enough, "committed entry .* which only 1 of"):
        simulation.propose(leader, b"r0 new")
        simulation.run_for(0.5)
        assert leader.disk.last_index > leader.member.raft.commit_index


@with_and_without_rule
def test_replaced_leader_serves_no_read(simulation: Simulation, is_broken: bool) -> None:
    leader, *others = leader_first(simulation)
    leader.drift(0.01)  # so it does not step down before the others have elected a leader
    simulation.partition([leader], others)
    assert simulation.run_until(lambda: simulation.leader() in others, 20.0)
    write = simulation.propose(simulation.leader(), b"r0 new")
    assert simulation.run_until(lambda: write.state == "done", 5.0)
    assert leader.member.raft.is_leader
    with detected_if(is_broken, Leadership, "is_answered", lambda *_: True, "served a stale read"):
        read = simulation.read(leader)
        simulation.run_for(1.0)
        assert read.state == "open"


@with_and_without_rule
def test_voters_roll_back_with_a_truncated_entry(simulation: Simulation, is_broken: bool) -> None:
    leader, *others = leader_first(simulation)
    simulation.workload.change(leader, DelVoter(others[0].node_id))
    assert simulation.run_until(lambda: len(leader.member.raft.voters) == 2, 5.0)
    simulation.partition([leader], others)
    for other in others:
        simulation.half_open(leader, other)  # this also loses the entry that is on its way
    simulation.run_for(simulation.config.proposal_timeout + 1.0)  # the change expires, so no other leader gets it
    assert simulation.run_until(lambda: simulation.leader() in others, 20.0)
    assert len(leader.member.raft.voters) == 2
    with detected_if(is_broken, VoterHistory, "on_truncated", lambda *_: None, "uses the voters .* but its log says"):
        simulation.heal()
        assert simulation.run_until(lambda: len(leader.member.raft.voters) == 3, 20.0)


@with_and_without_rule
def test_command_that_is_twice_in_the_log_is_applied_once(simulation: Simulation, is_broken: bool) -> None:
    leader, follower, _ = leader_first(simulation)
    committed = simulation.workload.truth.committed
    write = simulation.propose(follower, b"r0 new")
    assert simulation.run_until(lambda: write.state == "done", 5.0)
    line = next(line for line in committed if write.command in line)
    with detected_if(is_broken, Sessions, "status_of", lambda *_: EntryStatus.FRESH, "was applied twice"):
        propose_again(follower, leader, line)
        simulation.run_for(1.0)
        assert committed.count(line) == 2
