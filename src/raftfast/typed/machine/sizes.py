"""Warns before typed state outgrows the sizes of docs/limits.md."""

import logging
import math
from collections import Counter, OrderedDict, deque
from collections.abc import Iterable, Iterator
from dataclasses import is_dataclass
from datetime import time, timedelta
from typing import Any, NamedTuple

from raftfast.extensions import COMPILED
from raftfast.typed.state.kept_causes import usual_cause
from raftfast.typed.state.plan import Plan
from raftfast.typed.values.builtin_types import Flags, HookShape
from raftfast.typed.values.counting import count_values
from raftfast.typed.values.inner_shapes import shapes_inside
from raftfast.typed.values.records import RecordShape, only_slots
from raftfast.typed.values.shapes import (
    CollectionShape,
    ConvertedShape,
    DictShape,
    OptionalShape,
    ScalarShape,
    Shape,
    shown,
)
from raftfast.typed.values.singles import is_single
from raftfast.typed.values.unions import UnionShape

_SLOWDOWN = 1 if COMPILED else 10
"""The pure package takes about so many times as long for a snapshot or a restore."""

MAX_STATE_BYTES = 120_000_000 // _SLOWDOWN
MAX_TABLES_BYTES = 800_000_000 // _SLOWDOWN
"""The size in a snapshot of a million small records in a `State`, and of five million in shared dicts."""

MAX_LARGE_KEYS = 10_000_000 if COMPILED else 250_000
MAX_LARGE_STATE_BYTES = 1_700_000_000 if COMPILED else 43_000_000
"""The keys in all `LargeDict`s of a `State`, and the size of such a `State` in a snapshot.

The pure package keeps the keys in a dict, which Python resizes in one step.
"""

MAX_NAMES = 100_000
"""The tables. A snapshot visits each of them on the event loop."""

MAX_PLAIN_ITEMS = 1_000_000 // _SLOWDOWN
"""The items in tables that are not packed. Python enlarges such a table in one step."""

MAX_SCALARS = 2_000_000 // _SLOWDOWN
MAX_FLAT_RECORDS = 1_000_000 // _SLOWDOWN
MAX_RECORDS = 250_000 // _SLOWDOWN
MAX_NESTED_RECORDS = 100_000 // _SLOWDOWN
MAX_SLOW_RECORDS = 50_000 // _SLOWDOWN
MAX_HOOKED_VALUES = 20_000 // _SLOWDOWN
"""The records or other values in a `State`, for each row of docs/reference/sizes.md. All give a similar pause.

A snapshot writes the whole text of a slow record while calls wait. It also runs both functions of each hook then.
"""

MAX_KEPT_ROWS = 10_000 // _SLOWDOWN
"""The values of `LargeDict`s that stay objects. A snapshot visits them while calls wait, some one by one."""

_SAMPLED_PAGES = 32

_FEW_RECORDS = 100
"""Fewer records of a class than this don't count, because finding their limit costs more than reading them."""

_MANY_IN_A_VALUE = 50
"""With so many items under one key, a `LargeDict` would make commands far slower: it decodes the whole value."""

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
        return f"{round(size / 1e6, 2 if size < 1e6 else 1 if size < 1e7 else 0):g} {self._unit}"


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
    """The records or other values of one class in one field."""

    field: str
    kind: str
    number: float
    limit: float
    cure: str


class RecordWatch(SizeWatch):
    """Estimates the values of a `State`. Each one takes a share of the limit that depends on its class."""

    def __init__(self, plan: Plan) -> None:
        super().__init__(plan.name, 1)
        self._plan = plan
        plain = {name: form.shape for name, form in plan.fields.items() if name not in plan.large}
        self._fields = {name: shape for name, shape in plain.items() if not is_single(shape)}
        layouts = {name: form.index_layout for name, form in plan.large.items()}
        self._weights = {name: 1 + (len(each.orders) if each else 0) for name, each in layouts.items()}
        """Each index adds about as much to a restore as the rows do."""
        unit = "million keys and index entries" if any(layouts.values()) else "million keys"
        self._large_keys = SizeWatch(" and ".join(f"{plan.name}.{name}" for name in plan.large), MAX_LARGE_KEYS, unit)

    def check_fields(self, values: dict[str, Any]) -> None:
        """Warns as `check` does, and names the largest part and its cure. The estimate never raises."""
        self._large_keys.check(sum(weight * len(values[name]) for name, weight in self._weights.items()))
        try:
            parts = [part for name, field in self._fields.items() for part in _records_in(name, field, values[name])]
            parts += [part for name in self._plan.large for part in _kept_in(self._plan, name, values[name])]
        except Exception as error:  # such as that of a property; a snapshot or restore is worth more than a warning
            _log.warning("the records of %s can't be counted: %r", self._name, error)
            return
        share = sum(part.number / part.limit for part in parts)
        if self._is_due(share):
            largest = max(parts, key=lambda part: part.number / part.limit)
            number = sum(part.number for part in parts if (part.field, part.kind) == (largest.field, largest.kind))
            _log.warning(
                "%s.%s holds about %s %s, and the State is at %.0f %% of its limit. Beyond that, "
                "its pauses can make calls fail and cause elections: %s; "
                "see docs/limits.md and docs/reference/sizes.md",
                *(self._name, largest.field, f"{float(f'{number:.2g}'):,.0f}", largest.kind),
                *(100 * share, largest.cure),
            )


