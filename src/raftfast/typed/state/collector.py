"""Lets Python's garbage collector visit a large state once after it was read, and not again and again meanwhile.

A full collection is due whenever the oldest generation has grown by a quarter. Only collections of the middle
generation make it grow, so these are put off. The collections of the youngest objects go on.
"""

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from raftfast.process_hooks import IN_FORKED_CHILD

_SELDOM = 2003
"""Allows over a million new objects. It is no larger, because some of the program's own garbage waits as well."""

_MAX_FULL_THRESHOLD = 100
"""A program with a larger third threshold avoids long collections. The incremental collector reports 0."""

_MIN_GROWTH = 5
"""If the heap has grown by less, a full collection could spend most of its time on the program's other objects.

The growth includes strings and flat records, which the collector does not visit.
"""

_usual = gc.get_threshold()[1]


@contextmanager
def only_young_collections() -> Iterator[None]:
    """Any thread may use it. If blocks overlap, the other collections resume when the first one ends."""
    global _usual
    young, middle, full = gc.get_threshold()
    if not 0 < full <= _MAX_FULL_THRESHOLD:
        yield
        return
    if middle < _SELDOM:
        _usual = middle
        gc.set_threshold(young, _SELDOM, full)
    blocks = sys.getallocatedblocks()
    try:
        yield
        # The number of young collections does not tell the growth: none runs in compiled code.
        if young and gc.isenabled() and sys.getallocatedblocks() > _MIN_GROWTH * blocks:
            gc.collect()  # Python would visit the state twice: in the middle generation, and then in the oldest
    finally:
        _resume()


def _resume() -> None:
    young, middle, full = gc.get_threshold()
    factor, rest = divmod(middle, _SELDOM)  # the program may have multiplied the threshold meanwhile
    if not rest:  # otherwise it has set its own
        gc.set_threshold(young, factor * _usual, full)


IN_FORKED_CHILD.append(_resume)
