"""Limits the time that commands spend on preparing rows, because that work blocks the event loop."""

from __future__ import annotations

from collections.abc import Callable
from time import perf_counter

_SHARE = 0.2
_BURST_SECONDS = 0.02


class TimeBudget:
    """Allows work for `_SHARE` of the time. A rest saves up at most `_BURST_SECONDS`."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self.clock = clock
        self._rests_until = 0.0

    def allows(self, now: float) -> bool:
        """Returns whether work may begin at this time of `clock`. Call `charge` after the work."""
        return now >= self._rests_until

    def charge(self, began: float) -> None:
        """Counts the time since `began` as work."""
        rested = max(self._rests_until, began - _BURST_SECONDS / _SHARE)
        self._rests_until = rested + (self.clock() - began) / _SHARE


PROCESS_BUDGET = TimeBudget(perf_counter)
"""All fields and nodes of a process share it. With one budget each, five fields could take all the time."""
