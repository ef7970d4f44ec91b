"""raftfast's own runs have the checks that judge only raftfast, and the runs of users work without them."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

from raftfast import Config, testing
from raftfast.testing import BrokenInvariant, Faults, SimulationFailure
from raftfast.testing.faults import disk_sizes
from strict import StrictChecks, StrictSimulation, final_checks
from strict.oracles import SessionOracle, ShardOracle
from strict.readiness import ReadinessCheck
from strict.waiting_caller import Watcher

TESTS = Path(__file__).parents[1]
CONFIG = Config(node_timeout=1.0, disk_reserve_bytes=2000)
FAULTS = Faults(full_disk=0.01, slow_link=0.01)

CHECKS = [
    (ReadinessCheck, "_check_earlier_terms"),
    (ReadinessCheck, "_check_applied"),
    (SessionOracle, "learn"),
    (ShardOracle, "learn"),
    (Watcher, "_check"),
    (StrictChecks, "_check_phase"),
    (StrictChecks, "_check_whole"),
    (StrictChecks, "_check_applied"),
    (StrictChecks, "_check_voters"),
    (StrictChecks, "_check_ack"),
    (final_checks, "check_with_short_disks"),
    (final_checks, "check_with_voters_down"),
    (final_checks, "check_small_disks"),
    (final_checks, "wait_for"),
]


def broken(*_: object) -> None:
    raise BrokenInvariant("on purpose")


@pytest.mark.medium
@pytest.mark.parametrize(("owner", "name"), CHECKS)
def test_each_strict_check_can_fail_a_run(raft_sim, monkeypatch: pytest.MonkeyPatch, owner: object, name: str) -> None:
    monkeypatch.setattr(owner, name, broken)
    with pytest.raises((SimulationFailure, BrokenInvariant), match="on purpose"):
        raft_sim(3, config=CONFIG, faults=FAULTS).run(10.0)


def test_the_fixture_is_strict_here(raft_sim) -> None:
    assert type(raft_sim()) is StrictSimulation


@pytest.mark.medium
def test_run_of_a_user_ends_with_the_shortage_that_full_disk_promises(monkeypatch: pytest.MonkeyPatch) -> None:
    testing.Simulation(1, 3, config=CONFIG, faults=FAULTS).run(2.0)
    monkeypatch.setattr(disk_sizes, "check_with_voters_down", broken)
    with pytest.raises(SimulationFailure, match="on purpose"):
        testing.Simulation(1, 3, config=CONFIG, faults=FAULTS).run(2.0)


@pytest.mark.medium
def test_no_test_creates_or_extends_the_simulation_of_users() -> None:
    found = []
    for path in TESTS.rglob("*.py"):
        text = path.read_text(encoding="utf-8")
        if "Simulation" in text and path.parent.name != "strict":
            for node in ast.walk(ast.parse(text)):
                used = [node.func] if isinstance(node, ast.Call) else getattr(node, "bases", ())
                found += [f"{path}:{each.lineno}" for each in used if getattr(each, "id", "") == "Simulation"]
    assert found == []
