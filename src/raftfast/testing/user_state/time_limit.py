"""Interrupts a call of the machine under test that does not end.

A signal also reaches a regular expression or a huge power, which let no other thread run. Its timer counts CPU time, so
a busy machine or a breakpoint fails no run.
"""

import signal
import threading
from collections.abc import Callable
from types import FrameType

from .comparison import MachineFault

SECONDS = 5.0


class Interrupted(MachineFault):
    """The time is over. The traceback shows where the call was."""


def _interrupt(number: int, frame: FrameType | None) -> None:
    raise Interrupted(f"did not end within {SECONDS:g} s of CPU time")


class TimeLimit:
    """Has no effect outside the main thread, which alone handles signals, or if a profiler uses SIGVTALRM."""

    def __init__(self) -> None:
        self._thread = None
        is_free = signal.getsignal(signal.SIGVTALRM) in (signal.SIG_DFL, _interrupt)
        if is_free and threading.current_thread() is threading.main_thread():
            signal.signal(signal.SIGVTALRM, _interrupt)
            self._thread = threading.get_ident()

    def run[**P, T](self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Calls a function. Raises Interrupted in it after `SECONDS`, and again if it catches that."""
        if self._thread != threading.get_ident():
            return function(*args, **kwargs)
        try:
            signal.setitimer(signal.ITIMER_VIRTUAL, SECONDS, SECONDS)
            return function(*args, **kwargs)
        finally:
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)
