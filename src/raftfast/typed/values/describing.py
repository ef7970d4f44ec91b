"""Describes a value as JSON that needs no hint. `details_reading` builds the value again.

A string, number, bool or None describes itself. docs/internals/nodesconf.md lists the other descriptions.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Hashable, Iterable
from enum import Enum, Flag
from functools import lru_cache
from types import FunctionType
from typing import Any, NamedTuple, cast

from . import walk
from .classes import Classes, can_make, name_of
from .encoding import form_of
from .library_types import SECRET
from .losses import other_attributes
from .outlines import attributes_of, outline_of, part_of, possible
from .records import RecordShape
from .shapes import ABSENT, DictLike, parsed, shown
from .singles import is_plain_value
from .walk_kinds import SCALARS, Path

BASES: dict[str, Any] = {
    each.__name__: each for each in (dict, list, tuple, set, frozenset, deque, str, int, float, bytes)
}
"""The built-in classes whose subclasses are kept."""

MAX_NESTING = 100
"""The depth of a described value. Each level takes two of JSON."""

NO_DATA: Any = object()
"""Stands for an attribute that can't be described, such as a lock."""


class Undescribable(ValueError):
    """Raised for a value of no supported type."""


class Factory(NamedTuple):
    """The factory of a restored `defaultdict`."""

    build: Any
    description: Any

    def __call__(self) -> Any:
        return self.build(self.description)


def base_of(value: Any) -> Any:
    """Returns the class in `BASES` of a value, or None."""
    return _base_of(cast(Hashable, type(value)))


@lru_cache(maxsize=1024)
def _base_of(kind: type) -> Any:
    return next((each for each in BASES.values() if issubclass(kind, each)), None)


