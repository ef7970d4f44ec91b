"""Picks the values that details must take, without writing them. It serves from `since.LINKED_RECORDS` on.

The text of a value repeats a shared part for each path to it. If its hint contains itself, that can double the text
with each level. Such a value is *swollen*: a part of it is deep and large, and nearly all of that is repeated.

Sound members must pick the same values, or their digests would differ. But one may share a constant or an immutable
value where another has restored copies. So parts count as repeated if they are equal. Identity only excuses a tree
whose equal parts are separate mutable objects, and it does so by a wide margin.
"""

from collections import deque
from collections.abc import Callable
from enum import Enum
from functools import partial
from typing import Any

from raftfast.typed.values import walk
from raftfast.typed.values.builtin_types import HOOKS, SHAPES
from raftfast.typed.values.inner_shapes import shapes_inside
from raftfast.typed.values.pieces import Skipping
from raftfast.typed.values.records import RecordShape
from raftfast.typed.values.shapes import CollectionShape, DictShape, JsonShape, Shape
from raftfast.typed.values.walk_kinds import Kind

from .outlines import outline_of, possible

_REPEATS = 32
"""A swollen part has more than so many parts for each different one."""

_PLACES = 2
"""It also has more than so many places for each mutable object, unless immutable values alone can nest."""

_FIXED = (tuple, frozenset, frozendict)
_CONTAINERS = (list, dict, set, deque, *_FIXED)


def is_left_out(shape: Shape, value: Any) -> bool:
    """Returns whether a value is swollen, contains itself, or has too many levels for any text."""
    hints = _hints_of(shape)
    return hints.nests and hints.test(hints.nests_immutably)(value)


def skipping_of(shape: CollectionShape | DictShape) -> Skipping:
    """Returns that test for the items of a list or dict, which must not change meanwhile. It takes subclasses too."""
    hints = _hints_of(shape)
    is_endless, nests = hints.test(hints.nests_immutably), hints.nests
    found = possible(outline_of(shape.item))
    kinds = {type(None), *(each.cls for each in found)} if all(each.kind == Kind.RECORD for each in found) else None

    def skips(item: tuple[Any, ...]) -> bool:
        return (kinds is not None and type(item[-1]) not in kinds) or (nests and any(map(is_endless, item)))

    return Skipping(skips, nests, hints.nests_immutably)


def _hints_of(shape: Shape) -> _Hints:
    if _Hints not in shape.codecs:
        shape.codecs[_Hints] = _Hints(shape)
    return shape.codecs[_Hints]  # type: ignore[no-any-return]


class _Hints:
    """What a shape tells about its values."""

    def __init__(self, shape: Shape) -> None:
        shapes_in = partial(shapes_inside, with_skipped=False)
        shapes = {shape, *shapes_in(shape)}
        records = {each: shapes_in(each) for each in shapes if isinstance(each, RecordShape)}
        nesting: set[Shape] = {each for each, inside in records.items() if each in inside}
        nesting.update(each for each in shapes if isinstance(each, JsonShape))
        self.nests = bool(nesting)
        """Whether a value may be swollen or contain itself."""
        self.nests_immutably = any(_nests_immutably(outline_of(each)) for each in nesting)
        self.records: dict[type, walk.Outline] = {}
        self._nesting: dict[type, set[str]] = {}
        for record in records if nesting else ():
            if not record.adapter.is_dict:
                outline = self.records[record.kind] = outline_of(record)
                for name, read in zip(outline.names, outline.reads, strict=True):
                    inner = record.fields[name].shape
                    if inner in nesting or not nesting.isdisjoint(shapes_in(inner)):
                        self._nesting.setdefault(record.kind, set()).add(read)

    def test(self, is_by_value: bool, twin: Any = walk) -> Callable[[Any], bool]:
        """Returns a new `Survey.is_endless`."""
        is_swollen = partial(self._is_swollen, is_by_value)
        return twin.Survey(self._nesting_parts, is_swollen, is_by_value).is_endless  # type: ignore[no-any-return]

    def _nesting_parts(self, kind: type) -> tuple[str, ...] | bool:
        """Returns the attributes of a record that may lead to a swollen part, or whether a class is a container."""
        return (tuple(self._nesting.get(kind, ())) or False) if kind in self.records else _is_container(kind)

    def _is_swollen(self, is_by_value: bool, value: Any, parts: int) -> bool:
        return self._has_at_most(value, parts // _REPEATS) and (is_by_value or self._has_shared_objects(value))

    def _has_at_most(self, value: Any, most: int) -> bool:
        """Returns whether a value has no more different records and containers. It stops once it has found more."""
        numbers: dict[Any, int] = {}
        known: dict[int, tuple[Any, Any]] = {}

        def key_of(part: Any) -> Any:
            kind = type(part)
            if kind in (str, int, bytes):
                return part
            if id(part) not in known:
                if len(numbers) > most:
                    return None
                if kind in self.records:
                    key: Any = tuple([key_of(getattr(part, name, None)) for name in sorted(self.records[kind].reads)])
                elif _is_container(kind):
                    key = (frozenset if isinstance(part, set | frozenset) else tuple)(map(key_of, _inside(part)))
                else:
                    return part.name if isinstance(part, Enum) else str(part) if kind in SHAPES else None
                known[id(part)] = part, (numbers.setdefault(key, len(numbers)),)
            return known[id(part)][1]

        key_of(value)
        return len(numbers) <= most

    def _has_shared_objects(self, value: Any) -> bool:
        """Looks at the parts that a `Survey` does."""
        known: dict[int, tuple[Any, int, bool]] = {}

        def places_in(part: Any) -> int:
            if id(part) not in known:
                names = self._nesting_parts(type(part))
                if not names or (names is True and not part):
                    return 0
                inside = _inside(part) if names is True else [getattr(part, name, None) for name in names]
                is_mutable = self.records[type(part)].is_mutable if names is not True else not isinstance(part, _FIXED)
                known[id(part)] = part, is_mutable + sum(map(places_in, inside)), is_mutable
            return known[id(part)][1]

        return places_in(value) > _PLACES * sum(is_mutable for _, _, is_mutable in known.values())


def _is_container(kind: type) -> bool:
    return issubclass(kind, _CONTAINERS) and kind not in HOOKS


def _inside(container: Any) -> Any:
    return (*container, *container.values()) if isinstance(container, dict | frozendict) else container


def _nests_immutably(record: walk.Outline) -> bool:
    """Returns whether a record can contain one of its class without a mutable value on the way."""
    seen = set()
    left = [record]
    while left:
        outline = left.pop()
        if not outline.is_mutable and outline not in seen:
            seen.add(outline)
            inner = [*outline.parts, *filter(None, [outline.item])]
            if record in inner:
                return True
            left += inner
    return False
