"""Decides which records the compiled codec may hide from Python's garbage collector.

A full collection visits each record and blocks the event loop meanwhile, only to look for cycles. So the codec hides
the *flat* records of a `State` when it writes or reads a snapshot. Their hints allow only numbers, strings, times,
enums, tuples and other flat records, and they really hold nothing else. A hidden record is still freed with its last
reference.

A cycle through a hidden record would never be freed. So a class is hidden only if its records can't get further
attributes: see `expose`. If a program forces one on a frozen record from outside, the next snapshot reveals the record.
"""

from collections.abc import Iterable
from enum import Enum
from inspect import ismemberdescriptor
from pathlib import PurePath
from uuid import UUID

from .inner_shapes import shapes_inside
from .records import RecordShape, is_frozen_with_dict

LASTING = (Enum, UUID, PurePath)
"""The classes of values that the collector knows, but that never refer to a record."""

EXPOSED: set[type] = set()
"""The classes whose records are never hidden."""

_HARMLESS = {*vars(object), "__dict__", "__weakref__", "__annotate_func__", "__replace__", "__post_init__"}
"""The methods of a plain dataclass. The codec itself sees what `__post_init__` has added to a record."""


def expose(records: Iterable[RecordShape]) -> None:
    """Notes the classes whose records may get further attributes, such as a cache that refers to its record.

    A `__post_init__` or the like may give the frozen records inside its own a reference to their parent.
    """
    for record in records:
        inner = [each for each in shapes_inside(record) if isinstance(each, RecordShape)]
        if record.adapter.derive is not None:
            EXPOSED.update(each.kind for each in inner if each.kind.__dictoffset__)
        # An optional field that is empty now may get an exposed record later.
        if any(each.kind in EXPOSED or not _is_sealed(each) for each in (record, *inner)):
            EXPOSED.add(record.kind)


def _is_sealed(record: RecordShape) -> bool:
    """Returns whether a class has room only for its fields, or is frozen and has no code that could fill a cache."""
    kind = record.kind
    parts = [pair for base in kind.__mro__ for pair in vars(base).items() if pair[0] not in record.fields]
    if not kind.__dictoffset__:
        return not any(ismemberdescriptor(part) for _, part in parts)
    has_code = any(hasattr(type(part), "__get__") for name, part in parts if name not in _HARMLESS)
    return not has_code and is_frozen_with_dict(kind, list(record.fields))
