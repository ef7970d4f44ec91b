"""Clusters under many faults: they break no invariant, and the simulator detects a missing rule.

Each run has new seeds. `--raft-seed-count 40` makes a long run, also for `tools/mutations.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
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
from raftfast.core.metadata.session_table import EntryStatus
from raftfast.core.metadata.sessions import Sessions
from raftfast.testing import CALM, Faults, Simulation, SimulationFailure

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


def run(name: str, *seeds: int) -> None:
    faults, settings, nodes = WORLDS[name]
    for seed in seeds:
        Simulation(seed, nodes, config=settings, faults=faults, keep=100).run(duration=25.0)


@pytest.mark.medium
@pytest.mark.raft_seeds(1)
@pytest.mark.parametrize("name", WORLDS)
def test_many_faults_break_no_invariant(name: str, raft_seed: int) -> None:
    run(name, raft_seed)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "method", "broken", "world", "first"),
    [
        (Leadership, "maybe_commit", lambda leadership, voters, own, index, now: max(own, index), "rough", 0),
        (Leadership, "is_answered", lambda leadership, number, voters: True, "pauses", 33),
        (VoterHistory, "on_truncated", lambda voters, index: None, "changing voters", 11),
        (Sessions, "status_of", lambda sessions, client_id, sequence: EntryStatus.FRESH, "rough", 2),
    ],
    ids=["own copy is enough", "reads are not confirmed", "voters do not roll back", "commands are applied again"],
)
def test_simulator_detects_a_missing_rule(
    owner: type, method: str, broken: Callable[..., Any], world: str, first: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`first` is a seed that detects it, which saves time until the simulator changes."""
    monkeypatch.setattr(owner, method, broken)
    with pytest.raises(SimulationFailure, match="BrokenInvariant"):
        run(world, first, *range(40))
