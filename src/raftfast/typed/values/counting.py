"""Estimates how many records a value holds. It reads only a sample, so its time is bounded however large a value is."""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Iterator
from itertools import chain, islice
from math import log2
from random import Random
from typing import Any

from .hints import MAX_STORED_DEPTH
from .losses import shapes_inside
from .records import RecordShape
from .shapes import CollectionShape, ConvertedShape, DictShape, OptionalShape, Shape, TupleShape
from .sharing import is_single, items_of
from .unions import UnionShape

__all__ = ["count_records"]

_MAX_VALUES = 50_000
"""The most values of one shape whose class and length it looks at. Of more, it takes the first and the last ones."""

_MAX_OPENED = 1000
"""The records and tuples among these whose fields it reads."""


def count_records(shape: Shape, value: Any) -> dict[RecordShape, float]:
    """Returns the approximate number of records of each shape in a value. Raises what a property of a record raises."""
    found: dict[RecordShape, float] = {}
    level: dict[tuple[Shape, int], tuple[list[Any], float]] = {(shape, 0): ([value], 1)}
    """For each shape at one depth, a sample and the number of values that it stands for.

    Samples are joined only if their values stand for about equally many. The `int` is the logarithm of that weight.
    """
    for _ in range(2 * MAX_STORED_DEPTH):
        deeper: dict[tuple[Shape, int], tuple[list[Any], float]] = {}
        for (outer, _), (sample, count) in level.items():
            is_choice = isinstance(outer, OptionalShape | UnionShape)
            values = sample if is_choice else [each for each in sample if type(each) in outer.kinds]
            weight = count / len(sample)
            if values and isinstance(outer, RecordShape):
                found[outer] = found.get(outer, 0) + weight * len(values)
            for inner, held, total in _contents(outer, values, weight) if values else ():
                if held and not is_single(inner):
                    key = (inner, round(log2(total / len(held))))
                    known, known_total = deeper.get(key, ([], 0))
                    deeper[key] = (items_of([known, held], _MAX_VALUES) if known else held, known_total + total)
        if not deeper:
            break
        level = deeper
    return found


def _contents(shape: Shape, values: list[Any], weight: float) -> Iterator[tuple[Shape, list[Any], float]]:
    """Yields each shape directly inside these values, a sample of it, and the number of its values.

    Each of these values stands for `weight` values.
    """
    count = weight * len(values)
    match shape:
        case OptionalShape():
            yield shape.inner, values, count
        case UnionShape():
            # The class of a value does not tell which `TypedDict` it is, so these share their values.
            dicts = [
                each for each in shape.alternatives.values() if isinstance(each, RecordShape) and each.kind is dict
            ]
            for each in shape.alternatives.values():
                yield each, values, count / (len(dicts) if each in dicts else 1)
        case DictShape(key=key, item=item) | ConvertedShape(inner=DictShape(key=key, item=item)):
            if shape.kinds[0] in (dict, OrderedDict, Counter):
                total = _count_items(values, weight)
                yield key, list(islice(chain.from_iterable(values), _sample_size(key, total))), total
                yield item, items_of(values, _sample_size(item, total)), total
        case (
            CollectionShape(item=item)
            | ConvertedShape(head="deque", inner=TupleShape(items=[_, CollectionShape(item=item)]))
        ):
            total = _count_items(values, weight)
            yield item, items_of(values, _sample_size(item, total)), total
        case TupleShape():
            rows = [each if len(each) == len(shape.items) else [None] * len(shape.items) for each in _some_of(values)]
            yield from ((inner, [row[at] for row in rows], count) for at, inner in enumerate(shape.items))
        case RecordShape():
            fields = [field for field in shape.fields.values() if not is_single(field.shape)]
            records = list(map(shape.adapter.values, _some_of(values))) if fields else []
            yield from ((field.shape, [each.get(field.name) for each in records], count) for field in fields)


def _sample_size(shape: Shape, total: float) -> int:
    """A large sample is of use only if the values contain records, of which some may have many more than others."""
    is_large = total > _MAX_OPENED and any(isinstance(each, RecordShape) for each in shapes_inside(shape))
    return _MAX_VALUES if is_large else _MAX_OPENED


def _some_of(values: list[Any]) -> list[Any]:
    return values if len(values) <= _MAX_OPENED else Random(0).sample(values, _MAX_OPENED)


def _count_items(containers: list[Any], weight: float) -> float:
    """The largest container stands only for itself, because it may be the only one of its size."""
    sizes = list(map(len, containers))
    return weight * (sum(sizes) - max(sizes)) + min(weight, 1) * max(sizes)
