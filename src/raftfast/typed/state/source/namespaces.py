"""Looks up the objects for which the names in a function stand in this process."""

import ast
import builtins
import os
import sys
from collections.abc import Container, Iterable
from contextlib import suppress
from datetime import date, timedelta
from decimal import Decimal
from functools import cache
from types import FunctionType, ModuleType
from typing import Any

from raftfast.typed.values.local_values import is_counter

from .files import Files
from .syntax import Function

SELF = object()
"""The value of the first argument of a method of the state."""

_CONSTANTS = (bool, int, float, str, bytes, Decimal, date, timedelta)

_CACHED = type(cache(print))


def is_constant(value: object) -> bool:
    if type(value) is frozendict:
        return all(map(is_constant, value.items()))
    return type(value) in _CONSTANTS or (type(value) is tuple and all(map(is_constant, value)))


def in_order(constant: object) -> object:
    """Sorts the items of each `frozendict`. One that was made from a set has another order in each process."""
    if type(constant) is frozendict:
        return sorted(map(in_order, constant.items()), key=repr)
    return tuple(map(in_order, constant)) if type(constant) is tuple else constant


class Namespace:
    """The globals of a module, and the other names of one of its functions. `fields` has those of the state."""

    def __init__(self, files: Files, fields: Container[str], command_class: type, names: dict[str, Any]) -> None:
        self._files = files
        self._fields = fields
        self._command_class = command_class
        self.names = vars(builtins) | names

    def add_closure(self, function: FunctionType) -> None:
        for free, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
            with suppress(ValueError):  # the cell is still empty
                self.names[free] = cell.cell_contents

    def add_variables(self, source: Function, *, is_of_state: bool) -> None:
        self.names |= dict.fromkeys([*source.assigned, *source.variables]) | _bound_by(source.imports)
        if is_of_state and source.arguments:
            self.names[source.arguments[0].arg] = SELF

    def object_of(self, node: ast.AST) -> Any:
        """Returns what a name stands for, or an attribute of a module, a class or the state. It may be lazy."""
        if isinstance(node, ast.Name):
            return self.names.get(node.id)
        base = self.value_of(node.value) if isinstance(node, ast.Attribute) else None
        if base is None or not isinstance(node, ast.Attribute):
            return None
        if base is SELF and node.attr not in self._fields:
            base = self._files.state
        if isinstance(base, ModuleType):
            return vars(base).get(node.attr)
        if isinstance(base, type):
            with self._files.attempt(f"`{ast.unparse(node)}`"):
                return getattr(base, node.attr, None)
        return None

    def value_of(self, node: ast.AST) -> Any:
        """Returns None for most instances: even `isinstance` wakes a lazy one, such as Django's settings."""
        value = self.object_of(node)
        kind = type(value)
        if kind.__module__ == "builtins" or issubclass(kind, (type, *_CONSTANTS)):
            return value
        return value if value is os.environ or kind in (self._command_class, _CACHED) or is_counter(value) else None

    def is_instance(self, node: ast.AST) -> bool:
        """Returns whether an expression names an object that outlives the call, such as a global service."""
        return self.value_of(node) is None and self.object_of(node) is not None

    def place_of(self, node: ast.AST) -> str:
        return f"`{ast.unparse(node)}` ({self.names.get('__file__', 'its source')}, line {getattr(node, 'lineno', 0)})"


def _bound_by(imports: Iterable[ast.Import | ast.ImportFrom]) -> dict[str, Any]:
    """Returns what some imports bind, if their modules are loaded already."""
    names: dict[str, Any] = {}
    for node in imports:
        if isinstance(node, ast.Import):
            for alias in node.names:
                module = alias.name if alias.asname else alias.name.partition(".")[0]
                names[alias.asname or module] = sys.modules.get(module)
        else:
            found = getattr(None if node.level else sys.modules.get(node.module or ""), "__dict__", {})
            names |= {alias.asname or alias.name: found.get(alias.name) for alias in node.names}
    return names
