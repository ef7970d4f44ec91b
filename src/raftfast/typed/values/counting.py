"""Estimates how many records a value holds. It reads only a sample, so its time does not grow with the value."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, islice
from typing import Any

from .hints import MAX_STORED_DEPTH
from .records import RecordShape
from .shapes import CollectionShape, ConvertedShape, DictShape, OptionalShape, Shape, TupleShape
from .sharing import is_single, items_of
from .unions import UnionShape

__all__ = ["count_records"]

_SAMPLE = 1000


def count_records(shape: Shape, value: Any) -> dict[RecordShape, float]:
    """Returns the approximate number of records of each shape in a value that was just written or read."""
    found: dict[RecordShape, float] = {}
    level: dict[Shape, tuple[list[Any], float]] = {shape: ([value], 1)}
    """For each shape at one depth, a sample and the number of values that it stands for."""
    for _ in range(2 * MAX_STORED_DEPTH):
        deeper: dict[Shape, tuple[list[Any], float]] = {}
        for outer, (sample, count) in level.items():
            is_choice = isinstance(outer, OptionalShape | UnionShape)
            values = sample if is_choice else [each for each in sample if type(each) in outer.kinds]
            weight = count / len(sample)
            if values and isinstance(outer, RecordShape):
                found[outer] = found.get(outer, 0) + weight * len(values)
            for inner, held, size in _contents(outer, values) if values else ():
                if held and not is_single(inner):
                    known, known_count = deeper.get(inner, ([], 0))
                    deeper[inner] = (items_of([known + held], _SAMPLE), known_count + weight * size)
        level = deeper
    return found


def _contents(shape: Shape, values: list[Any]) -> Iterator[tuple[Shape, list[Any], float]]:
    """Yields each shape directly inside these values, a sample of it, and the number of its values."""
    match shape:
        case OptionalShape():
            yield shape.inner, values, len(values)
        case UnionShape():
            # The class of a value does not tell which `TypedDict` it is, so these share their values.
            dicts = [
                each for each in shape.alternatives.values() if isinstance(each, RecordShape) and each.kind is dict
            ]
            for each in shape.alternatives.values():
                yield each, values, len(values) / (len(dicts) if each in dicts else 1)
        case DictShape():
            yield shape.key, list(islice(chain.from_iterable(values), _SAMPLE)), sum(map(len, values))
            yield shape.item, items_of(values, _SAMPLE), sum(map(len, values))
        case (
            CollectionShape(item=item)
            | ConvertedShape(head="deque", inner=TupleShape(items=[_, CollectionShape(item=item)]))
        ):
            yield item, items_of(values, _SAMPLE), sum(map(len, values))
        case TupleShape():
            rows = [each for each in values if len(each) == len(shape.items)]
            yield from ((inner, [row[at] for row in rows], len(rows)) for at, inner in enumerate(shape.items))
        case RecordShape():
            fields = [field for field in shape.fields.values() if not is_single(field.shape)]
            rows = list(map(shape.adapter.values, values)) if fields else []
            yield from ((field.shape, [row.get(field.name) for row in rows], len(rows)) for field in fields)
