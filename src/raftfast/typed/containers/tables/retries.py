"""When a queue tries a job again: the pause after each attempt, and the last attempt.

`job_tables` moves the job accordingly. All members must compute the same pause, so a change needs a new level.
"""

from typing import NamedTuple

PAUSE = 1.0
MAX_PAUSE = 300.0
"""The defaults of `SharedQueue.take`, in seconds."""

FIRST = "first"
LAST = "last"
"""Instead of the seconds of a pause: the job is the first that is due, or it has had its last attempt."""

_MAX_DOUBLINGS = 100


class RetryPolicy(NamedTuple):
    """The arguments of `SharedQueue.take`. `max_attempts` is 0 if there is no limit."""

    ttl: float
    max_attempts: int
    pause: float
    max_pause: float

    def pause_after(self, attempt: int) -> str:
        """Returns the seconds for which a job pauses if this attempt fails, or LAST."""
        if 0 < self.max_attempts <= attempt:
            return LAST
        return repr(min(self.pause * (1 << min(attempt - 1, _MAX_DOUBLINGS)), self.max_pause))
