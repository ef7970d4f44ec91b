"""Warns before typed state outgrows the sizes of docs/limits.md."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import is_dataclass
from typing import Any, NamedTuple

from .state.plan import Plan
from .values.counting import count_records
from .values.losses import shapes_inside
from .values.records import RecordShape, only_slots
from .values.shapes import Shape, shown
from .values.unions import UnionShape

__all__ = ["MAX_PLAIN_ITEMS", "MAX_STATE_BYTES", "MAX_TABLES_BYTES", "NameWatch", "RecordWatch", "SizeWatch"]

MAX_STATE_BYTES = 120_000_000
MAX_TABLES_BYTES = 800_000_000
"""The size in a snapshot of a million small records in a `State`, and of five million in shared dicts."""

MAX_NAMES = 100_000
"""The tables. A snapshot visits each of them on the event loop."""

MAX_PLAIN_ITEMS = 1_000_000
"""The items in tables that are not packed. Python enlarges such a table in one step."""

MAX_FLAT_RECORDS = 1_000_000
MAX_RECORDS = 250_000
MAX_NESTED_RECORDS = 100_000
MAX_SLOW_RECORDS = 50_000
"""The records in a `State`: flat ones with slots, other flat ones, those with a container, and slow ones.

A snapshot writes the whole text of a slow record while calls wait.
"""

_FEW_RECORDS = 100
"""Fewer records of a class than this don't count, because finding their limit costs more than reading them."""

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
        if self._is_due(size):
            _log.warning(
                "the size of %s is %s; beyond %s, restarts and snapshots take too long: see docs/limits.md",
                self._name,
                self._shown(size),
                self._shown(self._limit),
            )

    def _is_due(self, size: float) -> bool:
        if size < self._warn_at:
            return False
        self._warn_at = _GROWTH * size
        return True

    def _shown(self, size: int) -> str:
        return f"{round(size / 1e6, 1 if size < 1e7 else 0):g} {self._unit}"


class NameWatch(SizeWatch):
    """Checks the number of tables."""

    def __init__(self) -> None:
        super().__init__("the shared counters, dicts, sets, queues and locks", MAX_NAMES)

    def check(self, size: int) -> None:
        if self._is_due(size):
            _log.warning(
                "%s use %s names. Beyond %s, snapshots can make calls fail and cause elections: "
                "use the keys of one dict instead, and its add() to count; see docs/limits.md",
                *(self._name, f"{size:,}", f"{self._limit:,}"),
            )


class _Records(NamedTuple):
    """The records of one class in one field."""

    field: str
    kind: str
    number: float
    limit: int
    cure: str


class RecordWatch(SizeWatch):
    """Estimates the records of a `State`. Each one takes a share of the limit that depends on its class."""

    def __init__(self, plan: Plan) -> None:
        super().__init__(plan.name, 1)
        self._fields = {name: form.shape for name, form in plan.fields.items() if form.builder.records}

    def check_fields(self, values: dict[str, Any]) -> None:
        """Warns as `check` does, and names the largest part and its cure. The estimate never raises."""
        try:
            parts = [
                _Records(name, record.adapter.kind.__name__, number, *_limit_and_cure(record, shape))
                for name, shape in self._fields.items()
                for record, number in count_records(shape, values[name]).items()
                if number >= _FEW_RECORDS
            ]
        except Exception as error:  # such as that of a property; a snapshot or restore is worth more than a warning
            _log.warning("the records of %s can't be counted: %r", self._name, error)
            return
        share = sum(part.number / part.limit for part in parts)
        if self._is_due(share):
            largest = max(parts, key=lambda part: part.number / part.limit)
            _log.warning(
                "%s.%s holds about %s records of the class %s, and the State is at %.0f %% of its limit. Beyond that, "
                "its pauses can make calls fail and cause elections: %s; see docs/limits.md",
                *(self._name, largest.field, f"{float(f'{largest.number:.2g}'):,.0f}", shown(largest.kind)),
                *(100 * share, largest.cure),
            )


def _limit_and_cure(record: RecordShape, field: Shape) -> tuple[int, str]:
    """Returns how many such records a `State` can hold in a field of this shape, and how to hold more."""
    move = "move the field into a shared dict"
    inside = {record, *shapes_inside(record)}
    unions = [each for each in (field, *shapes_inside(field)) if isinstance(each, UnionShape)]
    if not record.adapter.has_attributes or any(each in inside or record in shapes_inside(each) for each in unions):
        return MAX_SLOW_RECORDS, move
    if any(kind in (list, dict, set, frozenset, deque) for each in inside for kind in each.kinds):
        return MAX_NESTED_RECORDS, move
    if only_slots(record.kind, list(record.fields)):
        return MAX_FLAT_RECORDS, move
    if record.kind.__dictoffset__ and (is_dataclass(record.kind) or hasattr(record.kind, "__attrs_attrs__")):
        return MAX_RECORDS, f"declare the class and its bases with slots=True, or {move}"
    return MAX_RECORDS, move
