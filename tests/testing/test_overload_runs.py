"""Overload in the simulator: commands take time, and each check fails if the rule that it guards is taken out."""

from __future__ import annotations

from contextlib import nullcontext
from typing import Any
from unittest.mock import patch

import pytest
from broken_rules import detected_if, with_and_without_rule

from raftfast import Config
from raftfast.core.calls.catch_up import CatchUp
from raftfast.core.calls.cost import Cost
from raftfast.core.calls.flow_control import FlowControl
from raftfast.core.calls.pace import Pace
from raftfast.core.calls.proposals import Proposals
from raftfast.core.calls.unsent_calls import UnsentCalls
from raftfast.core.calls.unused_sessions import UnusedSessions
from raftfast.core.consensus.following import FollowerRules
from raftfast.core.consensus.leading import Leadership
from raftfast.core.member import Member
from raftfast.runtime.facts import NodeFacts
from raftfast.testing import CALM, Faults, SimulatedNode, SimulationFailure
from scenarios.client_runs import CHEAP_MARK
from scenarios.overload import Overload, _command
from strict import StrictSimulation

pytestmark = pytest.mark.medium


def test_commands_take_virtual_time_and_timers_run_between_them() -> None:
    simulation = StrictSimulation(1, config=Config(node_timeout=1.0), faults=CALM)
    simulation.form()
    leader = simulation.leader()
    leader.command_seconds = 0.3
    follower = next(node for node in simulation.nodes if node is not leader)
    for number in range(20):
        simulation.propose(follower, b"r%d x" % number)
        simulation.run_for(0.01)
    simulation.run_for(4.0)
    assert 10 <= len(leader.state_machine.values) <= 15
    assert simulation.leader() is leader


def test_slow_burst_after_cheap_ones_has_no_unknown_outcome() -> None:
    simulation = StrictSimulation(1, config=Config(node_timeout=1.0), faults=CALM)
    simulation.form()
    for seconds, count in [(1e-6, 100)] * 3 + [(0.003, 700)]:
        for node in simulation.nodes:
            node.command_seconds = seconds
        calls = [simulation.propose(node, b"r x") for node in simulation.nodes for _ in range(count)]
        simulation.run_for(4.0)
    assert {call.state for call in calls} == {"done", "never"}


@pytest.mark.parametrize("seed", range(4))
def test_hundreds_of_earlier_cheap_commands_do_not_hide_a_slow_burst(seed: int) -> None:
    run = Overload(seed)
    simulation = run.simulation

    def send_mostly_cheap_ones() -> None:
        for node in (*simulation.nodes, *simulation.clients):
            node.command_seconds = 0.02
        for key, count in [("slow", 10), (CHEAP_MARK.decode(), 120)] * 8:
            for _ in range(count):
                simulation.propose(simulation.leader(), _command(key=key))
            simulation.run_for(0.5)

    run.run(send_mostly_cheap_ones, run.check_mixed_costs)


def test_fault_slows_commands_and_the_cluster_recovers() -> None:
    simulation = StrictSimulation(1, faults=Faults(overload=1.0))
    simulation.run(6.0)
    assert max(node.processor_clock() for node in simulation.nodes) > 1.0


@pytest.mark.slow
@pytest.mark.raft_seeds(1)
def test_cluster_passes_all_checks(raft_seed: int) -> None:
    Overload(raft_seed).run()


def with_clients() -> Overload:
    run = Overload(0)
    run.simulation._client_count = 2
    return run


def feed_client(run: Overload, member: SimulatedNode) -> SimulatedNode:
    """Starts a client again, so that this member sends it a snapshot and then feeds it."""
    client = run.simulation.clients[0]
    client.crash()
    client.home = member
    refused = run.simulation.network.refused
    refused.update((client.number, other.number) for other in run.simulation.nodes if other is not member)
    client.start()
    run.simulation.run_for(1.0)
    refused.clear()
    assert client.member.upstreams.serving.info.node_id == member.node_id
    return client


def _ignores_clients(
    self: FlowControl, now: float, *, is_from_client: bool = False, real: Any = FlowControl.on_lag_notice
) -> None:
    if not is_from_client:
        real(self, now, is_from_client=False)


@pytest.mark.parametrize(
    ("stall", "is_ignored", "failure"),
    [
        (0.32, False, ""),  # too short to ask for time, so the lag stays
        (0.7, False, ""),
        (0.7, True, "stays behind, and gets only"),
        (1.5, True, "stays behind after a stall"),
    ],
)
def test_late_client_passes_only_if_the_others_slow_down_when_it_asks(
    monkeypatch: pytest.MonkeyPatch, stall: float, is_ignored: bool, failure: str
) -> None:
    if is_ignored:
        monkeypatch.setattr(FlowControl, "on_lag_notice", _ignores_clients)
    run = with_clients()

    def stall_client_of_follower() -> None:
        run.check_late_process(feed_client(run, run._leader_first()[1]), stall)

    with pytest.raises(SimulationFailure, match=failure) if failure else nullcontext():
        run.run(stall_client_of_follower)


