"""Puts off Python's full garbage collections while a state is read.

One is due whenever the number of objects has grown by a quarter, so they would visit the new records again and again.
The collections of young objects go on.
"""

from __future__ import annotations

import gc
import os
from collections.abc import Iterator
from contextlib import contextmanager

__all__ = ["no_full_collections"]

_SELDOM = 1009
"""Allows millions of new objects. It is no larger, because a program may read it meanwhile, and keep or multiply it."""

_usual = gc.get_threshold()[2]


@contextmanager
def no_full_collections() -> Iterator[None]:
    """Any thread may use it. If blocks overlap, the collections resume when the first one ends."""
    global _usual
    young, middle, full = gc.get_threshold()
    if full < _SELDOM:
        _usual = full
        gc.set_threshold(young, middle, _SELDOM)
    try:
        yield
    finally:
        _resume()


def _resume() -> None:
    young, middle, full = gc.get_threshold()
    if full == _SELDOM:  # otherwise the program has set its own threshold meanwhile
        gc.set_threshold(young, middle, _usual)


os.register_at_fork(after_in_child=_resume)
