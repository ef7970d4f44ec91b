"""Which wall time the cluster takes to be right. The simulator tries the rules in whole clusters."""

from __future__ import annotations

from raftfast.typed.containers.tables.origins import Origin

DAY = 86400.0
RIGHT = Origin(100 * DAY, 50.0)


def test_date_that_stays_behind_for_a_week_counts_as_right() -> None:
    assert RIGHT.followed(DAY, DAY, 50 + 6.9 * DAY, is_set_back=False) == RIGHT
    assert RIGHT.followed(DAY, DAY, 50 + 7.1 * DAY, is_set_back=False) == (DAY, 50 + 7.1 * DAY)


def test_one_wrong_clock_in_a_bare_quorum_moves_nothing() -> None:
    assert RIGHT.followed(DAY, RIGHT.seconds, 60.0, is_set_back=False) == (RIGHT.seconds, 60.0)
    assert RIGHT.followed(RIGHT.seconds, 200 * DAY, 60.0, is_set_back=False) == (RIGHT.seconds, 60.0)


def test_clocks_that_are_slightly_behind_lose_only_that_much_of_a_downtime() -> None:
    marked = RIGHT.seconds - 5
    assert RIGHT.followed(marked, marked, 60.0, is_set_back=False) == RIGHT
    assert RIGHT.downtime(marked, marked + 3600) == 3595
