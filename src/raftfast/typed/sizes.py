"""Warns before typed state outgrows the sizes of docs/limits.md."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator

__all__ = ["MAX_PLAIN_ITEMS", "MAX_STATE_BYTES", "MAX_TABLES_BYTES", "SizeWatch"]

MAX_STATE_BYTES = 120_000_000
MAX_TABLES_BYTES = 800_000_000
"""The size in a snapshot of a million small records in a `State`, and of five million in shared dicts."""

MAX_PLAIN_ITEMS = 1_000_000
"""The items in tables that are not packed. Python enlarges such a table in one step."""

_FIRST_WARNING = 0.75
"""The share of the limit at which the first warning comes."""

_GROWTH = 1.25
"""The factor by which a state must grow for the next warning."""

_log = logging.getLogger("raftfast.node")


class SizeWatch:
    """Measures one part of the snapshots that a node writes, compares or restores. Any thread may use it."""

    def __init__(self, name: str, limit: int, unit: str = "MB") -> None:
        """`unit` names a million of what is counted."""
        self._name = name
        self._limit = limit
        self._unit = unit
        self._warn_at = _FIRST_WARNING * limit

    def measured(self, pieces: Iterable[bytes]) -> Iterator[bytes]:
        """Yields the pieces, and then checks their size."""
        size = 0
        for piece in pieces:
            size += len(piece)
            yield piece
        self.check(size)

    def check(self, size: int) -> None:
        """Logs a warning if the size is near the limit, or has grown since the last warning."""
        if size >= self._warn_at:
            self._warn_at = _GROWTH * size
            _log.warning(
                "the size of %s is %s; beyond %s, restarts and snapshots take too long: see docs/limits.md",
                self._name,
                self._shown(size),
                self._shown(self._limit),
            )

    def _shown(self, size: int) -> str:
        return f"{round(size / 1e6, 1 if size < 1e7 else 0):g} {self._unit}"
