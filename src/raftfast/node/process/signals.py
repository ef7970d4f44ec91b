"""Graceful stop on SIGTERM, for processes without a SIGTERM handler of their own.

Python already turns SIGINT into an exception, which closes everything on the way out. This module does the same for
SIGTERM, on an event loop and in threads.
"""

import asyncio
import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType

_TERMINATED = 128 + signal.SIGTERM
"""Exit code of a process killed by SIGTERM (128 + 15)."""


def exit_by_term() -> None:
    """Makes SIGTERM raise SystemExit in the main thread, unless the process handles SIGTERM itself.

    For blocking nodes.
    """
    if _is_unhandled():
        signal.signal(signal.SIGTERM, _exit)


def program_handles_term() -> bool:
    """Returns whether SIGTERM has a handler in Python that is not of this module."""
    handler = signal.getsignal(signal.SIGTERM)
    return callable(handler) and handler not in (_ours, _exit)


def _handlers() -> dict[int, Callable[[int, FrameType | None], object]]:
    """Returns the process's own handlers for SIGTERM and SIGINT. Empty outside the main thread."""
    if not in_main_thread():
        return {}
    found = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)}
    return {number: handler for number, handler in found.items() if callable(handler)}


@contextmanager
def followed_by(then: Callable[[], object]) -> Iterator[None]:
    """Calls `then` after the process's own handlers while the body runs.

    A web server's handler only notes the signal and waits for the application to start; `then` can end that start.
    """
    before = _handlers()

    def received(number: int, frame: FrameType | None) -> None:
        before[number](number, frame)
        then()

    try:
        for number in before:
            signal.signal(number, received)
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def leave() -> None:
    """Raises SystemExit with the exit code of a process killed by SIGTERM."""
    raise SystemExit(_TERMINATED)


def in_child() -> None:
    """Restores the default effect of SIGTERM in a forked child."""
    if signal.getsignal(signal.SIGTERM) in (_ours, _exit):
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


def in_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


def _is_unhandled() -> bool:
    return in_main_thread() and signal.getsignal(signal.SIGTERM) is signal.SIG_DFL


class GracefulTerm:
    """Makes SIGTERM cancel the task that called `arm`. If that task has ended, SIGTERM has its default effect.

    Does nothing outside the main thread, or if the process handles SIGTERM itself, even if it installs its handler
    later.
    """

    def __init__(self) -> None:
        self._armed = False
        self._received = False

    def arm(self) -> None:
        """Starts handling SIGTERM for the current task, which must call `leave` later."""
        task = asyncio.current_task()
        loop = asyncio.get_running_loop()
        if task is None or not _is_unhandled():
            return

        def received() -> None:
            if signal.getsignal(signal.SIGTERM) is _ours:
                self._received = True
                if not task.cancel():
                    self.disarm()
                    signal.raise_signal(signal.SIGTERM)
                    os._exit(_TERMINATED)  # the kernel drops a signal without a handler if this is process 1

        loop.add_signal_handler(signal.SIGTERM, received)
        signal.signal(signal.SIGTERM, _ours)  # marks the handler as ours; the loop still gets the signal
        self._armed = True

    def disarm(self) -> None:
        """Stops handling SIGTERM."""
        if self._armed and signal.getsignal(signal.SIGTERM) is _ours:
            asyncio.get_running_loop().remove_signal_handler(signal.SIGTERM)
        self._armed = False

    def leave(self) -> None:
        """Stops handling SIGTERM.

        Raises SystemExit if it was received, so that the surrounding code is cleaned up too.
        """
        self.disarm()
        if self._received:
            leave()

    def in_child(self) -> None:
        """Detaches a forked child from the parent's event loop, which its signals would otherwise stop."""
        if self._armed:
            self._armed = False
            signal.set_wakeup_fd(-1)
            in_child()


def _ours(number: int, frame: FrameType | None) -> None:
    """Does nothing: the event loop receives the signal through its wake-up descriptor."""


def _exit(number: int, frame: FrameType | None) -> None:
    leave()
