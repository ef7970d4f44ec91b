"""Describes where the text of a row has the indexed values. Both twins of `entries` follow these descriptions."""

from collections.abc import Iterator
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import IntEnum
from typing import Any, NamedTuple
from uuid import UUID

from raftfast.typed.values.builtin_types import Flags
from raftfast.typed.values.encoding import MAX_STORED_DEPTH
from raftfast.typed.values.shapes import ChoiceShape, OptionalShape, Shape, parsed
from raftfast.typed.values.unions import UnionShape

from . import parts


class Step(IntEnum):
    """What a `Path` finds in the text."""

    UNION = 0
    TUPLE = 1
    RECORD = 2
    NUMBER = 3
    TEXT = 4
    BYTES = 5
    DATETIME = 6
    TIME = 7
    CHOICE = 8
    UNORDERED = 9


_SINGLES = {
    **dict.fromkeys((bool, int, float, Decimal), (Step.NUMBER, parts.NUMBER)),
    timedelta: (Step.NUMBER, parts.DURATION),
    str: (Step.TEXT, parts.TEXT),
    date: (Step.TEXT, parts.DATE),
    UUID: (Step.TEXT, parts.IDENTIFIER),
    bytes: (Step.BYTES, parts.BYTES),
    datetime: (Step.DATETIME, parts.NAIVE_DATETIME),
    time: (Step.TIME, parts.NAIVE_TIME),
}


class Path(NamedTuple):
    """Leads into a union, a tuple or a record, or ends at the value of a column. A column without a value is None."""

    step: Step
    shape: Shape
    inner: dict[Any, Path]
    """The paths that go on, by the name of an alternative or a field, or by a position."""
    column: int = -1
    tag: bytes = parts.UNORDERED
    """That of the usual values. For a time, it is that of the naive ones."""

    def part_of_stored(self, stored: Any) -> bytes:
        """Returns the `open_part` of the parsed JSON at the end of a path."""
        if self.step in (Step.DATETIME, Step.TIME):  # the stored offset counts, whatever this machine knows of the zone
            stored = stored.partition("[")[0]
        return parts.open_part(self.shape.read(stored, MAX_STORED_DEPTH))

    def part_of_text(self, text: bytes) -> bytes:
        """Does the same for JSON. The compiled twin calls it for the texts that it does not read itself."""
        return self.part_of_stored(parsed(text))

    def ends(self) -> Iterator[Path]:
        """Yields the ends of this path."""
        if self.column >= 0:
            yield self
        for each in self.inner.values():
            yield from each.ends()


def alternatives_of(shape: Shape) -> dict[str | None, Shape]:
    """Returns the types in a union by their stored names, or another type under None. It leaves out `NoneType`."""
    inner = shape.inner if isinstance(shape, OptionalShape) else shape
    return {**inner.alternatives} if isinstance(inner, UnionShape) else {None: inner}  # type: ignore[dict-item]


def either(shape: Shape, paths: dict[str | None, Path]) -> Path:
    """Joins the paths into the `alternatives_of` a shape."""
    return paths[None] if None in paths else Path(Step.UNION, shape, paths)


def path_to(shape: Shape, column: int) -> Path:
    """Returns the path that takes a whole value of this shape for a column."""
    return either(shape, {name: _end(each, column) for name, each in alternatives_of(shape).items()})


def _end(shape: Shape, column: int) -> Path:
    if isinstance(shape, ChoiceShape | Flags):
        return Path(Step.CHOICE, shape, {}, column)
    step, tag = _SINGLES.get(shape.kinds[0] if len(shape.kinds) == 1 else object, (Step.UNORDERED, parts.UNORDERED))
    return Path(step, shape, {}, column, tag)
