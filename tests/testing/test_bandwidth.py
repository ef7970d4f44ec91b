"""Slow links and starved processes of the simulator behave as real ones do."""

from __future__ import annotations

from dataclasses import replace

import pytest

from raftfast.config import Config
from raftfast.testing import CALM, SimulatedNode, Simulation
from strict import StrictSimulation

PATIENT = Config(node_timeout=10.0)
"""No link is silent for long enough to be closed."""


def formed() -> tuple[Simulation, SimulatedNode, SimulatedNode]:
    """Returns a cluster, its leader and a follower."""
    simulation = StrictSimulation(1, 3, config=PATIENT, faults=CALM, keep=100_000)
    simulation.form()
    simulation.run_for(1.0)
    leader = simulation.leader()
    assert leader is not None
    return simulation, leader, next(node for node in simulation.nodes if node is not leader)


def has_register(node: SimulatedNode) -> bool:
    return b"large" in node.state_machine.values  # type: ignore[attr-defined]


def test_large_entry_arrives_in_parts_and_takes_the_time_of_its_bytes() -> None:
    simulation, leader, slow = formed()
    simulation.throttle(slow, 10_000)
    write = simulation.propose(leader, b"large " + b"x" * 20_000)
    simulation.run_for(1.0)
    assert write.state == "done"  # the other follower is fast
    assert any(end.part_size for end in slow.ends.values())
    assert sum(end.unsent.size for end in leader.ends.values()) == pytest.approx(10_000, rel=0.1)
    simulation.run_for(0.9)
    assert not has_register(slow)
    simulation.run_for(0.3)
    assert has_register(slow)
    simulation.heal()
    simulation.converge()


def test_link_is_cut_when_its_send_buffer_overflows() -> None:
    simulation, leader, slow = formed()
    simulation.throttle(slow, 10_000, max_buffer=30_000)
    simulation.propose(leader, b"first " + b"x" * 20_000)
    simulation.run_for(0.1)
    assert "send buffer limit" not in simulation.trace.text()
    simulation.propose(leader, b"second " + b"x" * 20_000)
    simulation.run_for(0.1)
    assert "send buffer limit" in simulation.trace.text()
    simulation.heal()
    simulation.converge()


def test_partition_holds_back_the_rest_of_a_frame() -> None:
    simulation, leader, slow = formed()
    simulation.throttle(slow, 10_000)
    simulation.propose(leader, b"large " + b"x" * 20_000)
    simulation.run_for(1.0)
    simulation.one_way(leader, slow)
    simulation.run_for(3.0)
    assert sum(end.unsent.size for end in leader.ends.values()) > 9000
    simulation.heal()
    simulation.converge()
    assert has_register(slow)


@pytest.mark.medium
@pytest.mark.parametrize("is_starved", [False, True])
def test_time_passes_inside_the_turns_of_a_starved_process(is_starved: bool) -> None:
    simulation, leader, _ = formed()
    if is_starved:
        leader.starve(5.0, wait=2.0)
    simulation.workload.begin(20.0)
    simulation.run_for(5.0)
    assert ("applying commands blocked the event loop" in simulation.trace.text()) is is_starved


def test_healing_does_not_let_a_starved_process_run_before_the_time_that_it_has_seen() -> None:
    """Otherwise its clock would have jumped, and its keys would seem to expire early."""
    simulation, leader, _ = formed()
    began = simulation.timeline.now
    shown = leader.clock()
    leader.starve(5.0, wait=2.0)
    leader.preempt()
    lost = leader.clock() - shown
    assert lost > 0.1
    calls = []
    leader.recover()
    leader.submit(lambda: calls.append(simulation.timeline.now - began))
    simulation.run_for(3.0)
    assert calls == [pytest.approx(lost)]


def test_clock_runs_in_the_process_that_replaces_a_starved_one() -> None:
    simulation, leader, _ = formed()
    leader.starve(0.001, wait=2.0)
    leader.preempt()
    leader.crash()
    simulation.run_for(0.001)
    leader.start()
    began = leader.clock()
    simulation.run_for(0.1)
    assert leader.clock() - began == pytest.approx(0.1)


@pytest.mark.medium
@pytest.mark.raft_seeds(1)
def test_slow_links_and_starved_processes_break_no_invariant(raft_seed: int) -> None:
    faults = replace(CALM, slow_link=0.5, starve=0.3, crash=0.1, partition=0.1, trim=0.3, message_chaos=0.02)
    StrictSimulation(raft_seed, 3, faults=faults, keep=100).run(15.0)