@pytest.mark.raft_seeds(1)
@with_and_without_rule
def test_stalled_follower_keeps_its_lock_by_renewals_that_it_has_not_applied(raft_seed: int, is_broken: bool) -> None:
    run = Overload(raft_seed)
    slow_down = run._slow_down

    def stall_before_a_renewal() -> None:
        follower = run._leader_first()[1]

        def slow_down_and_wait() -> None:
            slow_down()
            leases = next(each.young_leases for each in run._services if each.node is follower)
            (lease,) = {*leases.sent, *leases.older}
            until = lease._until
            assert run.simulation.run_until(lambda: lease._until > until, 5.0)
            run.simulation.run_for(0.6)  # the stall begins 0.5 s later, and renewals are 1.33 s apart

        run._slow_down = slow_down_and_wait
        run.check_late_process(follower, 1.5)

    with detected_if(is_broken, NodeFacts, "applies_late", False, "a stall has cost a service its lock"):
        run.run(stall_before_a_renewal)


def test_disk_stays_full_although_its_voter_deletes_a_snapshot() -> None:
    run = with_clients()

    def fill_disk_with_snapshot() -> None:
        full = run._leader_first()[1]
        run.simulation.padding = 30_000
        for _ in range(10):  # the log in memory loses the entries after the stored state, so a client needs a new file
            run.simulation.propose(full, _command(20_000))
            run.simulation.run_for(0.1)
        feed_client(run, full)
        assert full.disk.snapshot_bytes > 30_000
        run.check_full_voter(full)
        assert full.disk.snapshot_bytes == 0

    run.run(fill_disk_with_snapshot)


def _moves_oldest_back(self: UnsentCalls, now: float) -> None:
    if self.queue.calls and self.longest_wait(now) > 3:
        call = next(iter(self.queue))
        call.began_at = now
        self.queue.calls.move_to_end(call)


@pytest.mark.parametrize("is_broken", [False, True])
@pytest.mark.parametrize("is_client", [False, True])
def test_session_passes_only_if_its_commands_keep_their_place(
    monkeypatch: pytest.MonkeyPatch, is_client: bool, is_broken: bool
) -> None:
    if is_broken:
        monkeypatch.setattr(UnsentCalls, "_free_oldest", _moves_oldest_back)
    run = with_clients()

    def check() -> None:
        follower = run._leader_first()[1]
        run.check_session_order(feed_client(run, follower) if is_client else follower, 7.0)

    with pytest.raises(SimulationFailure, match="lost its order") if is_broken else nullcontext():
        run.run(check, run.check_restarts)


def _counts_all_that_answer(self: Leadership, number: int, _: int, real: Any = Leadership.able_to_commit) -> set[str]:
    return real(self, number, 0)


def _keeps_ended(self: Proposals, proposal: Any, error: Exception, real: Any = Proposals._fail) -> None:
    vars(self).setdefault("kept", []).append(proposal)
    real(self, proposal, error)


def _ignores_disk(self: Member, now: float, real: Any = Member._send_proposals) -> None:
    with patch.object(self.shortage, "low_disk_reason", ""):
        real(self, now)


BROKEN = {
    "no window": (Pace, "next_entry", lambda _: 1, "peak", "under load"),
    "no window before a change": (Pace, "next_entry", lambda _: 1, "change_in_peak", "a change under load"),
    "forgets slow commands": (Cost, "_add", lambda *_: None, "mixed_costs", "load"),
    "never asks for time": (CatchUp, "tick", lambda *_, **__: None, "late_process", "stays behind"),
    "no timing": (Cost, "on_sample", lambda *_: None, "peak", "load"),
    "renewals queue": (UnsentCalls, "overtaking", lambda *_: nullcontext(), "peak", "its lock"),
    "takes all": (FollowerRules, "_can_take", lambda raft, lines: raft.has_space(lines), "slow_voter", "bytes of log"),
    "sends while behind": (Member, "_is_far_behind", lambda *_: False, "voter_far_behind", "holds up a lock"),
    "sends while full": (Member, "_send_proposals", _ignores_disk, "full_voter", "holds up a lock|call ends as"),
    "counts a full voter": (Leadership, "able_to_commit", _counts_all_that_answer, "full_voter", "after a change"),
    "keeps ended calls": (Proposals, "_fail", _keeps_ended, "outage", "calls that have ended"),
    "closes no session": (UnusedSessions, "_close", lambda *_: None, "restarts", "sessions stay open"),
}


@pytest.mark.parametrize("rule", BROKEN)
def test_simulator_detects_a_broken_rule(monkeypatch: pytest.MonkeyPatch, rule: str) -> None:
    where, name, broken, check, reason = BROKEN[rule]

    def run_some() -> None:
        for seed in range(20):  # a check draws its situation, and some rules matter in only half of them
            run = Overload(seed)
            run.run(getattr(run, f"check_{check}"))

    monkeypatch.setattr(where, name, broken)
    with pytest.raises(SimulationFailure, match=reason):
        run_some()
