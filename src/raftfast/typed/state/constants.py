"""Finds the mutable constants of a program. A command that changed one would change it in one process only."""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from types import FunctionType, ModuleType
from typing import Any

from raftfast.typed.values.classes import Classes

__all__ = ["Constants"]

_CONTAINERS = (dict, list, set, deque, tuple)
_LIBRARIES = ("raftfast", "pydantic", "pydantic_core", "sqlmodel", "sqlalchemy", "attr", "msgspec")


class Constants:
    """The containers and records in the modules of a state and of its records, and in the modules that those import.

    It looks when the class is first used, and again before its first command or restore, because the modules may not
    have been complete. A later search would find parts of the state that a reader holds on this member alone.
    """

    def __init__(self, kinds: Iterable[type], classes: Classes) -> None:
        self._kinds = [base for kind in kinds for base in kind.__mro__ if not _is_library(base.__module__)]
        self._classes = classes
        self._is_complete = False
        self.by_id: dict[int, Any] = {}
        self._collect(set())

    def complete(self, fields: dict[str, Any]) -> None:
        """Looks for the last time, unless it has done that. `fields` are those of a state without commands so far."""
        if not self._is_complete:
            self._is_complete = True
            self._collect({id(each) for each in self._classes.reachable(list(fields.values()))})

    def _collect(self, seen: set[int]) -> None:
        left = list(self._roots())
        while left:
            value = left.pop()
            kind = type(value)
            is_record = self._classes.is_hinted(kind)
            if id(value) in seen or not (is_record or issubclass(kind, _CONTAINERS)):
                continue
            seen.add(id(value))
            if not issubclass(kind, tuple):
                self.by_id[id(value)] = value
            if is_record:
                record = self._classes.record_of(kind)
                left += () if record is None or hasattr(kind, "__mapper__") else record.adapter.values(value).values()
            else:
                base: Any = next(each for each in _CONTAINERS if issubclass(kind, each))
                left += list(dict.values(value) if base is dict else base.__iter__(value))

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
