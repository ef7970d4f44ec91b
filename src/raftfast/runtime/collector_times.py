"""Tells when Python's garbage collector has run, so that no command or disk is blamed for its pauses."""

import gc
import time
from collections import deque

_totals: deque[tuple[float, float]] = deque(maxlen=2048)
"""Recent times, oldest first, each with the seconds of all collections until then."""


def note_collections() -> float:
    """Notes the seconds of all collections so far, and returns them. Call it at each timer."""
    total: float = sum(each["duration"] for each in gc.get_stats())
    _totals.append((time.monotonic(), total))
    return total


def was_collecting(seconds: float) -> bool:
    """Returns whether collections, in any thread, took more than half of the last `seconds`.

    It counts from the last note before that span, and so may include a collection that ended just before it.
    """
    since = time.monotonic() - seconds
    total = note_collections()  # so the next command of the same turn is not excused by these collections
    before = next((earlier for at, earlier in reversed(_totals.copy()) if at <= since), total)
    return total - before > seconds / 2
