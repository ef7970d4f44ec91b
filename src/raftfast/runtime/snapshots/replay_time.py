"""Estimates how long a start would take to apply the entries after the stored state."""

_MAX_WAIT_FOR_CORE = 0.25
"""If a step waits for more seconds than this, the rest counts as the time of its commands."""


class ReplayTime:
    """Adds up the steps in which the member has applied entries.

    The clock alone overestimates: a busy member often waits for a core, or for another thread. The processor time alone
    misses an `apply` that waits for a database. The first kind of wait hits single steps, and the second kind recurs.
    So a wait counts as far as the step before has waited too, and with a quarter at least.
    """

    def __init__(self) -> None:
        self.seconds = 0.0
        self._last_wait = 0.0

    def on_applied(self, seconds: float, busy: float) -> None:
        """Adds a step that has taken `seconds` by the clock, and `busy` seconds of processor time."""
        if busy >= seconds:
            self.seconds += seconds
            self._last_wait = 0.0
            return
        wait = seconds - busy
        self.seconds += busy + max(min(wait, self._last_wait), wait / 4, wait - _MAX_WAIT_FOR_CORE)
        self._last_wait = wait
