"""Counts the calls of Python functions. Unlike a time, that count does not depend on the machine."""

from __future__ import annotations

import gc
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any


@contextmanager
def called_functions() -> Iterator[list[str]]:
    """Gives a list that gets the name of each Python function that this thread calls or resumes in the block."""
    names: list[str] = []
    gc.disable()  # the collector runs callbacks and finalizers
    sys.setprofile(lambda frame, event, _: event == "call" and names.append(frame.f_code.co_qualname))
    try:
        yield names
    finally:
        sys.setprofile(None)
        gc.enable()
        del names[-2:]  # the end of the block


def python_calls(function: Callable[..., object], *arguments: Any) -> int:
    """Returns how many Python functions the second of two equal calls runs. The first one fills the caches."""
    function(*arguments)
    with called_functions() as names:
        function(*arguments)
    return len(names)
