"""What a node remembers of the time of commands (PROTOCOL 6.8)."""

from __future__ import annotations

import pytest

from raftfast.core.calls.cost import Cost

ORDER = b"state order [1]"
VISIT = b"state visit []"


def after_orders(count: int, seconds: float, cost: Cost | None = None) -> Cost:
    cost = cost or Cost()
    cost.has_kinds = True
    for _ in range(count):
        cost.on_slow(b"state order ", seconds)
        cost.on_entry([ORDER])
        cost.on_sample(1, seconds, seconds / 2)
    return cost


def test_cheap_commands_of_other_kinds_do_not_change_the_time_of_a_slow_one() -> None:
    cost = after_orders(3, 0.02)
    assert (cost.recent.each, cost.processor.each) == pytest.approx((0.02, 0.01))
    assert cost.fitting([VISIT] * 9, 0.05) == (9, 0)
    for _ in range(100):
        cost.on_entry([b"state count []", VISIT] * 500)
        cost.on_sample(1000, 0.01, 0.01)
    assert cost.recent.each == pytest.approx(1e-5)
    assert cost.fitting([b"state count []", ORDER, VISIT] * 9, 0.05) == (7, pytest.approx(0.04))


def test_first_command_fits_however_slow_it_is() -> None:
    assert after_orders(1, 0.5).fitting([ORDER] * 2, 0.05) == (1, 0.5)


def test_kind_that_was_slow_by_chance_is_forgotten() -> None:
    cost = after_orders(1, 0.02)
    cost.on_entry([ORDER] * 200)
    assert not cost.slow


def test_kind_that_becomes_slower_gets_its_new_time() -> None:
    cost = after_orders(300, 0.1, after_orders(1000, 0.001))
    assert cost.fitting([ORDER], 1)[1] == pytest.approx(0.1, rel=0.01)


def test_raw_commands_are_remembered_beyond_a_wave_of_cheap_ones() -> None:
    cost = Cost()
    for count, seconds in [(1, 0.02)] * 100 + [(100, 0.001)]:
        cost.on_sample(count, seconds, seconds)
    assert cost.recent.each < 0.001
    assert 0.008 < cost.fitting([b"x"], 1)[1] < 0.01


def raw_time_after(samples: list[tuple[int, float]]) -> float:
    """Returns the estimate after samples of a number of raw commands, and the seconds of each of them."""
    cost = Cost()
    for count, each in samples:
        cost.on_sample(count, count * each, count * each)
        cost.forget_cheap_commands()
    return cost.fitting([b"x"], 1)[1]


SLOW = [(1, 0.02)]
CHEAP = [(1, 1e-5)]


def test_kind_that_is_slow_again_forgets_the_cheap_commands_before() -> None:
    assert raw_time_after(SLOW * 10 + CHEAP * 400 + SLOW * 50) > 0.012


def test_estimate_stays_below_the_time_of_very_slow_commands_that_have_aged_the_cheap_ones() -> None:
    assert 0.15 < raw_time_after(SLOW * 10 + CHEAP * 400 + [(1, 0.2)] * 50) <= 0.2


def test_thousands_of_cheap_commands_still_count_after_a_slow_burst() -> None:
    assert raw_time_after(SLOW * 50 + CHEAP * 3000 + SLOW * 50) < 0.0011


@pytest.mark.parametrize("turn", [SLOW + CHEAP * 2, SLOW + CHEAP * 10, SLOW * 50 + [(130, 1e-5)]])
def test_steady_mix_keeps_its_mean_time(turn: list[tuple[int, float]]) -> None:
    mean = sum(count * each for count, each in turn) / sum(count for count, _ in turn)
    assert raw_time_after(turn * 300) == pytest.approx(mean, rel=0.2)
