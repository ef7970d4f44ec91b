"""Frees a large state in short steps.

Python frees a container and all that only it refers to in one step, during which no other thread runs. A million
records would block the event loop for a fifth of a second. So the parts of a value are first put into lists, which keep
them alive while the value is freed. No value is changed: other code may still be reading it.
"""

from collections.abc import Iterator
from typing import Any

from .hints import MAX_STORED_DEPTH
from .inner_shapes import shapes_inside
from .records import RecordShape
from .shapes import CollectionShape, DictShape, JsonShape, OptionalShape, Shape, TupleShape
from .unions import UnionShape

_STEP = 1000

_CYCLE_DEPTH = MAX_STORED_DEPTH - 8
"""A value under `Any` or under a wrong hint may contain itself too. Few other values are this deep."""

_CONTAINERS = (TupleShape, JsonShape, CollectionShape, DictShape, OptionalShape, RecordShape, UnionShape)


def clear_in_steps(values: list[Any]) -> None:
    """Empties a list. Other threads can run after each step."""
    while values:
        del values[-_STEP:]


def free(shape: Shape, values: list[Any], depth: int = MAX_STORED_DEPTH, seen: set[int] | None = None) -> None:
    """Empties a list of values that have a shape. Values of other types may be among them."""
    seen = set() if seen is None else seen
    if values and (depth < _CYCLE_DEPTH or shape in shapes_inside(shape)):
        values[:] = _unseen(values, seen)
    parts = list(_parts(shape, values)) if values and depth else []
    clear_in_steps(values)
    for inner, held in parts:
        free(inner, held, depth - 1, seen)


def _unseen(values: list[Any], seen: set[int]) -> list[Any]:
    """Returns the values whose `id` is new, and adds those. Following a cycle would multiply them at each turn."""
    found = []
    for value in values:
        if id(value) not in seen:
            seen.add(id(value))
            found.append(value)
    return found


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
                inner = field.shape.inner if isinstance(field.shape, OptionalShape) else field.shape
                if isinstance(inner, _CONTAINERS):
                    yield field.shape, [get(value).get(name) for value in values if type(value) is shape.kind]