def _records_in(name: str, field: Shape, value: object) -> Iterator[_Records]:
    """Yields the estimates for one field."""
    numbers = count_values(field, value)
    has_long_values = isinstance(value, dict) and max(numbers.values(), default=0) >= _MANY_IN_A_VALUE * len(value)
    for (shape, holder), number in numbers.items():
        if number >= _FEW_RECORDS:
            yield _Records(name, _plural(shape), number, *_limit_and_cure(shape, holder, field, has_long_values))


def _kept_in(plan: Plan, name: str, large: Any) -> list[_Records]:
    """Returns the estimates for the values of a `LargeDict` that stay objects. They cost what a plain field does."""
    numbers = sorted(large._pages.kept_pages)
    sample = numbers[:: 1 + len(numbers) // _SAMPLED_PAGES]
    kept = {key: row.value for number in sample for _, key, row in large._pages.kept_rows(number)}
    if not kept:
        return []
    cause = usual_cause(plan, name, large._pages, kept.values())
    cure = f"they can't be kept serialized, because most have {cause}"
    parts = [_Records(name, "values as objects", len(kept), MAX_KEPT_ROWS, cure)]
    parts += _records_in(name, plan.large[name].shape, kept)
    return [part._replace(number=part.number * len(numbers) / len(sample), cure=cure) for part in parts]


def _plural(shape: Shape) -> str:
    if isinstance(shape, RecordShape):
        return f"records of the class {shown(shape.adapter.kind.__name__)}"
    return f"values of the type {shown(shape.name)}"


def _limit_and_cure(shape: Shape, holder: Shape | None, field: Shape, has_long_values: bool) -> tuple[float, str]:
    """Returns how many such values a `State` can hold in a field of this shape, and how to hold more."""
    if not isinstance(field, DictShape):
        cure = "move the field into a shared dict"
    elif isinstance(shape, ConvertedShape | RecordShape) and shape in (field.key, *shapes_inside(field.key)):
        cure = "use strings or numbers as keys"
    elif has_long_values:
        cure = "give each inner item a key of its own in a new raftfast.LargeDict, which is slow with long values"
    else:
        cure = "declare the field as a raftfast.LargeDict"
    if isinstance(shape, RecordShape):
        return _record_limit_and_cure(shape, field, cure)
    return _value_limit(shape, holder), cure


def _record_limit_and_cure(record: RecordShape, field: Shape, cure: str) -> tuple[int, str]:
    inside = {record, *shapes_inside(record)}
    unions = [each for each in (field, *shapes_inside(field)) if isinstance(each, UnionShape)]
    if not record.adapter.has_attributes or any(each in inside or record in shapes_inside(each) for each in unions):
        return MAX_SLOW_RECORDS, cure
    if any(kind in (list, dict, set, frozenset, deque) for each in inside for kind in each.kinds):
        return MAX_NESTED_RECORDS, cure
    has_only_scalars = all(isinstance(each, ScalarShape | OptionalShape) for each in shapes_inside(record))
    if only_slots(record.kind, list(record.fields)):
        return MAX_FLAT_RECORDS if has_only_scalars else MAX_RECORDS, cure
    if record.kind.__dictoffset__ and (is_dataclass(record.kind) or hasattr(record.kind, "__attrs_attrs__")):
        cure = f"declare the class and its bases with slots=True, or {cure}"
    return MAX_RECORDS if has_only_scalars else MAX_NESTED_RECORDS, cure


def _value_limit(shape: Shape, holder: Shape | None) -> float:
    """Returns the limit for values that are no records. `holder` is their container or union, or None in a field."""
    kind = shape.kinds[0]
    if kind in (deque, OrderedDict, Counter):
        return math.inf if holder is None else MAX_NESTED_RECORDS  # its record has that limit already
    if kind is time or isinstance(shape, Flags):
        return MAX_NESTED_RECORDS
    if isinstance(shape, ConvertedShape) and kind is not timedelta:
        return MAX_SLOW_RECORDS if isinstance(shape, HookShape) and shape.hook.is_lossless else MAX_HOOKED_VALUES
    if holder is None:
        return math.inf  # the limit of its record includes it
    is_sorted_in_pause = isinstance(holder, CollectionShape) and holder.is_set and shape.as_is not in (str, int)
    if is_sorted_in_pause or isinstance(holder, UnionShape):
        return MAX_NESTED_RECORDS
    if kind in (list, dict, set, frozenset) or holder.kinds[0] in (OrderedDict, Counter):
        return MAX_RECORDS
    if not isinstance(shape, ScalarShape):
        return MAX_FLAT_RECORDS
    return math.inf if holder.kinds[0] in (list, tuple, deque) else MAX_SCALARS  # a sequence is quick to read
