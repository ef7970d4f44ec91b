"""A new member that needs a snapshot while the disk of the leader hangs (PROTOCOL 10)."""

from __future__ import annotations

import pytest

from raftfast import Config
from raftfast.testing import Faults
from strict import StrictSimulation

pytestmark = pytest.mark.medium

T = 1.0


def test_leader_with_a_hung_disk_hands_over_if_a_new_member_needs_its_snapshot() -> None:
    simulation = StrictSimulation(1, 3, config=Config(node_timeout=T), faults=Faults(), by_name=True)
    simulation.form()
    leader = simulation.leader()
    assert leader is not None
    follower = next(node for node in simulation.nodes if node is not leader)
    for _ in range(200):
        simulation.propose(follower, b"r0 " + b"x" * 500)
        simulation.run_for(0.02 * T)
    simulation.run_for(3 * T)
    leader.stall_disk(1000 * T)
    new = simulation.add_node()
    calls = []
    for _ in range(20):
        calls.append(simulation.propose(follower, b"r0 x"))
        simulation.run_for(0.25 * T)
    calls.append(simulation.propose(new, b"r0 y"))
    simulation.run_for(T)
    assert {call.state for call in calls} == {"done"}
