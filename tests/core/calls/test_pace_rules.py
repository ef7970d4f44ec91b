"""Each rule of the window, step by step. The node timeout T is a second (PROTOCOL 6.8)."""

from __future__ import annotations

import pytest

from raftfast.config import Config
from raftfast.core.calls.pace import Pace

CHEAP = 1e-6


class Proposer:
    def __init__(self) -> None:
        self.pace = Pace(Config(node_timeout=1.0))
        self.now = 100.0
        self.rest(0)

    def apply(self, count: int, each: float, *, times: int = 1, is_own: bool = True, delay: float = 0.0) -> Proposer:
        for _ in range(times):
            if is_own:
                self.pace.on_answered(count, self.pace.busy_clock - delay)
            self.now += count * each
            self.pace.on_applied(count, count * each, count * each, self.now, False)
        return self

    def rest(self, seconds: float) -> None:
        self.now += seconds
        self.pace.tick(0, 0, self.now)

    @property
    def window(self) -> int:
        while self.pace.next_entry():
            self.pace.in_flight += 1
        window = self.pace.in_flight
        self.pace.in_flight = 0
        return window


def test_limits_begin_small_and_grow_only_with_measured_steps() -> None:
    proposer = Proposer()
    assert (proposer.window, proposer.pace.next_entry(), proposer.pace.weight([b"x"] * 3)) == (8, 8, 3)
    assert proposer.apply(1, CHEAP, times=2000).pace.next_entry() == 8
    assert proposer.window < 40
    assert proposer.apply(8, CHEAP).pace.next_entry() == 32


def test_node_without_an_answer_keeps_its_first_window() -> None:
    proposer = Proposer().apply(1000, CHEAP, is_own=False)
    assert (proposer.window, proposer.pace.next_entry()) == (8, 8)


def test_window_grows_only_as_far_as_it_is_used() -> None:
    assert 2500 < Proposer().apply(1000, CHEAP, times=100).window < 5000


def test_late_answers_narrow_a_window_that_is_not_used() -> None:
    proposer = Proposer().apply(5000, CHEAP)
    before = proposer.window
    assert proposer.apply(500, CHEAP, delay=0.5).window < before - 300


def test_list_after_a_short_rest_leaves_at_once_in_small_entries() -> None:
    proposer = Proposer().apply(5000, CHEAP)
    proposer.rest(0.7)
    assert proposer.pace.next_entry() == 1024
    before = proposer.window
    proposer.rest(0.1)
    assert proposer.window > before
    assert proposer.pace.next_entry() == 64
    proposer.rest(10)
    assert (proposer.window, proposer.pace.next_entry()) == (128, 32)


def test_window_fades_while_single_commands_go_on() -> None:
    proposer = Proposer().apply(5000, CHEAP)
    for _ in range(10):
        proposer.apply(1, CHEAP).rest(0.5)
    assert proposer.window < 150


def test_window_that_cheap_commands_have_earned_holds_few_slow_ones() -> None:
    proposer = Proposer().apply(5000, CHEAP).apply(100, 0.01, is_own=False)
    assert proposer.pace.weight([b"x"] * 21) > proposer.window


def test_window_of_few_commands_is_not_rounded_down() -> None:
    assert Proposer().apply(1, 0.035, is_own=False).window == 3


def test_entry_takes_five_milliseconds_of_processor_time() -> None:
    assert Proposer().apply(8, 0.001, times=10).pace.next_entry() == 5


def test_window_grows_with_answers_whose_step_is_too_short_to_measure() -> None:
    proposer = Proposer().apply(1000, CHEAP, is_own=False).apply(1, CHEAP)
    before = proposer.window
    assert proposer.apply(8, CHEAP).window > before


def test_entry_is_limited_by_the_clock_too() -> None:
    pace = Proposer().pace
    pace.on_applied(8, 0.04, 0.0, 1.0, False)
    assert pace.next_entry() == 4


@pytest.mark.parametrize(("proposers", "count"), [(1, 10), (5, 6)])
def test_slow_commands_fill_the_window_of_cheap_ones_by_their_time(proposers: int, count: int) -> None:
    proposer = Proposer().apply(1000, CHEAP)
    proposer.pace.proposers = proposers
    proposer.pace.cost.on_slow(b"S", 0.02)
    assert proposer.pace.weight([b"S"] * count) == pytest.approx(proposer.window, abs=1)
    assert proposer.pace.weight([b"x"] * 10) == 10


