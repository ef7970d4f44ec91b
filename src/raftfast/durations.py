"""Durations in public calls: a number of seconds or a `timedelta`. Behind the call, each is a plain float."""

import math
from datetime import timedelta
from numbers import Real

Duration = float | timedelta
"""A number of seconds, or a `timedelta`."""


def checked_seconds(name: str, duration: Duration, *, allow_zero: bool = False, is_timeout: bool = False) -> float:
    """Returns the argument `name` in seconds. Raises ValueError if it is no positive and finite duration.

    A timeout may also be infinite, 0 or negative, because callers compute it from a deadline that may have passed.
    """
    seconds = duration if type(duration) is float else _seconds(duration)
    if 0 < seconds < math.inf or (allow_zero and seconds == 0) or (is_timeout and not math.isnan(seconds)):
        return seconds
    wanted = "a" if is_timeout else "0 or a positive" if allow_zero else "a positive"
    raise ValueError(f"{name} must be {wanted} number of seconds or timedelta, not {duration!r}")


def checked_timeout(name: str, timeout: Duration | None) -> float | None:
    """Returns a timeout in seconds, or None if there is none. Raises ValueError."""
    return None if timeout is None else checked_seconds(name, timeout, is_timeout=True)


def _seconds(duration: object) -> float:
    """Returns NaN for anything that is no duration."""
    if isinstance(duration, (float, int, Real)):  # `Real` alone is slow to check
        try:
            return float(duration)
        except OverflowError:
            return math.nan
    return duration.total_seconds() if isinstance(duration, timedelta) else math.nan
