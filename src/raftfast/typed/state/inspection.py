"""Checks the type of an assigned value that has no text, and finds the parts that the assignment replaces.

Such a value has a record of a subclass, or records that refer to each other. `assignments` says what is replaced.

If it has a cycle, or is deeper than any text, it may lead to the whole state. Then the check ends at each *link*: a
record inside another one of its hint. So `self.last = new` takes no longer for a longer chain.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable
from copy import copy as shallow_copy
from enum import Enum
from functools import cache, partial
from typing import Any

from raftfast.typed.details.outlines import outline_of
from raftfast.typed.details.parts import with_parts
from raftfast.typed.values import walk
from raftfast.typed.values.hints import MAX_STORED_DEPTH
from raftfast.typed.values.pieces import codec_of
from raftfast.typed.values.shapes import ABSENT, DictLike, JsonShape, PathKey, Refused, Shape
from raftfast.typed.values.singles import is_plain_value
from raftfast.typed.values.walk_kinds import Kind

from .nesting import is_endless
from .plan import Plan

type _Change = Callable[[], Any] | None
"""Makes the replacements in a value, and returns it or what takes its place. None if there are none."""

type _Way = tuple[object, ...]
"""`_IN_KEY` inside a key; and in an endless value, the hinted classes of the enclosing records."""

_IN_KEY = "keys()"


class Inspection:
    """Serves one value, which does not change until `finish`."""

    def __init__(
        self,
        plan: Plan,
        copy: Callable[[Shape, Any], Any],
        shape: Shape,
        value: Any,
        old: Any,
        *,
        converts: bool = True,
    ) -> None:
        """Raises Refused for a wrong type. `copy` copies a constant. `old` is the present value of the field.

        Unless it `converts`, it replaces only the constants.
        """
        self._converts = converts
        self._classes = plan.classes
        self._constants = plan.constants.by_id
        self._copy = copy
        self._value = value
        # Members don't agree on whether two equal immutable records are one object.
        is_known = self._classes.record_of(type(old)) is not None and not is_plain_value(type(old))
        self._old = old if is_known else ABSENT
        self._is_endless = is_endless(self._classes, value, self._old)
        self._seen: dict[tuple[int, walk.Outline, _Way], tuple[Any, _Change | Refused]] = {}
        self.defaultdicts: list[defaultdict[Any, Any]] = []
        self._change = self._look(outline_of(shape), value, ())

    def finish(self) -> Any:
        """Makes the replacements. Returns the value, or what takes its place."""
        return self._value if self._change is None else self._change()

    def _look(self, outline: walk.Outline, value: Any, way: _Way) -> _Change:
        if outline.kind == Kind.OPTIONAL:
            if value is None:
                return None
            outline = outline.item
        if outline.kind == Kind.UNION:
            if type(outline.shape) is JsonShape and self._is_endless and isinstance(value, dict | list):
                if JsonShape in way:
                    return None
                way = (*way, JsonShape)
            if (only := outline.by_class.get(type(value))) is None:
                return self._look_at_rivals(outline, value, way)
            outline = only
        if outline.kind <= Kind.CLOSED or not self._fits(outline, value):
            change = _checked_whole(outline, value, self._converts)
        else:
            key = id(value), outline, way
            if key not in self._seen:
                try:
                    self._seen[key] = value, self._look_into(outline, value, way)
                except Refused as refused:  # the rivals of a union would look again, at each level
                    self._seen[key] = value, refused
            if isinstance(found := self._seen[key][1], Refused):
                again = Refused(str(found), found.kind)
                again.path += found.path
                raise again
            change = found
        if id(value) in self._constants and _IN_KEY not in way:
            return partial(self._copy, outline.shape, value)
        return change

    def _look_at_rivals(self, union: walk.Outline, value: Any, way: _Way) -> _Change:
        """Takes the first alternative that fits as it is, or else the first that fits."""
        changes, errors = [], []
        for each in union.parts:
            if each.kind > Kind.CLOSED and self._fits(each, value):
                try:
                    if (change := self._look(each, value, way)) is None:
                        return None
                    changes.append(change)
                except Refused as refused:
                    errors.append(refused)
        if errors and not changes:
            raise max(errors, key=lambda each: len(each.path))
        return changes[0] if changes else _checked_whole(union, value, self._converts)

    def _look_into(self, outline: Any, value: Any, way: _Way) -> _Change:
        if value is self._old:
            return None
        if self._is_endless and outline.kind >= Kind.KEYED:
            if outline.shape.adapter.kind in way:
                return None
            way = (*way, outline.shape.adapter.kind)
        if outline.kind == Kind.RECORD and type(value) is not outline.cls:
            if (own := self._classes.record_of(type(value))) is None:
                reason = f"must be {outline.cls.__name__}, not {type(value).__name__}"
                raise Refused(f"{reason}, which has a field of no supported type")
            outline = outline_of(own)
        changes, new_keys = {}, {}
        where: Any = _IN_KEY
        try:
            if outline.kind in (Kind.DICT, Kind.SET):
                inner = outline.key if outline.kind == Kind.DICT else outline.item
                in_key = way if _IN_KEY in way else (*way, _IN_KEY)
                for key in value:
                    if change := self._look(inner, key, in_key):
                        new_keys[key] = change
            where = None
            for step, inner, part in _parts_of(outline, value):
                where = PathKey(step) if outline.kind == Kind.DICT else step
                if change := self._look(inner, part, way):
                    changes[step] = change
        except Refused as refused:
            refused.path += [] if where is None else [where]
            raise
        if self._converts and isinstance(value, defaultdict):
            self.defaultdicts.append(value)
        elif not (changes or new_keys):
            return None
        return cache(partial(self._changed, outline, value, changes, new_keys))

    def _changed(self, outline: Any, value: Any, changes: dict[Any, Any], new_keys: dict[Any, Any]) -> Any:
        """A mutable value changes in place. An immutable one may be in another place too on this member alone."""
        parts = outline.shape.adapter.values(value) if outline.kind == Kind.RECORD else value
        new = {step: part for step, change in changes.items() if (part := change()) is not parts[step]}
        if outline.kind == Kind.RECORD:
            is_alike = not is_plain_value(type(value)) or all(id(parts[step]) in self._constants for step in new)
            return outline.shape.adapter.fill(value if is_alike else shallow_copy(value), parts | new) if new else value
        if isinstance(value, tuple):
            return with_parts(value, None, new) if new else value
        if self._converts and isinstance(value, defaultdict):
            value = dict(value)
        if new:
            value = with_parts(value, None, new)
        if new_keys:
            return with_keys(value, [new_keys[key]() if key in new_keys else key for key in list(value)])
        return value

    def _fits(self, outline: walk.Outline, value: Any) -> bool:
        """Returns whether a value has the class of a container or record, or one that may stand in for it."""
        is_mapping = isinstance(value, DictLike) or (isinstance(value, frozendict) and self._classes.are_whole)
        if is_mapping and outline.cls is dict:
            return outline.kind == Kind.DICT
        return isinstance(value, outline.cls) and (outline.kind != Kind.FIXED or len(value) == len(outline.parts))


def _checked_whole(outline: walk.Outline, value: Any, converts: bool) -> _Change:
    """Leaves a single value, or one of another class than its hint, to the codec. Raises Refused."""
    if type(value) is str is outline.cls and outline.kind == Kind.SINGLE:
        return None
    codec = codec_of(outline.shape)
    codec.encode(value, MAX_STORED_DEPTH)
    new = codec.copy(value, MAX_STORED_DEPTH) if converts and has_enum(outline.shape) else value
    return (lambda: new) if new is not value and isinstance(new, Enum) else None


def _parts_of(outline: Any, value: Any) -> Iterable[tuple[Any, walk.Outline, Any]]:
    """Returns the step, the outline and the value of each part that is no key. Raises Refused for a further field."""
    if outline.kind >= Kind.KEYED:
        inner = dict(zip(outline.names, outline.parts, strict=True))
        entries = outline.shape.entries(value if outline.kind == Kind.RECORD else dict(value))
        return [(field.name, inner[field.name], part) for field, part in entries if field.name in inner]
    if outline.kind == Kind.FIXED:
        return zip(range(len(value)), outline.parts, value, strict=True)
    pairs = () if outline.kind == Kind.SET else value.items() if outline.kind == Kind.DICT else enumerate(value)
    return ((step, outline.item, part) for step, part in pairs)


def has_enum(shape: Shape) -> bool:
    """Returns whether a shape reads members of an enum."""
    return any(issubclass(kind, Enum) for kind in shape.kinds)


def with_keys(container: Any, keys: list[Any]) -> Any:
    """Gives a dict or set equal keys in place of its own. Returns it, or a new one if it is immutable."""
    if isinstance(container, frozenset):
        return frozenset.__new__(type(container), keys)
    if isinstance(container, frozendict):
        return frozendict.__new__(type(container), zip(keys, container.values(), strict=True))
    items = [] if isinstance(container, set) else list(container.values())
    container.clear()
    if isinstance(container, set):
        container.update(keys)
    for key, item in zip(keys, items, strict=False):  # `update` of a `Counter` would count the pairs
        container[key] = item
    return container
