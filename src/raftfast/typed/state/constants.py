"""Finds the mutable constants of a program. A command that changed one would change it in one process only."""

import gc
import sys
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from enum import Enum
from types import FunctionType, MappingProxyType, ModuleType, SimpleNamespace
from typing import Any

from raftfast.typed.details.classes import RECORD_MARKS, Classes
from raftfast.typed.details.outlines import alternative_for, part_of
from raftfast.typed.details.parts import with_parts
from raftfast.typed.values import walk
from raftfast.typed.values.shapes import Shape
from raftfast.typed.values.walk_kinds import SCALARS, Kind

_LIBRARIES = ("raftfast", "pydantic", "pydantic_core", "sqlmodel", "sqlalchemy", "attr", "msgspec")

_HOLDERS = (SimpleNamespace, MappingProxyType, frozendict, Enum)
"""These classes and records are searched too, because a program keeps its settings in them."""


class Constants:
    """The containers and records in the modules of a state and of its records, and in the modules that those import.

    It looks when the class is first used, and again before its first command or restore, because the modules may not
    have been complete. A later search would find parts of the state that a reader holds on this member alone.
    """

    def __init__(self, kinds: Iterable[type], classes: Classes) -> None:
        bases = ((kind, base) for kind in kinds for base in kind.__mro__)
        self._kinds = list({base: None for kind, base in bases if base is kind or not _is_library(base.__module__)})
        self._classes = classes
        self._sizes: dict[int, int] | None = {}
        """The number of parts of each constant, until the last search. That skips those which still have as many."""
        self.by_id: dict[int, Any] = {}
        self._collect(self._sizes, set())

    def complete(self, fields: dict[str, Any]) -> None:
        """Looks for the last time, unless it has done that. `fields` are those of a state without commands so far."""
        sizes, self._sizes = self._sizes, None
        if sizes is not None:
            self._collect(sizes, {id(each) for each in self._classes.reachable(list(fields.values()))})

    def _collect(self, sizes: dict[int, int], seen: set[int]) -> None:
        left = list(self._roots())
        while left:
            value = left.pop()
            parts = None if id(value) in seen else self._parts_of(value)
            if parts is None:
                continue
            seen.add(id(value))
            if sizes.get(id(value)) != len(parts):
                left += [each for each in list(parts) if type(each) not in SCALARS]
            if not issubclass(type(value), tuple | Enum):
                self.by_id[id(value)] = value
                sizes[id(value)] = len(parts)

    def _parts_of(self, value: Any) -> Collection[Any] | None:
        """Returns None unless the value may hold constants. It runs no code of a subclass."""
        kind = type(value)
        if self._classes.is_hinted(kind) and (record := self._classes.record_of(kind)) is not None:
            return () if hasattr(kind, "__mapper__") else record.adapter.values(value).values()
        if issubclass(kind, dict):
            return dict.values(value)
        base: Any = next((each for each in (list, set, deque, tuple) if issubclass(kind, each)), None)
        if base is not None:
            return value if kind is base else list(base.__iter__(value))
        is_record = any(mark in vars(each) for each in kind.__mro__ for mark in RECORD_MARKS)
        return gc.get_referents(value) if is_record or issubclass(kind, _HOLDERS) else None

    def replace_in(self, outline: walk.Outline, value: Any, copy: Callable[[Shape, Any], Any]) -> Any:
        """Puts a `copy` in place of each mutable constant in a valid value, and returns the value or its copy.

        The rest stays the same object. A member that has restored it has no constant there, and must do the same.
        """
        outline = alternative_for(outline, value)
        if id(value) in self.by_id:
            return copy(outline.shape, value)
        if outline.kind <= Kind.CLOSED or outline.kind == Kind.SET:
            return value
        is_record = outline.kind == Kind.RECORD
        parts = outline.shape.adapter.values(value) if is_record else value
        new = {}
        for step, part in list(parts.items() if isinstance(parts, Mapping) else enumerate(parts)):
            inner = part_of(outline, value, step)
            if inner is not None and (replaced := self.replace_in(inner, part, copy)) is not part:
                new[step] = replaced
        return with_parts(value, outline.shape if is_record else None, new) if new else value

    def _roots(self) -> Iterator[Any]:
        """Yields the values of the modules and of their classes, and the defaults of their functions."""
        values = [_unwrapped(value) for kind in self._kinds for value in _values(vars(kind))]
        # `sys.modules` may lack the module of a script.
        own = [each.__globals__ for each in values if type(each) is FunctionType and not _is_library(each.__module__)]
        names = {kind.__module__ for kind in self._kinds}
        for namespace in _distinct([*own, *_namespaces(names)]):
            names.update(map(_module_of, _values(namespace)))
        values += [value for namespace in _distinct([*own, *_namespaces(names)]) for value in _values(namespace)]
        kinds = [each for each in values if issubclass(type(each), type) and not _is_library(each.__module__)]
        values += [_unwrapped(value) for kind in kinds for value in _values(vars(kind))]
        for value in values:
            if type(value) is FunctionType:
                yield from (value.__defaults__, tuple((value.__kwdefaults__ or {}).values()))
            yield value


def _unwrapped(value: Any) -> Any:
    """Returns the function of a command, and any other value as it is."""
    kind = type(value)
    return value.function if kind.__name__ == "Command" and str(kind.__module__).startswith("raftfast.") else value


def _values(namespace: Mapping[str, Any]) -> list[Any]:
    return [value for name, value in list(namespace.items()) if not str(name).startswith("__")]


def _distinct(namespaces: list[dict[str, Any]]) -> list[dict[str, Any]]:
    return list({id(each): each for each in namespaces}.values())


def _namespaces(names: Iterable[str]) -> list[dict[str, Any]]:
    modules = [sys.modules.get(name) for name in names if not _is_library(name)]
    return [vars(each) for each in modules if type(each) is ModuleType]


def _module_of(value: Any) -> str:
    """Returns the name of a module, or of the module that has defined a function or class."""
    if type(value) is ModuleType:
        return str(vars(value).get("__name__"))
    return str(value.__module__) if type(value) is FunctionType or issubclass(type(value), type) else "builtins"


def _is_library(name: object) -> bool:
    package = str(name).partition(".")[0]
    return package in _LIBRARIES or package in sys.stdlib_module_names
