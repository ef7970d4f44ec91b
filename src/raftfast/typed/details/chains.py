"""Describes values that refer to each other in chains of any length, from `since.LINKED_RECORDS` on.

A part that lies too deep is only referred to, and follows in the *rest* of its description. So do attributes: one that
turns out to be no data is dropped together with all that only it leads to.
"""

from collections import defaultdict, deque
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from raftfast.typed.values import walk
from raftfast.typed.values.singles import is_plain_value
from raftfast.typed.values.walk_kinds import SCALARS, Path

from .classes import Classes
from .describing import MAX_NESTING, NO_DATA, Describer, Undescribable

_CONTAINERS = (dict, frozendict, list, tuple, set, frozenset, deque)

_LEAST_DEPTH = 40
"""With no more depth left, a value follows later."""

_ORDERED_DEPTH = 6
"""Deeper members of a set may have another order in each process. Digests don't depend on it."""

_SHARED_HEIGHT = 4
"""An immutable value of so many levels is described once. A lower one is repeated, as the text of a field would be."""


class ChainDescriber(Describer):
    """Its work and its descriptions grow with the number of objects, and not with that of the paths to them."""

    def __init__(self, classes: Classes, places: dict[int, Path], *, step: int = 1) -> None:
        super().__init__(classes, places, step=step)
        self._later: list[tuple[Any, walk.Outline | None, dict[str, Any]]] = []
        self._attributes: list[tuple[dict[str, Any], dict[str, Any]]] = []
        """The descriptions of values, each with the attributes that it still lacks."""
        self._in_secret = 0
        self._lowest = MAX_NESTING
        """The least depth that was left inside the present value."""

    def whole(self, value: Any, outline: walk.Outline | None = None) -> Any:
        if type(value) in SCALARS and not self._secrets[outline]:
            return value
        try:
            description = self.described(value, outline)
            if not (self._later or self._attributes):
                return description
            rest = self._rest()
            for holder, attributes in self._attributes:  # the list grows
                found = {name: each for name, item in attributes.items() if (each := self._data(item)) is not NO_DATA}
                if found:
                    rest.append(self._again(holder) | {"attributes": found})
        except BaseException:
            self._later.clear()
            raise
        finally:
            self._attributes.clear()
        return _with_rest(description, rest)

    def _rest(self) -> list[dict[str, Any]]:
        for value, outline, description in self._later:  # the list grows
            super()._fill(description, value, outline, MAX_NESTING)
        rest = [description for _, _, description in self._later]
        self._later.clear()
        return rest

    def _data(self, value: Any) -> Any:
        """Returns the description of an attribute, or NO_DATA."""
        seen, waiting = len(self._seen), len(self._attributes)
        try:
            return _with_rest(self.described(value), self._rest())
        except Undescribable:
            self._forget(seen)
            self._later.clear()
            del self._attributes[waiting:]
            return NO_DATA

    def _again(self, first: dict[str, Any]) -> dict[str, Any]:
        self._lowest = -_SHARED_HEIGHT
        return super()._again(first)

    def _secret(self, value: Any, outline: walk.Outline, depth: int) -> Any:
        """Nothing of it may follow later, where `raftfast dump` would show it."""
        self._in_secret += 1
        try:
            return super()._secret(value, outline, depth)
        finally:
            self._in_secret -= 1

    def _fill(self, description: dict[str, Any], value: Any, outline: walk.Outline | None, depth: int) -> Any:
        if depth <= _LEAST_DEPTH and not self._in_secret and self._has_parts(value):
            self._seen[id(value)] = value, description
            self._later.append((value, outline, description))
            return self._again(description)
        outer, self._lowest = self._lowest, depth
        super()._fill(description, value, outline, depth)
        if depth - self._lowest >= _SHARED_HEIGHT and id(value) not in self._seen:
            self._seen[id(value)] = value, description
        if outer < self._lowest:
            self._lowest = outer
        return description

    def _has_parts(self, value: Any) -> bool:
        """A container of scalars stays in its place, where a release that deletes the field looks for its default."""
        if self._classes.record_of(type(value)) is not None:
            return True
        parts = (*value, *value.values()) if isinstance(value, dict | frozendict) else value
        return isinstance(value, _CONTAINERS) and not SCALARS.issuperset(map(type, parts))

    def _add_attributes(self, description: dict[str, Any], value: Any, attributes: dict[str, Any], depth: int) -> None:
        if self._in_secret or SCALARS.issuperset(map(type, attributes.values())):
            super()._add_attributes(description, value, attributes, depth)
        else:
            self._seen.setdefault(id(value), (value, description))
            self._attributes.append((description, attributes))

    def ordered(self, members: Iterable[Any], outline: walk.Outline | None, depth: int = MAX_NESTING) -> list[Any]:
        """A member may lead back to its set. So the scalars of a mutable record come first, and no deep part counts."""
        groups = defaultdict(list)
        for member in members:
            record = self._classes.record_of(type(member))
            parts = () if record is None or is_plain_value(type(member)) else record.adapter.values(member).values()
            groups[repr([each for each in parts if type(each) in SCALARS])].append(member)
        ordered = []
        for key in sorted(groups):
            with suppress(Undescribable):
                groups[key] = super().ordered(groups[key], outline, _ORDERED_DEPTH)
            ordered += groups[key]
        return ordered


def _with_rest(description: Any, rest: list[dict[str, Any]]) -> Any:
    return {"first": description, "rest": rest} if rest else description
