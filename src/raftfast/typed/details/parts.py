"""Replaces parts of a value."""

from collections.abc import Callable
from itertools import starmap
from operator import setitem
from typing import Any

from raftfast.typed.values.records import RecordShape


def with_parts(
    value: Any, record: RecordShape | None, new: dict[Any, Any], put: Callable[[Any, Any, Any], object] = setitem
) -> Any:
    """Returns a value with `new` parts, by their field, index or key. An immutable container becomes another object.

    `record` is the value's shape if it is a record. `put` sets an item of any other mutable value.
    """
    if record is not None:
        return record.adapter.fill(value, record.adapter.values(value) | new)
    if isinstance(value, tuple):
        return tuple.__new__(type(value), starmap(new.get, enumerate(value)))
    if isinstance(value, frozendict):
        return frozendict.__new__(type(value), dict(frozendict.items(value)) | new)
    for step, part in new.items():
        put(value, step, part)
    return value
