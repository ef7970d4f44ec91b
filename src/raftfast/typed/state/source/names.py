"""Follows a name through the imports of the program's own modules, and through the tables that it holds."""

import ast
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from itertools import islice
from types import MethodType
from typing import Any, NamedTuple

from .files import Files, Scope, is_function
from .scopes import bound_by
from .syntax import path_of

_MOST_VALUES = 10_000
"""How many objects of one table are searched for functions. A table of data may have millions."""

Path = tuple[str, ...]


class Imported(NamedTuple):
    """What an import gives a name. `scope` is None for a library."""

    scope: Scope | None
    path: Path
    text: str
    """What a digest needs to tell this import from others. Empty if the name says all."""
    text_as_library: str = ""
    """The `text` of an own module if it were installed. Empty for a relative import."""


def imported_by(files: Files, scope: Scope, node: ast.Import | ast.ImportFrom, path: Path) -> Iterator[Imported]:
    """Yields where a path such as `prices.TAX` goes on, if an import may bind its first name."""
    for alias in node.names:
        if alias.name == "*" or bound_by(alias) == path[0]:
            if isinstance(node, ast.Import):
                module, inner = alias.name if alias.asname else path[0], path[1:]
            else:
                module, inner = scope.file.module_of(node), path if alias.name == "*" else (alias.name, *path[1:])
            text = "" if alias.name == "*" else f"{module} {alias.name}"
            if other := files.module(module):
                yield Imported(other, inner, alias.name * bool(alias.asname), "" if getattr(node, "level", 0) else text)
            else:
                yield Imported(None, inner, text)


def next_places(files: Files, scope: Scope, path: Path) -> Iterator[Imported]:
    """Yields the imports and the submodule that may give the first name of a path its value in a scope."""
    for node, _ in (*scope.bindings.get(path[0], ()), *scope.bindings.get("*", ())):
        if isinstance(node, ast.Import | ast.ImportFrom):
            yield from imported_by(files, scope, node, path)
    if scope.file.is_package and scope.outer is None and (inner := files.module(f"{scope.file.name}.{path[0]}")):
        yield Imported(inner, path[1:], "")


def statements_of(files: Files, scope: Scope, path: Path) -> list[tuple[Scope, ast.AST]]:
    """Returns the own statements that bind or change the object at a path, apart from imports."""
    places = [(scope.owner_of(path[0]), path)] if path else []
    found = []
    for scope, path in places:
        nodes = (node for node, _ in scope.bindings.get(path[0], ()))
        found += [(scope, each) for each in nodes if not isinstance(each, ast.Import | ast.ImportFrom)]
        for other, inner, *_ in next_places(files, scope, path):
            if other and inner and (other, inner) not in places:
                places.append((other, inner))
    return found


def is_own_object(files: Files, scope: Scope, path: Path) -> bool:
    """Returns whether a path begins at an own function or class, or at an object that such a class has made."""
    for inner, node in statements_of(files, scope, path):
        match node:
            case ast.FunctionDef() | ast.ClassDef():
                return True
            case ast.Assign(value=ast.Call(maker)) | ast.AnnAssign(value=ast.Call(maker)):
                if any(isinstance(each, ast.ClassDef) for _, each in statements_of(files, inner, path_of(maker))):
                    return True
    return False


def definitions_in(files: Files, value: Any) -> list[Any]:
    """Returns the functions and classes that an object holds, as a registry does. It runs none of the object's code."""
    found = {}
    values, seen = [value], set()
    for value in values:
        kind = type(value)
        if kind in (str, int, float) or id(value) in seen:
            continue
        seen.add(id(value))
        parts: Any = ()
        if is_function(value):
            found[id(value)] = value
            parts = [*_cells_of(value), vars(value).get("__wrapped__")]
        elif issubclass(kind, type):
            found[id(value)] = value
            attributes = list(vars(value).items()) if files.is_own(value) else []
            parts = [each for name, each in attributes if type(each) in (dict, list) and not name.startswith("__")]
        elif issubclass(kind, dict):
            parts = dict.values(value)
        elif issubclass(kind, frozendict):
            parts = frozendict.values(value)
        elif base := next((each for each in (list, tuple, set, frozenset, deque) if issubclass(kind, each)), None):
            parts = base.__iter__(value)
        elif kind in (MethodType, partial):
            parts = [value.__func__] if kind is MethodType else [value.func, value.args, value.keywords]
        elif kind.__dictoffset__ and not issubclass(kind, files.state) and files.is_own(kind):
            parts = [kind, object.__getattribute__(value, "__dict__")]
        values += list(islice(parts, max(_MOST_VALUES - len(values), 0)))
    return list(found.values())


def _cells_of(function: Any) -> Iterator[Any]:
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # the cell is still empty
            yield cell.cell_contents
