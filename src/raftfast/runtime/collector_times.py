"""Records when Python's garbage collector runs, so that no command or disk is blamed for its pauses."""

import gc
import time
from collections import deque
from functools import cache, partial
from itertools import pairwise, repeat

_events: deque[tuple[str, float]] = deque(maxlen=2048)


def _recorder(phase: str) -> property:
    """Returns a property that appends `phase` and the time to `_events` whenever it is read."""
    return property(partial(next, map(_events.append, zip(repeat(phase), iter(time.monotonic, None)))))


@cache
def watch_collector() -> None:
    """Begins to record, for the rest of the process."""
    # The callback consists of built-ins. A Python function would run the handler of a signal that arrives during a
    # collection, and the collector would drop its KeyboardInterrupt or SystemExit.
    phases = type("Phases", (), {"start": _recorder("start"), "stop": _recorder("stop")})
    gc.callbacks.append(partial(getattr, phases()))


def was_collecting(seconds: float) -> bool:
    """Returns whether collections, in any thread, took more than half of the last `seconds`."""
    since = time.monotonic() - seconds
    spans = (end - max(began, since) for (phase, began), (_, end) in pairwise(_events.copy()) if phase == "start")
    return sum(span for span in spans if span > 0) > seconds / 2
