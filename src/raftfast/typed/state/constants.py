"""Finds the mutable constants of a program. A command that changed one would change it in one process only."""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Iterable, Iterator
from types import FunctionType, ModuleType
from typing import Any

from raftfast.typed.values.classes import Classes

__all__ = ["Constants"]

_CONTAINERS = (dict, list, set, deque, tuple)


class Constants:
    """The containers and records in the modules of a state and of its records, and in the modules that those import.

    It looks when the class is first used, and again before its first command or restore, because the modules may not
    have been complete. A later search would find parts of the state that a reader holds on this member alone.
    """

    def __init__(self, kinds: Iterable[type], classes: Classes) -> None:
        self._kinds = [base for kind in kinds for base in kind.__mro__ if _is_of_program(base.__module__)]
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
        modules = {kind.__module__: sys.modules[kind.__module__] for kind in self._kinds}
        for module in list(modules.values()):
            for value in _values(module):
                name: Any = vars(value).get("__name__") if type(value) is ModuleType else _module_of(value)
                if _is_of_program(name):
                    modules[name] = sys.modules[name]
        values = [value for module in modules.values() for value in _values(module)]
        kinds = [each for each in values if issubclass(type(each), type) and _module_of(each) in modules]
        values += [value for kind in (*self._kinds, *kinds) for value in _values(kind)]
        for value in values:
            function = getattr(value, "function", None) if type(value).__name__ == "Command" else value
            if type(function) is FunctionType:
                yield from (function.__defaults__, list((function.__kwdefaults__ or {}).values()))
            yield value


def _values(owner: Any) -> list[Any]:
    return [value for name, value in list(vars(owner).items()) if not str(name).startswith("__")]


def _module_of(value: Any) -> Any:
    return value.__module__ if type(value) is FunctionType or issubclass(type(value), type) else None


def _is_of_program(name: object) -> bool:
    if type(name) is not str or type(sys.modules.get(name)) is not ModuleType:
        return False
    package = name.partition(".")[0]
    is_library = package in ("raftfast", "pydantic", "pydantic_core", "sqlmodel", "sqlalchemy", "attr", "msgspec")
    return name == "__main__" or not (is_library or package in sys.stdlib_module_names)
