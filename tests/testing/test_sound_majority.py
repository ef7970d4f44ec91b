"""A sound majority serves. The simulator notices if it does not, and knows the listed exceptions."""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

import pytest

from raftfast.core.consensus.raft import Raft
from raftfast.runtime.ready import is_ready
from raftfast.testing import SimulatedNode, SimulationFailure
from raftfast.testing.scenarios.lasting_faults import LastingFaults
from raftfast.testing.scenarios.sound_majority import SoundMajority

pytestmark = pytest.mark.slow


def formed(nodes: int) -> tuple[SoundMajority, SimulatedNode, list[SimulatedNode]]:
    run = SoundMajority(1, nodes, keep=1)
    run.simulation.form()
    run.heal_all_but([])
    run.simulation.run_for(2.0)
    leader = run.simulation.leader()
    return run, leader, [node for node in run.simulation.nodes if node is not leader]


def with_hung_leader_whose_snapshot_is_needed() -> SoundMajority:
    run, leader, others = formed(3)
    run.simulation.workload.begin(10.0)
    run.leave_behind(others[0])
    run.simulation.workload.end()
    LastingFaults(leader, others).give_hung_disk()
    run.heal_all_but([leader])
    run.simulation.run_for(1.0)
    assert others[0].member.raft.awaits_snapshot
    return run


def test_majority_serves_if_a_voter_needs_the_snapshot_of_a_leader_whose_disk_hangs() -> None:
    with_hung_leader_whose_snapshot_is_needed().check()


def test_simulator_detects_a_leader_that_keeps_its_snapshot_from_the_majority() -> None:
    real = Raft._voters_with_better_disks

    def ignores_snapshots(self: Raft, leadership: Any, live: dict[str, Any]) -> set[str]:
        with patch.object(leadership, "peers", {}):  # so none of them waits for a snapshot
            return real(self, leadership, live)

    with patch.object(Raft, "_voters_with_better_disks", ignores_snapshots):
        run = with_hung_leader_whose_snapshot_is_needed()
        with pytest.raises(SimulationFailure, match="is sound, but answers"):
            run.check()


def test_leader_that_needs_a_hung_disk_serves_reads_and_alerts_until_it_is_stopped() -> None:
    run, leader, others = formed(5)
    simulation = run.simulation
    run.heal_all_but([leader, others[0]])
    simulation.partition([leader], others[2:])
    LastingFaults(others[0], []).give_hung_disk()
    write = simulation.propose(others[1], simulation.workload.new_command())
    simulation.run_for(5.0)
    read = simulation.read(others[1])
    simulation.run_for(1.0)
    assert (write.state, read.state) == ("unknown", "done")
    assert others[0].member.raft.disk_stalled
    assert not any(is_ready(node.member) for node in others[2:])
    run.check()
    assert not leader.is_up
