"""The key under which a set stores a value and all values that equal it, such as `1` and `1.0`.

A key is made from the value's text, by the shape of its type. Most texts are their own key. Nothing reads a key that
differs from its text, because the set stores that text too.
"""

import json
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime, time, timedelta
from decimal import MAX_EMAX, MAX_PREC, MIN_EMIN, Context, Decimal
from pathlib import PureWindowsPath
from typing import Any

from raftfast.typed.values.builtin_types import HOOKS, SHAPES
from raftfast.typed.values.encoding import parsed
from raftfast.typed.values.inner_shapes import shapes_inside
from raftfast.typed.values.records import RecordShape
from raftfast.typed.values.shapes import (
    CollectionShape,
    ConvertedShape,
    DictShape,
    JsonShape,
    OptionalShape,
    ScalarShape,
    Shape,
    TextShape,
    TupleShape,
    quoted,
)
from raftfast.typed.values.unions import UnionShape

_FINAL = "="
"""Begins a key that would otherwise look as if it had to be converted."""

_ANY = "."

_DOUBTFUL: dict[type, str] = {
    float: r"\.0\b|e\+|true|false",
    Decimal: r'\.\d*0"|E|"-0"|0{20}',
    datetime: r'[+-](?!00:00")\d\d:',
    time: _ANY,
    PureWindowsPath: _ANY,
}
"""For each class, a pattern that finds at least the texts which are not their own key."""

_NUMBERS = (bool, int, float, Decimal)

_EXACT = Context(MAX_PREC, None, MIN_EMIN, MAX_EMAX)

_dumped = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


class EqualKeys:
    """Converts the texts of one type. It is false if equal values of that type have equal texts anyway."""

    def __init__(self, shape: Shape) -> None:
        self._shape = shape
        self._pattern = "|".join(sorted({_doubtful(each) for each in [shape, *shapes_inside(shape)]} - {""}))
        self._is_doubtful = re.compile(self._pattern).search

    def __bool__(self) -> bool:
        return bool(self._pattern)

    def of(self, text: str) -> str:
        """Returns the key for the text of a value."""
        if not self._is_doubtful(text):
            return text
        key = _key(self._shape, parsed(text))
        return _FINAL + key if self._is_doubtful(key) else key

    def doubtful(self, keys: Iterable[str]) -> Iterator[str]:
        """Yields at least those stored keys for which `of` has another one. It is far quicker than `of`."""
        return (key for key in filter(self._is_doubtful, keys) if not key.startswith(_FINAL))


def _kind(shape: Shape) -> Any:
    return shape.kind if isinstance(shape, ScalarShape | TextShape) else None


def _doubtful(shape: Shape) -> str:
    match shape:
        case DictShape() | JsonShape() | ConvertedShape(head="deque"):
            return _ANY
        case RecordShape() if shape.adapter.is_dict:
            return _ANY
        case UnionShape() if _has_several_numbers(shape):
            return _ANY
    return _DOUBTFUL.get(_kind(shape), "")


def _has_several_numbers(shape: UnionShape) -> bool:
    return sum(_kind(each) in _NUMBERS for each in shape.alternatives.values()) > 1


def _array(texts: Iterable[str]) -> str:
    return f"[{','.join(texts)}]"


def _object(pairs: Iterable[tuple[str, str]]) -> str:
    return f"{{{','.join(f'{key}:{item}' for key, item in pairs)}}}"


def _key(shape: Shape, stored: Any) -> str:
    match shape, stored:
        case _, None:
            return "null"
        case TextShape(), _:
            return quoted(_text(shape, stored))
        case ScalarShape() | JsonShape(), int() | float() if _kind(shape) is not bool:
            return _dumped(int(stored) if isinstance(stored, int) or stored.is_integer() else stored)
        case JsonShape(), list() | dict():
            return _key(shape.by_kind[type(stored)], stored)
        case OptionalShape(), _:
            return _key(shape.inner, stored)
        case UnionShape(), [name, item]:
            inner = shape.alternatives[name]
            if _kind(inner) in _NUMBERS and _has_several_numbers(shape):
                return _array(['"number"', quoted(_number(Decimal(item)))])
            return _array([quoted(name), _key(inner, item)])
        case CollectionShape(), _:
            texts = [_key(shape.item, each) for each in stored]
            return _array(sorted(texts) if shape.is_set else texts)
        case TupleShape(), _:
            return _array(map(_key, shape.items, stored, strict=False))
        case DictShape(), _:
            items = stored.items() if shape.is_object else zip(stored[::2], stored[1::2], strict=True)
            return _object(sorted((_key(shape.key, key), _key(shape.item, item)) for key, item in items))
        case RecordShape(), _:
            fields = [(quoted(name), _field(shape, name, item)) for name, item in stored.items()]
            return _object(sorted(fields) if shape.adapter.is_dict else fields)
        case ConvertedShape(head="deque"), [_, items]:
            return _key(shape.inner, [None, items])
        case ConvertedShape(), _ if shape.kind is Counter or (shape.kind is frozendict and frozendict not in HOOKS):
            return _key(shape.inner, stored)
    return _dumped(stored)  # also for `store_as`, whose class may tell equal encodings apart


def _field(record: RecordShape, name: str, stored: Any) -> str:
    field = record.field_of(name)
    return _dumped(stored) if field is None else _key(field.shape, stored)


def _text(shape: TextShape, text: str) -> str:
    if shape.kind is Decimal:
        return _number(Decimal(text))
    if shape.kind is PureWindowsPath:
        return text.lower()
    if shape.kind not in (datetime, time):
        return text
    # The offset in front of a zone's name tells the instant, so this needs no database of zones.
    value = SHAPES[shape.kind].read(text.partition("[")[0], 0)
    offset = value.utcoffset()
    if offset is None:
        return str(value.isoformat())
    if shape.kind is time:
        since_midnight = datetime.combine(datetime.min, value, None) - datetime.min
        return f"UTC {(since_midnight - offset) // timedelta.resolution}"
    with suppress(OverflowError):
        return str(value.astimezone(UTC).isoformat())
    return f"UTC {(value - datetime.min.replace(tzinfo=UTC)) // timedelta.resolution}"


def _number(number: Decimal) -> str:
    if not number.is_finite():
        return str(number)
    number = number.normalize(_EXACT) if number else Decimal(0)
    text = format(number, "f") if 0 < int(number.as_tuple().exponent) < 20 else str(number)
    return text.replace("e", "E")  # the caller's context may have `capitals=0`
