"""Reads a value that a program with other unions has stored.

An update may add a type to a union. That renames the alternatives around it, and a single type gets a name in front of
its values. Such a text does not fit the shape, so it is rewritten after the usual reading has failed.
"""

import logging
from functools import lru_cache
from typing import Any

from .builtin_types import SHAPES, Flags
from .records import RecordShape
from .shapes import (
    ChoiceShape,
    CollectionShape,
    ConvertedShape,
    DictShape,
    JsonShape,
    OptionalShape,
    Shape,
    TupleShape,
    Unreadable,
    shown,
)
from .type_names import TypeName, are_related, paired, parsed_name
from .unions import UnionShape

_log = logging.getLogger("raftfast.node")

_PLAIN = {shape.name: shape for shape in SHAPES.values()}

_Names = tuple[TypeName, ...]
"""The types that the writer had at a position, if a stored name further out tells them."""


class Listed(list[Any]):
    """A stored list that is known to be no value of a union. A stored tuple is known to be one."""


def read_marked(shape: Shape, stored: Any, depth: int) -> Any:
    """Does `read_fitted` for parsed JSON that may contain tuples and `Listed`."""
    return shape.read(_Fitting(takes_enum_values=True).fit(shape, stored, (), depth), depth)


def read_fitted(shape: Shape, stored: Any, depth: int, *, takes_enum_values: bool = False) -> Any:
    """Returns a new value for parsed JSON of any release of the program. Raises Unreadable.

    If it `takes_enum_values`, the `value` of an enum's member may stand for its name, as people type it.
    """
    try:
        return shape.read(stored, depth)
    except Unreadable:
        fitted = _Fitting(takes_enum_values=takes_enum_values).fit(shape, stored, (), depth)
    return shape.read(fitted, depth)


@lru_cache(maxsize=1024)
def warn_of_rival(first: str, other: str) -> None:
    """Logs once that two types of a union can read what was stored before there was a union."""
    _log.warning(
        "values from before a union are read as %.80s, which comes first in the hint; %.80s could read them too, so "
        "make sure that it is the newer type",
        first,
        other,
    )


def _reads(shape: Shape, stored: Any, depth: int) -> bool:
    try:
        shape.read(stored, depth)
    except Unreadable:
        return False
    return True


def _name_in(stored: Any) -> str:
    """Returns the first item of a pair that may be a name and a value, or nothing."""
    return stored[0] if type(stored) in (list, tuple) and len(stored) == 2 and type(stored[0]) is str else ""


def _plain(stored: Any) -> Any:
    if isinstance(stored, dict):
        return {key: _plain(each) for key, each in stored.items()}
    return list(map(_plain, stored)) if isinstance(stored, list | tuple) else stored


def _arguments(names: _Names, at: int) -> _Names:
    return tuple(each for name in names for argument in name.arguments[at : at + 1] for each in argument)


