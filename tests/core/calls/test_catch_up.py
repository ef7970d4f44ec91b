"""When a late process asks for time, in a model of a cluster at full load (PROTOCOL 6.8)."""

from __future__ import annotations

import pytest

from raftfast.config import Config
from raftfast.core.calls.catch_up import CatchUp


class Process:
    """The cluster commits 100 entries in a heartbeat, or 70 if this process asks for time."""

    def __init__(self, behind: int) -> None:
        self.catch_up = CatchUp(Config(node_timeout=1.0))
        self.now = 0.0
        self.applied = 0
        self.committed = behind

    def run(self, heartbeats: int, speed: int, *, has_load: bool = True) -> int:
        """Applies `speed` entries in each heartbeat. Returns in how many of them the process has asked."""
        asked = 0
        for _ in range(heartbeats):
            self.now += 0.1
            self.committed += has_load * (70 if self.catch_up.asks else 100)
            count = min(speed, self.behind)
            self.applied += count
            self.catch_up.applied_entries += count
            self.catch_up.tick(self.applied, self.committed, self.committed, self.now, keeps_up=self.behind < 1000)
            asked += self.catch_up.asks
        return asked

    @property
    def behind(self) -> int:
        return self.committed - self.applied

    @property
    def renews(self) -> bool:
        return self.now < self.catch_up.renews_until


def test_process_with_the_usual_backlog_does_not_ask() -> None:
    process = Process(150)
    assert process.run(50, 100) == 0
    process.now += 2  # a stall
    assert process.renews


@pytest.mark.parametrize("behind", [300, 30_000])
def test_process_asks_until_it_has_caught_up(behind: int) -> None:
    process = Process(behind)
    process.run(behind // 30, 100)
    assert process.behind < 200
    assert process.renews
    assert process.run(50, 100) == 0


@pytest.mark.parametrize(("speed", "has_load"), [(0, False), (0, True), (65, True)])
def test_process_that_is_too_slow_asks_for_one_trial(speed: int, has_load: bool) -> None:
    process = Process(2000)
    assert 20 <= process.run(500, speed, has_load=has_load) <= 21
    assert not process.renews


def test_process_is_not_judged_while_it_keeps_up() -> None:
    assert Process(300).run(60, 65) == 58


def test_snapshots_give_a_slow_process_no_further_trials() -> None:
    process = Process(2000)
    process.run(19, 30)
    for _ in range(10):
        process.catch_up.suspend(is_installing=True)
        process.applied = process.committed
        assert process.run(30, 30) <= 1


def test_process_that_was_slow_asks_again_once_that_would_help() -> None:
    process = Process(2000)
    process.run(50, 30)
    process.run(400, 90)
    assert process.behind < 300


def test_process_that_has_caught_up_in_a_quiet_time_asks_at_once_after_a_stall() -> None:
    process = Process(2000)
    process.run(30, 0)
    process.applied = process.committed
    assert process.run(200, 100, has_load=False) == 0
    process.committed += 2000
    assert process.run(5, 100) == 3


def test_pause_does_not_count_against_a_process() -> None:
    process = Process(2000)
    process.run(10, 100)
    process.catch_up.suspend(is_installing=False)
    assert not process.catch_up.asks
    process.now += 3
    process.committed += 3000
    assert process.run(50, 100) == 50
