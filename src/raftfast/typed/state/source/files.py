"""The files of the program's own modules. Only `Files.resolve` imports anything."""

import ast
import inspect
import linecache
import logging
import os
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import find_spec, resolve_name
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple

from raftfast.errors import describe
from raftfast.process_hooks import IMPORTED_AT
from raftfast.typed.values.lazy_imports import resolve
from raftfast.typed.values.own_code import is_library

from .scopes import Bindings, bindings_of
from .syntax import Function, FunctionNode

_log = logging.getLogger("raftfast.node")


class Body(NamedTuple):
    """A body of a command, and the lines that its file had at its import. A deploy may replace the file later."""

    function: Any
    lines: list[str]

    @classmethod
    def of(cls, function: Any) -> Body:
        inner = inspect.unwrap(function)
        return cls(function, _lines_of(inner.__code__.co_filename, inner.__globals__) if is_function(inner) else [])


def is_function(value: object) -> bool:
    """Unlike `isinstance`, it wakes no lazy object such as Django's settings."""
    return type(value) is FunctionType


def _lines_of(path: str, names: dict[str, Any]) -> list[str]:
    linecache.checkcache(path)
    # Only a loader needs the names, as for a zip file. linecache warns of a module that has none.
    has_loader = getattr(names.get("__spec__"), "loader", names.get("__loader__")) is not None
    return linecache.getlines(path, names if has_loader else None) if not path.endswith((".pyc", ".so")) else []


def spec_of(module: str) -> ModuleSpec | None:
    """Finds a module without importing its packages."""
    first, *rest = module.split(".")
    spec = _globals_of(first).get("__spec__") if first in sys.modules else find_spec(first)
    for name in rest:
        spec = spec and PathFinder.find_spec(name, list(spec.submodule_search_locations or ()))
    return spec


def _globals_of(module: str) -> dict[str, Any]:
    found = sys.modules.get(module)
    return object.__getattribute__(found, "__dict__") if issubclass(type(found), ModuleType) else {}


def _codes_in(code: CodeType) -> list[CodeType]:
    codes = [code]
    for each in codes:
        codes += [inner for inner in each.co_consts if isinstance(inner, CodeType)]
    return codes


class File:
    """One module. `loaded` has its globals if it is imported."""

    def __init__(self, name: str, path: str, loaded: dict[str, Any], lines: list[str]) -> None:
        self.name, self.path, self.loaded = name, path, loaded
        self.is_package = os.path.basename(path).startswith("__init__.")
        text = "".join(lines or _lines_of(path, loaded))
        self.has_source = bool(text)
        self.is_replaced = self.has_source and not lines and self._differs_from_loaded(text)
        """Whether a deploy has changed the file since its import, so that the code which runs is unknown."""
        self.body = ast.parse(text).body

    def _differs_from_loaded(self, text: str) -> bool:
        if not (self.loaded and os.path.isfile(self.path) and os.stat(self.path).st_ctime > IMPORTED_AT):
            return False
        codes = set(_codes_in(compile(text, self.path, "exec", dont_inherit=True)))
        values = [*self.loaded.values()]
        values += [each for kind in values if issubclass(type(kind), type) for each in vars(kind).values()]
        running = (each.__code__ for each in values if is_function(each))
        return any(each.co_filename == self.path and each not in codes for each in running)

    def bytecode(self) -> str:
        """Returns a text for all code of a module without source. It is empty for an extension."""
        spec = None if self.loaded else spec_of(self.name)
        loader: Any = spec.loader if spec else self.loaded.get("__loader__")
        code = loader.get_code(loader.name if spec else self.name) if hasattr(loader, "get_code") else None
        parts: list[object] = []
        for each in _codes_in(code) if code else ():
            constants = (inner for inner in each.co_consts if not isinstance(inner, CodeType))
            parts += each.co_code, each.co_names
            parts += (sorted(map(ascii, inner)) if isinstance(inner, frozenset) else inner for inner in constants)
        return ascii(parts) if parts else ""

    def module_of(self, node: ast.ImportFrom) -> str:
        package = self.name if self.is_package else self.loaded.get("__package__") or self.name.rpartition(".")[0]
        return resolve_name("." * node.level + (node.module or ""), package) if package or not node.level else ""


class Scope:
    """A module, or a function that defines a class or another function. `outer` is None for a module."""

    def __init__(self, file: File, block: Iterable[ast.AST], outer: Scope | None = None) -> None:
        self.file, self.outer = file, outer
        self.bindings: Bindings = bindings_of(block)

    def owner_of(self, name: str) -> Scope:
        """Returns the innermost scope that has a name, or else the module."""
        return self if name in self.bindings or self.outer is None else self.outer.owner_of(name)


