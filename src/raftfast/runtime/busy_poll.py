"""Keeps the event loop awake for the moment in which the answer to a read usually arrives.

If the members are near each other, waking the caller's core takes a quarter of the time of a read.
"""

from __future__ import annotations

from collections.abc import Callable
from time import perf_counter

__all__ = ["BusyPoll"]

MAX_POLL_SECONDS = 250e-6
"""How long one poll may keep the event loop from sleeping."""

MAX_SKIPS = 1023
"""Requests that may go without a poll after one that was in vain."""


class BusyPoll:
    """Has a callback ready in each pass of the event loop, so that the loop checks its sockets without sleeping.

    Other callbacks and tasks run as usual. Each poll in a row that is in vain doubles the number of requests that go
    without one. So distant members and a busy machine cost almost no processor time.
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
        self._deadline: float | None = None
        self._backoff = 0
        self._skips = 0

    def on_request(self) -> None:
        """Polls until `is_answered` returns true, unless a poll is running or the last ones were in vain."""
        if self._skips:
            self._skips -= 1
        elif self._deadline is None:
            self._deadline = self._clock() + MAX_POLL_SECONDS
            self._soon(self._poll)

    def _poll(self) -> None:
        if self._is_answered():
            self._backoff = 0
        elif self._deadline is not None and self._clock() < self._deadline:
            self._soon(self._poll)
            return
        else:
            self._backoff = min(2 * self._backoff + 1, MAX_SKIPS)
        self._skips = self._backoff
        self._deadline = None
