"""Finds out what a `default_factory` gives, and whether it gives that in every process and on every day."""

import gc
import sys
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context
from datetime import date
from functools import lru_cache
from types import FrameType, FunctionType
from typing import Any, NamedTuple

from .local_values import may_be_local
from .shapes import ABSENT

CONSTANT_FACTORIES = (list, dict, set, frozenset, tuple, deque, str, bytes, int, float, bool)

_CLOCK_STEP = 1e-5
"""Seconds between the two calls of a factory. Without a pause, `datetime.now` may give the same value twice."""

_BYSTANDERS = ("logging", "_strptime", "importlib")
"""The modules that ask the clock or chance for their own purposes."""


class Sample(NamedTuple):
    """Two results of a factory. They are ABSENT if it raises."""

    first: Any
    second: Any
    is_local: bool = False
    """Whether another process may get another result, even if these are equal: `int(time.time())`."""


def sample_of(factory: Callable[[], Any]) -> Sample:
    """Calls a factory twice, outside the caller's context, unless this process has done so before."""
    return (_sample if type(factory).__hash__ is not None else _sample.__wrapped__)(factory)


@lru_cache(maxsize=4096)
def _sample(factory: Callable[[], Any]) -> Sample:
    if factory in CONSTANT_FACTORIES:
        return Sample(factory(), factory())
    try:
        first, was_local = _watched(factory)
        time.sleep(_CLOCK_STEP)
        second, is_local = _watched(factory)
    except Exception:  # the field then has no default that raftfast can use
        return Sample(ABSENT, ABSENT)
    is_local &= was_local  # a signal handler may have run during one call
    # Calls from built-in code can't be watched, as in `partial(date.today)`.
    return Sample(first, second, is_local or (type(first) is date and not isinstance(factory, FunctionType)))


def _watched(factory: Callable[[], Any]) -> tuple[Any, bool]:
    """Returns a result of a factory, and whether it has asked the clock, chance or the process."""
    if sys.getprofile() is None:
        return _profiled(factory)
    with ThreadPoolExecutor(1) as thread:  # a profiler can't always be put back, but each thread has its own
        return thread.submit(_profiled, factory).result()


def _profiled(factory: Callable[[], Any]) -> tuple[Any, bool]:
    is_local = False

    def on_event(frame: FrameType, event: str, function: Any) -> None:
        nonlocal is_local
        if event == "c_call" and not str(frame.f_globals.get("__name__")).startswith(_BYSTANDERS):
            is_local |= may_be_local(function)

    def call() -> Any:
        collects = gc.isenabled()
        gc.disable()  # the calls of a finalizer would count as those of the factory
        sys.setprofile(on_event)
        try:
            return factory()
        finally:
            sys.setprofile(None)
            if collects:
                gc.enable()

    return Context().run(call), is_local
