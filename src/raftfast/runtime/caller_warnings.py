"""Warns at the line of the program that has called raftfast, also from the thread of a blocking node."""

from __future__ import annotations

import sys
import warnings
from contextvars import ContextVar
from types import FrameType

from .command_context import IS_UPDATING_STATE

__all__ = ["CALLING_THREAD", "warn_caller"]

CALLING_THREAD = ContextVar("raftfast.calling_thread", default=0)
"""The id of the thread that waits for the running task."""

_BETWEEN = frozenset({"raftfast", "asyncio", "collections", "contextlib", "threading"})
"""The packages whose frames lie between the program and the code that warns."""


def warn_caller(text: str) -> None:
    """Gives a RuntimeWarning, which Python shows once for each line and text. A filter may raise it instead.

    If the program passes a call straight to `gather` or the like, the warning names the line that runs the event loop.
    Does nothing while a command is applied, because the members may have different filters.
    """
    if IS_UPDATING_STATE.get():
        return
    own = sys._getframe(1)
    frame = _of_program(own) or _of_program(sys._current_frames().get(CALLING_THREAD.get())) or own
    module = frame.f_globals.get("__name__", "<string>")
    registry = frame.f_globals.setdefault("__warningregistry__", {})
    warnings.warn_explicit(text, RuntimeWarning, frame.f_code.co_filename, frame.f_lineno, module, registry)


def _of_program(frame: FrameType | None) -> FrameType | None:
    while frame is not None and not _is_of_program(frame):
        frame = frame.f_back
    return frame


def _is_of_program(frame: FrameType) -> bool:
    return str(frame.f_globals.get("__name__")).partition(".")[0] not in _BETWEEN