@pytest.mark.parametrize(("slow", "cheap"), [(1, 3), (100, 128)])
def test_cheap_list_after_slow_commands_soon_gets_the_whole_window(slow: int, cheap: int) -> None:
    pace = Proposer().apply(5000, CHEAP).pace
    commands = [b"x"] * 100
    for _ in range(slow):
        pace.cost.on_sample(1, 0.02, 0.02)
    pace.cost.on_sample(cheap - 1, CHEAP, CHEAP)
    assert pace.weight(commands) > 100
    pace.cost.on_sample(1, CHEAP, CHEAP)
    assert pace.weight(commands) == 100
    assert pace.cost.fitting(commands, pace.entry_seconds)[0] < 5


@pytest.mark.parametrize(("slow", "seconds", "most"), [(1, 0.02, 2), (10, 0.02, 4), (5, 0.1, 7)])
def test_cheap_list_between_slow_commands_needs_few_round_trips(slow: int, seconds: float, most: int) -> None:
    proposer = Proposer().apply(5000, CHEAP).apply(slow, seconds)
    pace = proposer.pace
    unsent = [b"x"] * 2000
    round_trips = 0
    while unsent:
        entries = []
        while unsent and (limit := pace.next_entry()):
            count, _ = pace.cost.fitting(unsent[:limit], pace.entry_seconds)
            weight = pace.weight(unsent[:count])
            entries.append((count, weight))
            pace.in_flight += weight
            del unsent[:count]
        for count, weight in entries:
            pace.in_flight -= weight
            proposer.apply(count, CHEAP)
        round_trips += 1
    assert round_trips <= most


@pytest.mark.parametrize(
    ("is_own", "seconds", "forgets"), [(True, 0.02, True), (False, 0.02, False), (True, 0.005, False)]
)
def test_who_forgets_the_cheap_commands_before_a_slow_burst(is_own: bool, seconds: float, forgets: bool) -> None:
    proposer = Proposer().apply(10, seconds).apply(200, CHEAP).apply(1, seconds, times=50, is_own=is_own)
    assert (proposer.pace.cost.slow_seconds([b"x"]) > seconds / 2) is forgets


def test_time_in_which_committed_entries_wait_counts_as_busy() -> None:
    pace = Proposer().pace
    for now, has_backlog in [(1.0, True), (2.0, False), (9.0, False)]:
        pace.on_applied(1, 0.25, 0.25, now, has_backlog)
    assert pace.busy_clock == 1.5


def test_time_for_an_answer_follows_the_longest_recent_delay() -> None:
    proposer = Proposer().apply(1, CHEAP).apply(1, CHEAP, delay=0.1).apply(1, CHEAP)
    assert proposer.pace.answer_time(1) == pytest.approx(0.2, abs=0.01)
    proposer.rest(3)
    assert proposer.pace.answer_time(1) < 0.01


def test_proposer_yields_only_while_it_is_asked_busy_and_served() -> None:
    proposer = Proposer().apply(1, 0.01, times=100)
    assert proposer.window
    proposer.pace.yields_until = proposer.now + 100
    assert not proposer.apply(1, 0.01).window
    assert proposer.apply(1, 0.01, times=60, is_own=False).window
    assert not proposer.apply(1, 5.0).window
    proposer.rest(0.25)
    assert proposer.window


@pytest.mark.parametrize(("last_applied", "last_index", "window"), [(4, 9, 3), (5, 9, 8), (4, 4, 8)])
def test_expired_commands_count_while_the_log_may_have_them(last_applied: int, last_index: int, window: int) -> None:
    proposer = Proposer()
    proposer.pace.on_expired(5, 5)
    proposer.pace.tick(last_applied, last_index, 0.0)
    assert proposer.window == window


def test_node_is_overloaded_sooner_if_other_proposers_keep_it_busy() -> None:
    proposer = Proposer()
    pace = proposer.pace
    pace.proposers = 3
    assert pace.is_overloaded(proposer.apply(1, 0.01, times=200).window + 1)
    proposer.rest(5)
    assert not pace.is_overloaded(proposer.window + 6)
    assert pace.is_overloaded(proposer.window + 7)


def test_node_that_is_far_behind_has_no_window_and_is_overloaded() -> None:
    proposer = Proposer()
    proposer.pace.is_far_behind = True
    assert not proposer.window
    assert proposer.pace.is_overloaded(0)
