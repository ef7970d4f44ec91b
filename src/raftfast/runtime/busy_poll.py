"""Keeps the event loop awake for the moment in which the answer to a read usually arrives.

If all members are on one machine, waking the caller's core takes more than a quarter of the time of a read, and about
as much processor time as the poll. Over a network, the poll would take longer and save no more.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from time import perf_counter

__all__ = ["BusyPoll"]

MAX_POLL_SECONDS = 500e-6
"""How long one poll may keep the event loop from sleeping."""

MAX_SKIPS = 1023
"""Requests that may go without a poll after one has timed out."""


class BusyPoll:
    """Has a callback ready in each pass of the event loop, so that the loop checks its sockets without sleeping.

    Other callbacks and tasks run as usual. If a poll times out, the next requests go without one. Their number doubles
    with each timeout in a row, so polling costs almost nothing on a busy machine.
    """

    def __init__(
        self,
        soon: Callable[[Callable[[], None]], object],
        is_answered: Callable[[], bool],
        clock: Callable[[], float] = perf_counter,  # the clock of an event loop may count only milliseconds
    ) -> None:
        self._soon = soon
        self._is_answered = is_answered
        self._clock = clock
        self._is_polling = False
        self._deadline = 0.0
        self._backoff = 0
        self._skips = 0

    def on_request(self) -> None:
        """Polls until `is_answered` returns true, unless a poll is running or the last one has timed out."""
        if self._skips:
            self._skips -= 1
        elif not self._is_polling:
            self._is_polling = True
            self._deadline = self._clock() + MAX_POLL_SECONDS
            self._soon(self._poll)

    def _poll(self) -> None:
        if self._clock() >= self._deadline:  # also with an answer, because another process may have kept the core
            self._backoff = min(2 * self._backoff + 1, MAX_SKIPS)
        elif self._is_answered():
            self._backoff = 0
        else:
            os.sched_yield()  # the member that answers may wait for this core
            self._soon(self._poll)
            return
        self._skips = self._backoff
        self._is_polling = False