class Files:
    """The program of one `State` class: the files of its commands, and the modules that are in no library."""

    def __init__(self, state: type, methods: Iterable[Body], *, has_warned: bool = False) -> None:
        self.state = state
        self._by_name: dict[str, Scope | None] = {}
        self._by_path: dict[str, Scope] = {}
        self._inner: dict[ast.AST, Scope] = {}
        self._functions: dict[ast.AST, Function] = {}
        self._members: dict[ast.ClassDef, Bindings] = {}
        self.has_warned = has_warned
        self.is_outdated = False
        """Whether a lazy import has run. It may have loaded a file that is read already, or added to a table."""
        for method in methods:
            with self.attempt("a whole file"):
                if method.lines:  # a command's file counts wherever it is, also if `sys.modules` lacks it
                    function = inspect.unwrap(method.function)
                    name, path = function.__globals__.get("__name__", ""), function.__code__.co_filename
                    self._by_name.setdefault(name, self._read(name, path, function.__globals__, method.lines))

    @contextmanager
    def attempt(self, part: str) -> Iterator[None]:
        """Skips a part that can't be read. The user's objects may raise anything, and the data must open anyway."""
        try:
            yield
        except Exception as error:
            self.warn(part, error)

    def warn(self, part: str, error: Exception) -> None:
        if not self.has_warned:
            _log.warning(
                "the commands of %s are checked for nondeterminism and for changes without %s, and perhaps "
                "without other parts: reading it raised %s",
                self.state.__name__,
                part,
                describe(error),
            )
        self.has_warned = True

    def resolve(self, scope: Scope, path: tuple[str, ...]) -> None:
        """Runs the lazy imports on a path that begins with a global."""
        if scope.outer is None:
            with self.attempt(f"`{'.'.join(path)}`"):
                self.is_outdated |= resolve(scope.file.loaded, path)

    def is_own(self, definition: Any) -> bool:
        """Takes a function or a class."""
        return not is_library(definition.__module__, self.state)

    def _read(self, name: str, path: str, loaded: dict[str, Any], lines: list[str]) -> Scope:
        if path not in self._by_path:
            file = File(name, path, loaded, lines)
            self._by_path[path] = Scope(file, file.body)
        return self._by_path[path]

    def module(self, name: str) -> Scope | None:
        """Returns None for a library, and for a module that does not exist."""
        if name and name not in self._by_name:
            self._by_name[name] = None
            loaded = _globals_of(name)
            path = loaded.get("__file__")
            if not path and (spec := spec_of(name)):
                folders = [*(spec.submodule_search_locations or ())]
                path = os.path.join(folders[0], "__init__.py") if folders else spec.has_location and spec.origin
            if path and not is_library(name, self.state, path=path):
                self._by_name[name] = self._read(name, path, loaded, [])
        return self._by_name.get(name)

    def place_of(self, definition: Any) -> tuple[Scope, list[str]] | None:
        """Returns the scope that defines an own function or class, and the names that lead from there to it."""
        if is_function(definition):
            code, names = definition.__code__, definition.__globals__
            name, scope = names.get("__name__", ""), self._by_path.get(code.co_filename)
            if scope is None and not is_library(name, self.state):
                has_lines = bool(_lines_of(code.co_filename, names))
                scope = self._read(name, code.co_filename, names, []) if has_lines else self.module(name)
            qualified = code.co_qualname
        else:
            scope, qualified = self.module(definition.__module__), definition.__qualname__
        *outer, last = qualified.split(".<locals>.")
        for each in outer:
            nodes = [node for node in self._nodes_at(scope, each.split(".")) if isinstance(node, FunctionNode)]
            if scope is None or not nodes:
                return None
            if nodes[-1] not in self._inner:
                self._inner[nodes[-1]] = Scope(scope.file, nodes[-1].body, scope)
            scope = self._inner[nodes[-1]]
        return None if scope is None else (scope, last.split("."))

    def _nodes_at(self, scope: Scope | None, path: list[str]) -> list[Any]:
        levels: list[Mapping[str, Any]] = [scope.bindings] if scope else []
        nodes = []
        for name in path:
            nodes = [node for each in levels for node, _ in each.get(name, ()) if getattr(node, "name", "") == name]
            levels = [self.members_of(each) for each in nodes if isinstance(each, ast.ClassDef)]
        return nodes

    def members_of(self, node: ast.ClassDef) -> Bindings:
        if node not in self._members:
            self._members[node] = bindings_of(node.body)
        return self._members[node]

    def function(self, node: FunctionNode) -> Function:
        if node not in self._functions:
            self._functions[node] = Function(node)
        return self._functions[node]

    def function_of(self, function: FunctionType) -> Function | None:
        """Returns None for a lambda, and if there is no source."""
        place = self.place_of(function)
        nodes = [each for each in self._nodes_at(*place) if isinstance(each, FunctionNode)] if place else []
        line = function.__code__.co_firstlineno
        found = (each for each in nodes if (*each.decorator_list, each)[0].lineno == line)
        return next(map(self.function, found), None)

    def class_of(self, kind: type) -> tuple[Scope, ast.ClassDef] | None:
        place = self.place_of(kind)
        nodes = [each for each in self._nodes_at(*place) if isinstance(each, ast.ClassDef)] if place else []
        return (place[0], nodes[-1]) if place and nodes else None
