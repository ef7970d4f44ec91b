"""Frees a large state in short steps.

Python frees a container and all that only it refers to in one step, during which no other thread runs. A million
records would block the event loop for a fifth of a second. So the parts of a value are first put into lists, which keep
them alive while the value is freed. No value is changed: other code may still be reading it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from .hints import MAX_STORED_DEPTH
from .records import RecordShape
from .shapes import (
    CollectionShape,
    DictShape,
    JsonShape,
    OptionalShape,
    Shape,
    TupleShape,
)
from .unions import UnionShape

__all__ = ["clear_in_steps", "free"]

_STEP = 1000

_CONTAINERS = (TupleShape, JsonShape, CollectionShape, DictShape, OptionalShape, RecordShape, UnionShape)


def clear_in_steps(values: list[Any]) -> None:
    """Empties a list. Other threads can run after each step."""
    while values:
        del values[-_STEP:]


def free(shape: Shape, values: list[Any], depth: int = MAX_STORED_DEPTH) -> None:
    """Empties a list of values that have a shape. Values of other types may be among them."""
    parts = list(_parts(shape, values)) if values and depth else []
    clear_in_steps(values)
    for inner, held in parts:
        free(inner, held, depth - 1)


def _parts(shape: Shape, values: list[Any]) -> Iterator[tuple[Shape, list[Any]]]:
    """Yields what the values contain, by shape."""
    match shape:
        case OptionalShape():
            yield from _parts(shape.inner, values)
        case UnionShape() | JsonShape():
            for each in (shape.alternatives if isinstance(shape, UnionShape) else shape.by_kind).values():
                yield from _parts(each, values)
        case CollectionShape():
            yield shape.item, [item for value in values if type(value) is shape.kind for item in value]
        case DictShape():
            yield shape.key, [key for value in values if type(value) is dict for key in value]
            yield shape.item, [item for value in values if type(value) is dict for item in value.values()]
        case TupleShape():
            tuples = [value for value in values if type(value) is tuple and len(value) == len(shape.items)]
            for at, inner in enumerate(shape.items):
                if isinstance(inner, _CONTAINERS):
                    yield inner, [value[at] for value in tuples]
        case RecordShape():
            get = shape.adapter.values
            for name, field in shape.fields.items():
                if isinstance(
                    field.shape.inner if isinstance(field.shape, OptionalShape) else field.shape, _CONTAINERS
                ):
                    yield field.shape, [get(value).get(name) for value in values if type(value) is shape.kind]
