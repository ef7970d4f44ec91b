"""Warns the program of a call that may not do what it means."""

from __future__ import annotations

import warnings

from .command_context import IS_UPDATING_STATE

__all__ = ["warn_caller"]


def warn_caller(text: str) -> None:
    """Gives a RuntimeWarning, unless a command is applied: the members may have different filters."""
    if not IS_UPDATING_STATE.get():
        warnings.warn(text, RuntimeWarning, stacklevel=2)
