"""Tests that cause each fault as a single step. Some also remove the rule that protects from the fault."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from raftfast.config import Config
from raftfast.core.member import Phase
from raftfast.errors import NodeClosed
from raftfast.messages import ReadIndexNo
from raftfast.records import StoredState
from raftfast.testing import CALM, Faults, SimulatedNode, Simulation, SimulationFailure
from raftfast.testing.checks.workload import Operation
from raftfast.testing.world.network import End
from raftfast.testing.world.simulated_disk import SimulatedDisk
from strict import StrictSimulation

pytestmark = pytest.mark.medium

SETTINGS = Config(node_timeout=1.0, max_append_bytes=1, max_inflight=1, disk_reserve_bytes=2000)


def formed(
    seed: int = 1, nodes: int = 3, faults: Faults = CALM
) -> tuple[Simulation, SimulatedNode, list[SimulatedNode]]:
    """Returns a cluster, its leader, and the other nodes."""
    simulation = StrictSimulation(seed, nodes, config=SETTINGS, faults=faults)
    simulation.form()
    leader = simulation.leader()
    assert leader is not None
    return simulation, leader, [node for node in simulation.nodes if node is not leader]


def wait(simulation: Simulation, holds: Callable[[], bool], limit: float = 20.0) -> None:
    assert simulation.run_until(holds, limit)


def write(simulation: Simulation, node: SimulatedNode, count: int = 1) -> list[Operation]:
    writes = [simulation.propose(node, b"r%d x" % number) for number in range(count)]
    wait(simulation, lambda: all(each.state == "done" for each in writes))
    return writes


def leads(node: SimulatedNode) -> bool:
    return node.member is not None and node.member.raft.is_leader


# ---------------------------------------------------------------------- links


def test_follower_that_receives_nothing_catches_up_after_the_fault() -> None:
    simulation, leader, (deaf, _) = formed()
    simulation.one_way(leader, deaf)
    index = write(simulation, leader)[0].index
    assert deaf.member is not None
    assert deaf.member.raft.last_applied < index
    simulation.heal()
    simulation.converge()


@pytest.mark.parametrize("half_open", [False, True])
def test_broken_links_are_replaced(half_open: bool) -> None:
    simulation, leader, (follower, _) = formed()
    before = {end.id for end in leader.ends.values()}
    assert (simulation.half_open if half_open else simulation.cut)(leader, follower) == 2
    wait(  # on a half-open link the other end sees no error, only silence
        simulation,
        lambda: any(end.id not in before for end in leader.ends.values() if end.other.site is follower),
    )
    write(simulation, follower)


def test_cut_link_of_a_client_delivers_nothing_after_a_lost_message(monkeypatch: pytest.MonkeyPatch) -> None:
    """TCP leaves no gap, also if the sender notices the cut while later messages are on their way."""
    simulation, sender, (receiver, _) = formed()
    end = next(end for end in sender.ends.values() if end.other.site is receiver)
    end.is_of_client = True
    network = simulation.network
    arrived: list[End] = []
    monkeypatch.setattr(SimulatedNode, "receive", lambda node, at, messages, part: arrived.append(at))
    network.send(end, [ReadIndexNo(1)])
    end.last_arrival += 0.2
    network.send(end, [ReadIndexNo(2)])
    end.swallows = True
    simulation.run_for(0.1)
    network.close(end, "reset")
    simulation.run_for(0.2)
    assert end.other not in arrived


# ---------------------------------------------------------------------- disks


def test_cluster_recovers_from_stalled_and_slow_disks() -> None:
    simulation, leader, others = formed()
    leader.stall_disk(30.0)
    blocked = simulation.propose(leader, b"r0 x")
    wait(simulation, lambda: blocked.state == "done")  # the others' copies are a majority
    for node in others:
        node.slow_disk(10.0)
    simulation.partition([leader, others[0]], [others[1]])
    simulation.propose(leader, b"r0 y")
    others[0].stall_disk(5.0)
    simulation.run_for(5.0)
    simulation.heal()
    simulation.converge()


def test_node_with_a_failed_disk_stops_and_answers_waiting_callers() -> None:
    simulation, _, (follower, _) = formed()
    follower.fail_disk()
    operation = simulation.propose(follower, b"r0 x")
    wait(simulation, lambda: not follower.is_up)
    assert operation.state in ("done", "unknown", "never")
    assert operation.state == "done" or isinstance(operation.error, NodeClosed)
    follower.start()
    simulation.converge()


def test_uncommitted_entries_are_not_copied_again_with_each_commit(monkeypatch: pytest.MonkeyPatch) -> None:
    copied = 0
    rewrite = SimulatedDisk.rewrite

    def counting(disk: SimulatedDisk, *args: Any, **kwargs: Any) -> None:
        nonlocal copied
        rewrite(disk, *args, **kwargs)
        copied += len(disk.lines) if disk is leader.disk else 0

    simulation = StrictSimulation(1, 2, config=replace(SETTINGS, rewrite_min_bytes=1000, rewrite_factor=0.1))
    simulation.form()
    leader = next(node for node in simulation.nodes if leads(node))
    monkeypatch.setattr(SimulatedDisk, "rewrite", counting)
    for node in simulation.nodes:
        node.slow_disk(1.0 if node is leader else 50.0)
    assert leader.member is not None
    raft = leader.member.raft
    leader.member.proposals.pace.next_entry = lambda: 1024  # without a window, the log gets long
    writes = [simulation.propose(leader, b"r0 " + b"x" * 100) for _ in range(300)]
    for _ in range(100):
        applied = raft.last_applied
        writes.append(simulation.propose(leader, b"r0 y"))
        wait(simulation, lambda: raft.last_applied > applied)  # noqa: B023
    assert raft.log.last_index - raft.last_applied > 100
    assert copied <= len(writes)


# ---------------------------------------------------------------------- processes and clocks


@pytest.mark.parametrize("seed", range(3))
def test_clocks_of_different_speed_break_no_invariant(seed: int) -> None:
    simulation, _, _ = formed(seed, 3, Faults(crash=0.1, partition=0.2, transfer=0.2, delay=0.01))
    for node, rate in zip(simulation.nodes, (0.1, 1.0, 5.0), strict=True):
        node.drift(rate)
    simulation.workload.begin(10.0)
    simulation.storm.begin()
    simulation.run_for(15.0)
    simulation.storm.end()
    simulation.workload.end()
    simulation.heal()
    simulation.converge()


def test_follower_that_needs_trimmed_entries_gets_a_snapshot() -> None:
    simulation, leader, (follower, _) = formed()
    follower.crash()
    write(simulation, leader, 5)
    leader.trim()
    assert leader.member is not None
    assert leader.member.raft.log.boundary_index == leader.member.raft.last_applied
    follower.start()
    simulation.converge()
    assert follower.member is not None
    assert follower.member.counters["snapshots_installed"] == 1


def test_leadership_can_be_transferred_to_a_chosen_node() -> None:
    simulation, leader, (wanted, _) = formed()
    leader.transfer(wanted.node_id)
    wait(simulation, lambda: simulation.leader() is wanted)
    write(simulation, leader)


# ---------------------------------------------------------------------- nodes that lose their data


@pytest.mark.parametrize("leading", [False, True])
def test_reset_node_is_forgotten_and_joins_again(leading: bool) -> None:
    simulation, leader, others = formed()
    node = leader if leading else others[0]
    before = node.node_id
    node.reset()
    wait(simulation, lambda: node.member is not None and node.member.phase is Phase.ALONE)
    assert node.node_id != before
    assert simulation.operators.lost == [before]
    simulation.converge()
    assert simulation.operators.lost == []
    assert node.is_member


def test_node_that_lost_its_folder_is_forgotten_and_joins_again() -> None:
    simulation, leader, (node, _) = formed()
    before = node.node_id
    write(simulation, leader, 3)
    node.wipe()
    node.start()
    assert node.node_id != before
    simulation.run_for(2.0)
    assert simulation.operators.lost == [before]
    simulation.forget(before)
    wait(simulation, lambda: simulation.operators.lost == [])
    simulation.converge()


def wiped_voter_and_a_leader_that_does_not_know_it(keeps_id: bool) -> Simulation:
    """Runs a cluster in which the leader and one voter have writes, and the voter loses its folder. The third node
    never had the writes, so only that voter could elect it. If `keeps_id`, the voter starts again with its old id."""
    simulation, leader, (wiped, behind) = formed()
    simulation.partition([leader, wiped], [behind])
    write(simulation, leader, 20)
    assert wiped.member is not None
    identity = wiped.member.identity
    wiped.wipe()
    if keeps_id:
        wiped.disk.stored = StoredState(nodes=(identity.record((), learner=False),), joining=True)
    leader.crash()
    wiped.start()
    simulation.network.unblock()
    leader.start()  # it no longer knows what the other node had acknowledged
    simulation.run_until(lambda: leads(leader), 5.0)
    simulation.partition([leader, wiped], [behind])
    simulation.run_until(lambda: wiped.member is not None and wiped.member.raft.log.last_index > 3, 2.0)
    leader.crash()
    simulation.network.unblock()
    simulation.run_for(10.0)
    leader.start()
    return simulation


def test_voter_that_lost_its_log_gets_a_new_id_and_elects_nobody() -> None:
    """PROTOCOL 8."""
    wiped_voter_and_a_leader_that_does_not_know_it(False).converge()


def test_voter_that_lost_its_log_but_kept_its_id_would_cause_data_loss() -> None:
    with pytest.raises(SimulationFailure, match="BrokenInvariant"):
        wiped_voter_and_a_leader_that_does_not_know_it(True)
