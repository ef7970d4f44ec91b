"""Measures the steps of some work in allocated blocks, so that no test has to judge a time."""

from __future__ import annotations

import gc
import sys
from array import array
from collections.abc import Callable


def blocks_at_each_line(work: Callable[[], object]) -> array[int]:
    """Returns the allocated blocks at the points of `work` at which another thread could run."""
    gc.collect()  # or the garbage of earlier tests may be freed within one of the steps
    blocks = array("q", [sys.getallocatedblocks()])

    def count(*_: object) -> Callable[..., object]:
        blocks.append(sys.getallocatedblocks())
        return count

    tracer = sys.gettrace()
    sys.settrace(count)
    try:
        work()
    finally:
        sys.settrace(tracer)
    count()
    return blocks
