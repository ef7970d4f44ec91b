"""The window of proposers, in a model: one queue of entries that all nodes apply, behind a link (PROTOCOL 6.8)."""

from __future__ import annotations

from collections import deque

import pytest

from raftfast.config import Config
from raftfast.core.calls.pace import Pace

T = 1.5


class Model:
    """The first `active` proposers always have more commands."""

    def __init__(self, proposers: int, round_trip: float = 0.001) -> None:
        self.paces = [Pace(Config(node_timeout=T)) for _ in range(proposers)]
        for pace in self.paces:
            pace.proposers = proposers
        self.active = proposers
        self.round_trip = round_trip
        self.is_noticed = False
        self.now = 0.0
        self.log: deque[tuple[float, float, int, int]] = deque()

    def run(self, seconds: float, cost: float) -> tuple[list[float], float]:
        """Returns the share of the capacity that each proposer has got, and the longest time of an entry."""
        shares = [0.0] * len(self.paces)
        longest = tick_at = 0.0
        end = self.now + seconds
        while self.now < end:
            for number, pace in enumerate(self.paces):
                if self.now >= tick_at:
                    if self.is_noticed:
                        pace.yields_until = self.now + T / 4
                    pace.tick(0, 0, self.now)
                while number < self.active and (count := pace.next_entry()):
                    pace.in_flight += count
                    self.log.append((self.now, pace.busy_clock, number, count))
            tick_at = self.now + T / 10 if self.now >= tick_at else tick_at
            if not self.has_backlog():
                self.now += 0.001
                continue
            sent_at, busy_at, number, count = self.log.popleft()
            self.now += count * cost
            self.paces[number].on_answered(count, busy_at)
            self.paces[number].in_flight -= count
            for pace in self.paces:
                pace.on_applied(count, count * cost, count * cost, self.now, self.has_backlog())
            shares[number] += count * cost / seconds
            longest = max(longest, self.now - sent_at)
        return shares, longest

    def has_backlog(self) -> bool:
        return bool(self.log) and self.log[0][0] + self.round_trip <= self.now


@pytest.mark.medium
@pytest.mark.parametrize("cost", [2e-6, 1e-4, 5e-3])
@pytest.mark.parametrize(("proposers", "round_trip"), [(1, 0.001), (3, 0.001), (1, 0.08), (20, 0.001)])
def test_cluster_is_busy_and_its_backlog_is_short(proposers: int, round_trip: float, cost: float) -> None:
    model = Model(proposers, round_trip)
    assert model.run(2, cost)[1] < T
    shares, longest = model.run(2, cost)
    assert sum(shares) > 0.9
    assert longest < T / 4


def test_proposer_that_comes_late_gets_its_share() -> None:
    model = Model(3)
    model.active = 1
    model.run(2, 5e-4)
    model.active = 3
    model.run(2, 5e-4)
    assert min(model.run(2, 5e-4)[0]) > 0.3


@pytest.mark.medium
@pytest.mark.parametrize(("before", "after"), [(1e-4, 1e-3), (5e-3, 2e-6)])
def test_window_follows_the_cost_of_commands(before: float, after: float) -> None:
    model = Model(3)
    model.run(2, before)
    assert model.run(3, after)[1] < 2 * T
    shares, longest = model.run(1, after)
    assert sum(shares) > 0.9
    assert longest < T / 4


def test_burst_after_a_pause_does_not_rely_on_the_cheap_commands_before_it() -> None:
    model = Model(3)
    model.run(0.5, 2e-6)
    model.active = 0
    model.run(8, 2e-6)
    model.active = 3
    assert model.run(6, 5e-3)[1] < 2 * T


def test_cheap_commands_of_a_quiet_time_do_not_widen_the_limits() -> None:
    model = Model(1)
    model.run(1, 1e-3)
    model.active = 0
    model.run(1, 1e-3)
    (pace,) = model.paces
    for second in range(10_000):
        pace.on_applied(1, 1e-5, 1e-5, model.now + second, False)
    assert pace.next_entry() <= 5


def test_proposers_leave_time_for_a_member_that_falls_behind_but_do_not_stop() -> None:
    model = Model(3)
    model.is_noticed = True
    model.run(2, 5e-4)
    assert 0.55 < sum(model.run(6, 5e-4)[0]) < 0.8


@pytest.mark.parametrize(("command_seconds", "expected"), [(0.1, 0.1), (5.0, 0.5)])
def test_long_list_is_allowed_the_time_of_one_entry_and_at_most_half_of_t(command_seconds, expected) -> None:
    pace = Pace(Config(node_timeout=1.0))
    pace.on_applied(1, command_seconds, command_seconds, now=10.0, has_backlog=False)
    assert pace.answer_time(1000) == pytest.approx(expected)
