"""Starts and measures a load on `workers/fixed_rate_process.py`. The parts of `fixed_rate.py` share this."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Sequence

from services import Group
from workers.fixed_rate_process import Outcomes

MEMBERS = range(3)
NEW_MEMBER = 3
RECOVERY_SECONDS = 2.0
"""How long the load goes on after a step, so that the calls which it has delayed count."""


def fill_and_age(group: Group, records: int) -> None:
    group.ask(group.leader(), "fill", 0, records)
    group.ask(group.leader(), "age", records)
    group.ask_all(group.founders, "catch_up", records)
    group.ask_all(group.founders, "compact")
    group.ask_all(group.founders, "wait_until_freed", records)


def begin_load(
    group: Group, rate: int, seconds: float, new_keys: range = range(1, 4), members: Sequence[int] = MEMBERS
) -> None:
    share = rate / len(members)
    stride = len(group.founders)
    group.ask_each({number: ("begin_load", share, seconds, new_keys[number::stride]) for number in members})


def end_load(group: Group, members: Sequence[int] = MEMBERS) -> list[Outcomes]:
    # A long answer blocks its member until it is read. So ask for none while the calls of others need that member.
    group.ask_all(members, "end_load")
    return group.ask_all(members, "outcomes")


def quantile_ms(outcomes: Sequence[Outcomes], share: float) -> float:
    """Returns the time that this share of the answered requests did not exceed, or NaN if none was answered."""
    times = sorted(seconds for each in outcomes for seconds in each.times)
    return 1e3 * times[math.ceil(share * len(times)) - 1] if times else math.nan


def add_member(group: Group) -> None:
    group.start([NEW_MEMBER])
    group.ask(NEW_MEMBER, "wait_for_leader")
    if not group.ask(NEW_MEMBER, "counter", "snapshots_installed"):
        raise RuntimeError("the new member has caught up without a snapshot: use more records")


class Measurement:
    """Measures the load that these members send from now on."""

    def __init__(self, group: Group, members: Sequence[int] = MEMBERS) -> None:
        self._group = group
        self._members = members
        self._compactions = sum(group.ask_all(members, "counter", "compactions"))
        self._term = max(group.ask_all(members, "term"))
        self.began = time.monotonic()

    def end(self) -> list[str]:
        """Waits for the end of the load. Returns the cells of `compaction` from "seconds" on."""
        outcomes = end_load(self._group, self._members)
        figures = (
            time.monotonic() - self.began,
            *(quantile_ms(outcomes, share) for share in (0.5, 0.99, 1)),
            sum(self._group.ask_all(self._members, "counter", "compactions")) - self._compactions,
            sum(each.refused + each.unknown for each in outcomes),
            max(self._group.ask_all(self._members, "term")) - self._term,
        )
        return [f"{figure:,.0f}" for figure in figures]


def measure_step(
    group: Group, step: Callable[[Group], None], rate: int, records: int, members: Sequence[int] = MEMBERS
) -> list[str]:
    """Takes a step while these members write existing records. Returns the cells of `Measurement.end`."""
    measurement = Measurement(group, members)
    begin_load(group, rate, 3600, range(records // 2, records), members)
    step(group)
    time.sleep(RECOVERY_SECONDS)
    group.ask_all(members, "stop_sending")
    return measurement.end()
