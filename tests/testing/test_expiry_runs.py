"""Expiry in the simulator. It must notice a key that ends early or too late, and a quorum that answers no read."""

from __future__ import annotations

from itertools import count
from typing import Any
from unittest.mock import patch

import pytest
from broken_rules import detected_if, leader_first, with_and_without_rule

from raftfast.core.member import Member
from raftfast.typed.containers.dicts import SharedDict
from raftfast.typed.containers.tables.downtime import Downtime
from raftfast.typed.containers.tables.origins import Origin
from scenarios.expiry import DAY, HOUR, Expiry
from scenarios.service import Service

pytestmark = [pytest.mark.medium, pytest.mark.raft_seeds(1)]

NO_READ = "of a sound quorum answers no awaited read"
EARLY = "(a key ends|a job starts) .* s early"


@pytest.mark.parametrize("nodes", [1, 3])
def test_drawn_troubles(raft_seed: int, nodes: int) -> None:
    Expiry(raft_seed, nodes).run()


def _wait_in_spite_of_refusals(self: Downtime, term: int, error: Exception) -> None:
    self._failures.note(error)


@with_and_without_rule
@pytest.mark.parametrize("nodes", [1, 3])
def test_full_disks_block_no_read_after_a_restart(raft_seed: int, nodes: int, is_broken: bool) -> None:
    run = Expiry(raft_seed, nodes)
    with detected_if(is_broken, Downtime, "_on_failure", _wait_in_spite_of_refusals, NO_READ), run.running():
        run.write([600.0, DAY])
        run.fill_disks(run.nodes)
        run.stop_all()
        run.start_all(after=HOUR)
        assert len(run.keys) == 2
        run.free_disks()
        run.check_reads()
        assert len(run.keys) == 1


@with_and_without_rule
def test_reads_work_if_the_leader_stops_during_the_stop_of_another_voter(raft_seed: int, is_broken: bool) -> None:
    run = Expiry(raft_seed, 5)
    with detected_if(is_broken, Member, "begin_stop", lambda *_: None, NO_READ), run.running():
        run.write([DAY])
        run.simulation.run_for(3.0)  # all have the same log, so the lowest id is the leader's first choice
        leader, *followers = leader_first(run.simulation)
        slow = min(followers, key=lambda node: node.node_id)
        run.stop_slowly(slow)
        run.simulation.run_for(0.5)
        leader.stop_gracefully(0.5)
        run.simulation.run_for(0.2)
        assert slow.stopping
        run.outlast(slow)


def _boot(run: Expiry, behind: float, after: float = 0.1) -> None:
    run.stop_all()
    for node in run.nodes:
        run.set_date(node, -behind)
    run.start_all(after=after)


def _take_any_date(self: Origin, earliest: float, latest: float, now: float, **_: Any) -> Origin:
    return Origin(latest, now)


@with_and_without_rule
@pytest.mark.parametrize("dates", [[2 * DAY], [9 * DAY, 2 * DAY]], ids=["one", "two"])
def test_old_dates_at_boot_end_nothing(raft_seed: int, dates: list[float], is_broken: bool) -> None:
    run = Expiry(raft_seed)
    with detected_if(is_broken, Origin, "followed", _take_any_date, EARLY), run.running():
        run.write([DAY])
        for behind in (*dates, 0.0):
            _boot(run, behind)
        assert len(run.keys) == 1


@with_and_without_rule
def test_downtime_before_an_old_date_does_not_age_later_keys(raft_seed: int, is_broken: bool) -> None:
    run = Expiry(raft_seed, 1)
    with detected_if(is_broken, Origin, "is_old_date", lambda *_: False, EARLY), run.running():
        run.write([0.5])
        run.simulation.run_for(3.0)
        run.check_reads()
        assert not run.keys
        _boot(run, 2 * DAY, after=HOUR)
        run.write([600.0])
        _boot(run, 0.0)
        assert len(run.keys) == 1


@with_and_without_rule
def test_old_dates_of_followers_under_a_running_leader_end_nothing(raft_seed: int, is_broken: bool) -> None:
    run = Expiry(raft_seed)
    with detected_if(is_broken, Origin, "followed", _take_any_date, EARLY), run.running():
        run.write([DAY])
        leader = run.leader()
        run.reboot_followers(2 * DAY)
        assert run.leader() is leader
        _boot(run, 0.0)
        assert len(run.keys) == 1


@pytest.mark.parametrize("correction", ["old date, in a restart", "old date, while running", "ahead, while running"])
def test_downtime_counts_again_after_a_correction(raft_seed: int, correction: str) -> None:
    run = Expiry(raft_seed, 1)
    with run.running():
        run.write([1.5 * HOUR])
        if correction.startswith("old date"):
            _boot(run, 2 * DAY)
        else:
            run.set_date(run.nodes[0], 2 * DAY)
            run.simulation.run_for(1.0)
        if correction.endswith("restart"):
            _boot(run, 0.0)
        else:
            run.correct_dates()
        run.simulation.run_for(1.0)
        _boot(run, 0.0, after=HOUR)
        assert len(run.keys) == 1
        _boot(run, 0.0, after=HOUR)
        assert not run.keys


@with_and_without_rule
def test_first_read_after_an_outage_finds_no_overdue_key(raft_seed: int, is_broken: bool) -> None:
    run = Expiry(raft_seed)
    with detected_if(is_broken, Origin, "downtime", lambda *_: 0.0, "reads a key that is .* overdue"), run.running():
        run.write([600.0])
        run.stop_all()
        run.start_all(after=HOUR)
        assert not run.keys


def _lose_the_quorum(run: Expiry, seconds: float) -> None:
    """Leaves one member running, which then leads. It has restarted, so its own count of each lifetime is too long."""
    leader, survivor, other = leader_first(run.simulation)
    survivor.crash()
    survivor.start()
    run.check_reads(12.0)
    other.crash()
    run.write([DAY])  # with the longer log, only the survivor can be elected
    leader.crash()
    run.simulation.run_for(seconds)
    other.start()


@with_and_without_rule
def test_first_read_after_a_lost_quorum_finds_no_overdue_key(is_broken: bool) -> None:
    run = Expiry(1)
    overdue = "reads a key that is .* overdue"
    with detected_if(is_broken, Downtime, "_has_just_served", lambda *_: True, overdue), run.running():
        run.write([20.0])
        run.simulation.run_for(15.0)
        _lose_the_quorum(run, 12.0)
        run.expect_sweep()
        run.check_reads(12.0)
        assert len(run.keys) == 1


def test_reads_after_a_usual_failover_wait_for_no_search_of_all_keys() -> None:
    run = Expiry(1)
    with run.running():
        run.write([DAY])
        run.simulation.run_for(3.0)
        with patch.object(Downtime, "_end_overdue") as search:
            run.leader().crash()
            run.check_reads(12.0)
        search.assert_not_called()


@pytest.mark.parametrize(("ttl", "marks"), [(DAY, range(50, 90)), (None, [0])])
def test_leader_writes_few_marks_while_nothing_changes(ttl: float | None, marks: Any) -> None:
    simulation = Expiry(1, 1).simulation
    simulation.form()
    service = Service(simulation.nodes[0], count(1 << 40).__next__)
    ages = service.access.tables.ages
    seen = {0}
    try:
        service.loop.spawn(SharedDict(service.access, "dict:d", int).set("key", 1, ttl=ttl))
        simulation.run_until(lambda: seen.add(ages.rev), 200.0)
    finally:
        service.loop.end()
    assert len(seen) - 1 in marks
