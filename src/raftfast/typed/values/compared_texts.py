"""Turns the text of a value into what a digest covers (PROTOCOL 14).

No digest covers the offset of a named time zone, which comes from each machine's database. The *loose* digest also
ignores the order of keys, which a loop over a set makes differ between processes.
"""

from collections.abc import Generator, Iterable, Iterator
from datetime import datetime, time
from typing import NamedTuple
from weakref import WeakKeyDictionary
from zlib import crc32

from . import codec
from .inner_shapes import shapes_inside
from .pieces import PIECE_BYTES, Part, finished
from .records import RecordShape
from .shapes import CollectionShape, ConvertedShape, DictShape, JsonShape, OptionalShape, Shape, TupleShape, parsed
from .unions import UnionShape

_STEP_BYTES = 1024
"""The text that is read between two pieces, at which the thread may wait for the event loop."""

_ANY = JsonShape()


class Traits(NamedTuple):
    """What the values of a type may contain, at any depth."""

    has_times: bool
    has_order: bool
    """Whether equal values can have their parts in another order."""


_TRAITS: WeakKeyDictionary[Shape, Traits] = WeakKeyDictionary()


def traits_of(shape: Shape) -> Traits:
    """Returns the traits of a type, and remembers them."""
    if (traits := _TRAITS.get(shape)) is None:
        shapes = {shape, *shapes_inside(shape, with_skipped=False)}
        has_times = any(kind in (datetime, time) for each in shapes for kind in each.kinds)
        has_keys = any(dict in each.kinds for each in shapes)
        has_set = any(isinstance(each, CollectionShape) and each.is_set for each in shapes)
        traits = _TRAITS[shape] = Traits(has_times, has_keys or (has_times and has_set))  # a set is sorted by its text
    return traits


def compared_parts(shape: Shape, parts: Iterable[Part], *, is_loose: bool) -> Iterable[Part]:
    """Takes the parts of a value, and returns those that a digest covers. The second stage does all the work."""
    traits = traits_of(shape)
    if traits.has_times:
        parts = [map(codec.without_offsets, finished(list(parts)))]
    return [_loose_text(shape, finished(list(parts)))] if is_loose and traits.has_order else parts


def _loose_text(shape: Shape, pieces: Iterator[bytes]) -> Iterator[bytes]:
    texts = []
    for piece in pieces:
        texts.append(piece)
        yield b""
    reader = LooseReader(b"".join([*texts, b","]))
    texts.clear()
    text = yield from reader.value(shape)
    yield text


class LooseReader:
    """Reads JSON values that are each followed by one sign, such as a comma. It yields no bytes after each step."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0
        self._step_ends_at = _STEP_BYTES
        self._has_order: dict[Shape, bool] = {}

    @property
    def is_at_end(self) -> bool:
        """Whether all of the text has been read."""
        return self._at >= len(self._data)

    def value(self, shape: Shape) -> Generator[bytes, None, bytes]:
        """Returns a text for the next value that does not depend on the order of any keys."""
        return self._whole(shape) or (yield from self._opened(shape))

    def _whole(self, shape: Shape) -> bytes | None:
        """Takes the text of the next value. Returns None for an array or object that is large, or has an order."""
        data, start = self._data, self._at
        stop = len(data)
        if data[start] in b"[{":
            if shape not in self._has_order:
                self._has_order[shape] = traits_of(shape).has_order
            if self._has_order[shape]:
                return None
            stop = min(stop, start + PIECE_BYTES)
        if (end := codec.cut(data, start, stop, 0)) < 0:
            return None
        self._at = end + 1
        return data[start:end]

    def _opened(self, shape: Shape) -> Generator[bytes, None, bytes]:
        """Sums up the items of an array or object."""
        while isinstance(shape, OptionalShape | ConvertedShape):
            shape = shape.inner
        data = self._data
        opening = data[self._at : self._at + 1]
        has_keys = opening == b"{" or isinstance(shape, DictShape)
        is_unordered = has_keys or (isinstance(shape, CollectionShape) and shape.is_set)
        key_shape = shape.key if isinstance(shape, DictShape) else _ANY
        item_shape = shape.item if isinstance(shape, DictShape | CollectionShape) else None
        total = count = 0
        key = text = b""
        self._at += 2 if data[self._at + 1] in b"]}" else 1
        while data[self._at - 1] not in b"]}":
            if has_keys:
                key = self._whole(key_shape) or (yield from self._opened(key_shape))
            inner = item_shape or _inner_shape(shape, count, key or text)
            text = self._whole(inner) or (yield from self._opened(inner))
            count += 1
            total = total + crc32(b"%b:%b" % (key, text)) ** 2 if is_unordered else crc32(text + b",", total)
            if self._at > self._step_ends_at:
                self._step_ends_at = self._at + _STEP_BYTES
                yield b""
        self._at += 1
        return b"%b%d" % (opening, total)


def _inner_shape(shape: Shape, position: int, name: bytes) -> Shape:
    """`name` is the key of the item, or else the item in front of it."""
    match shape:
        case RecordShape() if field := shape.field_of(parsed(name)):
            return field.shape
        case UnionShape() if position:
            return shape.named(parsed(name.strip()))
        case TupleShape():
            return shape.items[position]
    return _ANY
