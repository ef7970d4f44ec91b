"""Warns before typed state outgrows the sizes of docs/limits.md."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator

__all__ = ["MAX_STATE_BYTES", "MAX_TABLES_BYTES", "SizeWatch"]

MAX_STATE_BYTES = 120_000_000
MAX_TABLES_BYTES = 180_000_000
"""The size in a snapshot of a million small records: in a `State`, and in shared dicts."""

_FIRST_WARNING = 0.75
"""The share of the limit at which the first warning comes."""

_GROWTH = 1.25
"""The factor by which a state must grow for the next warning."""

_log = logging.getLogger("raftfast.node")


class SizeWatch:
    """Measures one part of the snapshots that a node writes, compares or restores. Any thread may use it."""

    def __init__(self, name: str, limit: int) -> None:
        self._name = name
        self._limit = limit
        self._warn_at = _FIRST_WARNING * limit

    def measured(self, pieces: Iterable[bytes]) -> Iterator[bytes]:
        """Yields the pieces, and then logs a warning if they are too large."""
        size = 0
        for piece in pieces:
            size += len(piece)
            yield piece
        if size >= self._warn_at:
            self._warn_at = _GROWTH * size
            _log.warning(
                "the size of %s is %.0f MB; beyond %.0f MB, restarts and snapshots take too long: see docs/limits.md",
                self._name,
                size / 1e6,
                self._limit / 1e6,
            )