class Describer:
    """Describes values that may share parts with each other, and with the text."""

    def __init__(self, classes: Classes, places: dict[int, Path], *, step: int = 1) -> None:
        """`places` has by `id` the values that the text has. Shared values outside it are numbered in this `step`."""
        self._classes = classes
        self._places = places
        self._seen: dict[int, tuple[Any, dict[str, Any]]] = {}
        """The mutable values so far, each with its description. That gets a number when the value comes again."""
        self._step = step
        self._number = 0

    def attribute(self, value: Any) -> Any:
        """Returns the description of an attribute, or NO_DATA. Such a value must not stop snapshots."""
        count = len(self._seen)
        try:
            return self.described(value)
        except (Undescribable, RuntimeError):  # a local read may fill a cache meanwhile
            while len(self._seen) > count:
                self._seen.popitem()
            return NO_DATA

    def described(self, value: Any, outline: walk.Outline | None = None, depth: int = MAX_NESTING) -> Any:
        """Returns the description of a value. `outline` is the hint of its place. Raises Undescribable."""
        if outline is None:
            return value if type(value) in SCALARS else self._shared(value, [], None, depth)
        hints = possible(outline)
        description = value if type(value) in SCALARS else self._shared(value, hints, outline, depth)
        is_secret = any(hasattr(each.cls, "get_secret_value") for each in hints)
        return {SECRET: description} if is_secret and value is not None else description

    def _shared(self, value: Any, hints: list[walk.Outline], outline: walk.Outline | None, depth: int) -> Any:
        if id(value) in self._places:
            return {"at": self._places[id(value)]}
        if id(value) in self._seen:
            first = self._seen[id(value)][1]
            if "number" not in first:
                self._number += self._step
                first["number"] = self._number
            return {"again": first["number"]}
        if depth <= 0:
            raise Undescribable("is nested too deeply")
        kind = type(value)
        description: dict[str, Any] = {}
        if isinstance(value, Enum):
            description |= self._member(value)
            if any(each.cls in (str, int, float) and isinstance(value, each.cls) for each in hints):
                description["plain"] = self._plain(value)
        elif kind not in (OrderedDict, Counter) and self._classes.is_single(kind):
            if kind.__hash__ in (None, object.__hash__):  # type: ignore[comparison-overlap]
                self._seen[id(value)] = value, description
            description |= self._single(value)
        elif (record := self._classes.record_of(kind)) is not None:
            self._record(description, value, record, outline, depth - 1)
        else:
            self._built_in(description, value, outline, depth - 1)
            return description
        if any(each.cls is kind for each in hints):
            description["is_hinted"] = True
        return description

    @staticmethod
    def _member(value: Enum) -> dict[str, Any]:
        kind = type(value)
        if kind.__members__.get(value.name) is value:
            return {"enum": name_of(kind), "name": value.name}
        if isinstance(value, Flag):
            return {"enum": name_of(kind), "bits": value.value}
        raise Undescribable(f"holds a {shown(kind.__name__)} that is no member of its enum")

    @staticmethod
    def _plain(value: Any) -> Any:
        """Takes a value of a subclass of `str`, `int`, `float` or `bytes`."""
        base = base_of(value)
        return getattr(base, f"__{base.__name__}__")(value)

    @staticmethod
    def _single(value: Any) -> dict[str, Any]:
        try:
            return {"type": name_of(type(value)), "text": parsed(form_of(type(value)).write(value))}
        except (TypeError, ValueError):  # its text may show the value
            raise Undescribable(f"holds a {shown(type(value).__name__)} that can't be stored") from None

    def _record(
        self, description: dict[str, Any], value: Any, shape: RecordShape, outline: walk.Outline | None, depth: int
    ) -> None:
        kind = type(value)
        attributes = attributes_of(shape, value)
        if attributes or not is_plain_value(kind):
            self._seen[id(value)] = value, description
        fields = description["fields"] = {}
        description["record"] = name_of(kind)
        own = outline_of(shape) if all(each.cls is not kind for each in possible(outline)) else outline
        for name, item in shape.adapter.values(value).items():
            if item is ABSENT:
                raise Undescribable(f"holds a {shown(kind.__name__)} whose field {name} is missing")
            if not self._classes.is_omitted(kind, name):
                fields[name] = self.described(item, part_of(own, value, name), depth)
        self._add_attributes(description, attributes, depth)

    def _add_attributes(self, description: dict[str, Any], attributes: dict[str, Any], depth: int) -> None:
        for name, item in attributes.items():
            count = len(self._seen)
            try:
                description.setdefault("attributes", {})[name] = self.described(item, None, depth)
            except Undescribable:  # it is no data
                while len(self._seen) > count:
                    self._seen.popitem()

    def _built_in(self, description: dict[str, Any], value: Any, outline: walk.Outline | None, depth: int) -> None:
        base = dict if isinstance(value, DictLike) else base_of(value)
        if base is None:
            raise Undescribable(f"holds a value of the class {shown(type(value).__name__)}, which is not supported")
        if base in (dict, list, set, deque):
            self._seen[id(value)] = value, description
        if base is dict:
            key_hint = part_of(outline, value, None, is_key=True)
            items = description["dict"] = []
            for key, item in list(value.items()):
                items.append(self.described(key, key_hint, depth))
                items.append(self.described(item, part_of(outline, value, key), depth))
        elif base in (set, frozenset):
            description[base.__name__] = self.members(value, part_of(outline, value, None), depth)
        elif base in (list, tuple, deque):
            parts = enumerate(list(value))
            description[base.__name__] = [
                self.described(each, part_of(outline, value, at), depth) for at, each in parts
            ]
        else:
            description[base.__name__] = self.described(self._plain(value))
        if base is deque:
            description["maxlen"] = value.maxlen
        if subclass := self.subclass(value):
            description |= subclass
            self._add_attributes(description, attributes_of_subclass(value), depth)

    def members(self, members: Iterable[Any], outline: walk.Outline | None, depth: int = MAX_NESTING) -> list[Any]:
        """Describes the members of a set, in an order that is the same in each process."""

        def text_of(member: Any) -> str:
            return repr(Describer(self._classes, self._places).described(member, outline, min(depth, MAX_NESTING)))

        ordered = list(members)
        if len(ordered) > 1:
            ordered.sort(key=text_of)
        return [self.described(each, outline, depth) for each in ordered]

    def subclass(self, value: Any) -> dict[str, Any]:
        """Describes the class of a built-in value. Returns nothing for a base, and for a class that can't be kept."""
        base = base_of(value)
        if base is None or type(value) is base or not can_make(base, type(value)):
            return {}
        description = {"class": name_of(type(value))}
        factory = value.default_factory if isinstance(value, defaultdict) else None
        return description if factory is None else description | {"default": self._default(factory)}

    def _default(self, factory: Any) -> Any:
        """Describes what the factory of a `defaultdict` gives."""
        if isinstance(factory, Factory):
            return factory.description
        if isinstance(factory, type) or (type(factory) is FunctionType and factory.__closure__ is None):
            try:
                first, second = (Describer(self._classes, {}).described(factory()) for _ in range(2))
            except Exception as error:
                raise Undescribable(f"holds a defaultdict whose factory fails with {type(error).__name__}") from None
            if repr(first) == repr(second):
                return first
        raise Undescribable("holds a defaultdict whose factory may use a variable: use a dict and `setdefault`")


def attributes_of_subclass(value: Any) -> dict[str, Any]:
    """Returns the attributes of a subclass of a built-in class. No constructor runs, so all of them count."""
    return dict(sorted(other_attributes(value, ("default_factory",)).items()))