class _Fitting:
    """Rewrites one stored value. What can't be made to fit stays as it is, so that reading it names the cause."""

    def __init__(self, *, takes_enum_values: bool) -> None:
        self._takes_enum_values = takes_enum_values
        self._done: dict[tuple[Shape, int, _Names], Any] = {}
        """The results by the `id` of what is stored. Without them, nested unions could take exponential time."""

    def fit(self, shape: Shape, stored: Any, names: _Names, depth: int) -> Any:
        if depth < 0 or stored is None:
            return stored
        key = (shape, id(stored), names)
        if key not in self._done:
            self._done[key] = self._fit(shape, stored, names, depth)
        return self._done[key]

    def _fit(self, shape: Shape, stored: Any, names: _Names, depth: int) -> Any:
        if isinstance(shape, OptionalShape):
            return self.fit(shape.inner, stored, names, depth)
        if isinstance(shape, UnionShape):
            return self._union(shape, stored, names, depth)
        name = _name_in(stored)
        is_related = name and are_related(parsed_name(name), parsed_name(shape.name))
        if is_related and (type(stored) is tuple or not _reads(shape, _plain(stored), depth)):
            return self.fit(shape, stored[1], (parsed_name(name),), depth - 1)  # it has become part of a union
        if type(stored) is tuple and not isinstance(shape, JsonShape | ConvertedShape):
            return type(shown(name), (), {})()  # no shape reads this, and the error names the stored type
        return self._inside(shape, stored, names, depth)

    def _union(self, shape: UnionShape, stored: Any, names: _Names, depth: int) -> Any:
        name = _name_in(stored)
        fitted = stored
        for own in paired(shape.alternatives, [name] if name else []):
            fitted = [own, self.fit(shape.alternatives[own], stored[1], (parsed_name(name),), depth - 1)]
            if _reads(shape, fitted, depth):
                return fitted
        if type(stored) is tuple:
            return list(fitted)
        is_named = name in _PLAIN and _reads(_PLAIN[name], stored[1], depth)
        is_named |= name == "Literal" or (name[:1].isupper() and type(stored[1]) is dict)
        # It was stored before there was a union. The first type of the hint that can read it is taken for the old one.
        old = [own for own in shape.written if any(are_related(parsed_name(own), each) for each in names)]
        found = []
        for own in old or shape.written:
            alternative = shape.alternatives[own]
            if not is_named or isinstance(alternative, TupleShape):
                unnamed = [own, self._inside(alternative, stored, names, depth - 1)]
                if _reads(shape, unnamed, depth):
                    found.append(unnamed)
        for other in found[1:]:
            if shape.read(other, depth) != shape.read(found[0], depth):
                warn_of_rival(found[0][0], other[0])
        return found[0] if found else fitted

    def _inside(self, shape: Shape, stored: Any, names: _Names, depth: int) -> Any:
        """Fits what a stored value contains."""
        inside = depth - 1
        match shape, stored:
            case ConvertedShape(), _:
                return self.fit(shape.inner, stored, (), depth)
            case JsonShape(), _:
                return _plain(stored)
            case Flags(), str():
                return self._inside(shape.members, stored, (), depth)
            case ChoiceShape(head="enum"), _ if self._takes_enum_values and not _reads(shape, stored, depth):
                values = ((getattr(each, "value", None), name) for each, name in shape.choices)
                return next((name for value, name in values if type(value) is type(stored) and value == stored), stored)
            case CollectionShape(), list():
                return [self.fit(shape.item, each, _arguments(names, 0), inside) for each in stored]
            case TupleShape(), list() if len(stored) == len(shape.items):
                return [
                    self.fit(each, stored[at], _arguments(names, at), inside) for at, each in enumerate(shape.items)
                ]
            case DictShape(), dict() | list():
                return self._dict(shape, stored[:] if type(stored) is Listed else stored, names, inside)
            case RecordShape(), dict():
                fields = ((key, item, shape.field_of(key)) for key, item in stored.items())
                return {key: self.fit(field.shape, item, (), inside) if field else item for key, item, field in fields}
        return stored

    def _dict(self, shape: DictShape, stored: Any, names: _Names, depth: int) -> Any:
        """Fits a dict. It is an object if its keys are `str`, and an array once they may be something else."""
        flat = stored if type(stored) is list else [each for pair in stored.items() for each in pair]
        if len(flat) % 2:
            return stored
        fitted = [
            self.fit(shape.item if at % 2 else shape.key, each, _arguments(names, at % 2), depth)
            for at, each in enumerate(flat)
        ]
        if not shape.is_object:
            return fitted if type(stored) is list or _reads(shape.key, self.fit(shape.key, "", (), 1), 1) else stored
        if type(stored) is list and not (stored and all(_name_in(key) == "str" for key in stored[::2])):
            return stored  # it may be a list of the same union
        is_fit = all(type(key) is str for key in fitted[::2])
        return dict(zip(fitted[::2], fitted[1::2], strict=True)) if is_fit else stored
