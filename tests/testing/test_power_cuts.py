"""Simulated clusters whose machines lose power while they write to filled files."""

from __future__ import annotations

from dataclasses import replace
from random import Random

import pytest

from raftfast.errors import InvariantViolation
from raftfast.hot import nodesconf_file
from raftfast.hot.nodesconf_filled import BLANK
from raftfast.records import HardState, NodeRecord, StoredState
from raftfast.testing import CALM, SimulationFailure
from raftfast.testing.world import simulated_disk
from strict import StrictSimulation

pytestmark = pytest.mark.medium

FAULTS = replace(CALM, power_cut=1.5, partition=0.1, transfer=0.1, compact=0.1, disk_delay=0.005)


def command(rng: Random) -> bytes:
    """Returns a command of up to four sectors. Some are all NULs, as a sector that was never written."""
    return b"r%d %b" % (rng.randrange(4), rng.choice((rng.randbytes, bytes))(rng.choice((5, 300, 2000))))


def power_cuts_of_a_run(seed: int) -> int:
    simulation = StrictSimulation(seed, 3, command=command, faults=FAULTS, keep=100)
    simulation.run(12.0)
    return sum(node.disk.power_cuts for node in simulation.nodes)


@pytest.mark.raft_seeds(2)
def test_power_cuts_during_writes_break_no_invariant(raft_seed: int) -> None:
    power_cuts_of_a_run(raft_seed)


def test_runs_interrupt_writes_to_filled_files() -> None:
    assert any(power_cuts_of_a_run(seed) >= 3 for seed in range(5))


def test_runs_notice_a_reader_that_refuses_a_torn_write(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(nodesconf_file, "is_interrupted", lambda data, start, *_: not data[start:].strip(BLANK))
    with pytest.raises(SimulationFailure, match="the file is refused after a power cut"):
        sum(map(power_cuts_of_a_run, range(10)))


@pytest.mark.parametrize("is_filled", [False, True])
def test_disk_notices_a_truncation_in_one_step(monkeypatch: pytest.MonkeyPatch, is_filled: bool) -> None:
    def entries_left(seed: int) -> int:
        disk = simulated_disk.SimulatedDisk(Random(seed))
        myself = NodeRecord("a" * 40, flags=("myself", "master"))
        disk.rewrite(StoredState((myself,), is_filled=is_filled), None, hard_state=HardState(1, None))
        disk.append(None, None, 1, [b"1 APP - " + b"x" * 300] * 20)
        disk.crash(lambda: disk.append(None, 3, 3, []))
        return disk.last_index

    assert set(map(entries_left, range(40))) > {2, 20}
    monkeypatch.setattr(simulated_disk, "truncation_steps", lambda size, end, page_bytes: [size])
    with pytest.raises(InvariantViolation, match="the file is refused after a power cut"):
        sum(map(entries_left, range(40)))
