"""Returns to the system the memory that the log no longer needs.

The entries lie all over the heap, and glibc by itself returns only the heap's end. So a member would keep the memory of
its longest log for good.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from raftfast import portable

from .jobs import Jobs

_MIN_BYTES = 16 << 20
_UNUSED_SECONDS = 10.0
"""So many bytes must have been unused for so long. Memory that comes back costs a page fault for each page."""

_MAX_TIME_SHARE = 1 / 1000
"""Other threads can't allocate while their heap is searched, and that takes long if the program has fragmented it."""


@dataclass(eq=False)
class FreedMemory:
    """Follows the size of one member's log in memory."""

    _jobs: Jobs
    _clock: Callable[[], float]
    _most_bytes: int = 0
    """The largest size since memory was last returned."""
    _needed_at: float = 0.0
    _not_before: float = -math.inf

    def tick(self, log_bytes: int, now: float) -> None:
        self._most_bytes = max(self._most_bytes, log_bytes)
        if self._most_bytes - log_bytes < _MIN_BYTES:
            self._needed_at = now
        elif now >= max(self._needed_at + _UNUSED_SECONDS, self._not_before):
            self._most_bytes = log_bytes
            self._not_before = math.inf
            self._jobs.run("state", self._return, partial(self._on_returned, now))

    def _return(self) -> float:
        """Returns how many seconds it has taken. Runs in the "state" worker."""
        began = self._clock()
        portable.return_freed_memory()
        return self._clock() - began

    def _on_returned(self, ordered_at: float, seconds: float) -> None:
        self._not_before = ordered_at + seconds / _MAX_TIME_SHARE
