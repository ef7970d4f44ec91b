"""Sums up the values that the text of a state leaves out, so that digests can cover them.

Their descriptions differ between sound members. One member may share a constant of the program where another has a
restored copy, a local read may fill a cache, and a release may rename a class or add a field to a subclass.
"""

from __future__ import annotations

from enum import Enum
from typing import Any
from zlib import crc32

from .classes import Classes
from .describing import MAX_NESTING, Describer, base_of
from .shapes import DictLike
from .singles import is_plain_value
from .walk_kinds import SCALARS


def checksum(parts: Any, start: int = 0) -> int:
    """Takes scalars in lists and tuples. `repr` would depend on the version of Unicode."""
    return crc32(ascii(parts).encode(), start)


class Checksums:
    """Covers the items of containers, the fields that the hints lead to, and single values."""

    def __init__(self, classes: Classes) -> None:
        self._classes = classes
        self._known: dict[int, tuple[Any, int]] = {}
        """By `id`, each value so far with its checksum. That is 0 while a cycle leads back to the value."""

    def of(self, value: Any, depth: int = MAX_NESTING) -> Any:
        """Takes a value that can be described. Returns a scalar as it is, and else a checksum."""
        if type(value) in SCALARS:
            return value
        if id(value) in self._known:
            return self._known[id(value)][1]
        is_kept = not (isinstance(value, tuple | frozenset) or is_plain_value(type(value)))  # or a restore copies it
        if is_kept:
            self._known[id(value)] = value, 0
        result = checksum(self._parts(value, depth - 1) if depth else ())
        if is_kept:
            self._known[id(value)] = value, result
        return result

    def _parts(self, value: Any, depth: int) -> list[Any]:
        kind = type(value)
        base = base_of(value)
        if (shape := self._classes.hinted_base(kind)) is not None:
            fields = shape.adapter.values(value).items()
            return [self.of(item, depth) for name, item in fields if not self._classes.is_omitted(kind, name)]
        if base is dict or isinstance(value, DictLike):
            return [(self.of(key, depth), self.of(item, depth)) for key, item in list(value.items())]
        if base in (set, frozenset):
            return sorted(ascii(self.of(each, depth)) for each in value)
        if base not in (None, str, int, float, bytes):
            return [self.of(each, depth) for each in value]
        is_single = isinstance(value, Enum) or base is not None or self._classes.is_single(kind)
        description = Describer(self._classes, {}).attribute(value) if is_single else {}
        return [description.get(key) for key in _CONTENTS] if type(description) is dict else []


_CONTENTS = ("name", "bits", "text", "str", "int", "float")
"""The keys of a description that have a single value, and not its class."""
