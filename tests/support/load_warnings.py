"""Leaves out the warnings that a node logs on a busy machine, so that a test can count all other lines."""

from __future__ import annotations

import re
from collections.abc import Iterable

__all__ = ["without_load_warnings"]

_LOAD_WARNING = re.compile("the disk was slow to store log entries|the event loop was blocked|blocked the event loop")


def without_load_warnings(lines: Iterable[str]) -> list[str]:
    """Returns the lines that do not report a slow disk or a blocked event loop."""
    return [line for line in lines if not _LOAD_WARNING.search(line)]
