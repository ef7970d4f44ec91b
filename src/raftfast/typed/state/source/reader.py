"""Follows the names in a command to the user's functions, constants and records."""

from __future__ import annotations

import ast
import builtins
import inspect
import logging
import os
import sys
import zlib
from collections import deque
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import date, timedelta
from decimal import Decimal
from functools import cache
from types import FunctionType, ModuleType
from typing import Any, get_args, get_origin

from raftfast.errors import describe
from raftfast.typed.values.annotations import class_hints
from raftfast.typed.values.definitions import definition_of
from raftfast.typed.values.own_code import is_library

from .local_values import is_chance, is_local, is_local_call
from .set_order import SetOrder
from .syntax import drop_reports, text_of, unread_in

_CONSTANTS = (bool, int, float, str, bytes, Decimal, date, timedelta)

_BUILTIN_METHODS = frozenset(name for kind in (dict, list, set, deque, str, bytes, date) for name in dir(kind))

_SELF = object()
"""The value of the first argument of a method of the state."""

_CACHED = type(cache(print))

_Names = dict[str, Any]

_log = logging.getLogger("raftfast.node")


def _is_constant(value: object) -> bool:
    return type(value) in _CONSTANTS or (type(value) is tuple and all(map(_is_constant, value)))


class Sources:
    """The data that is shared in reading all commands of one `State` class. `hints` has the types of its fields."""

    def __init__(self, state: type, hints: Mapping[str, Any], command_class: type) -> None:
        self.state = state
        self.hints = hints
        self.command_class = command_class
        self.records: list[type] = []
        """The user's classes in the fields."""
        self.class_definition = cache(definition_of)
        """Python may parse a whole file to find a class. Nobody changes these trees."""
        self._has_warned = False
        self._add_records(hints.values())

    @contextmanager
    def attempt(self, part: ast.AST | str) -> Iterator[None]:
        """Skips a part that can't be read. The user's objects may raise anything, and the data must open anyway."""
        try:
            yield
        except Exception as error:
            if not self._has_warned:
                _log.warning(
                    "the commands of %s are checked for nondeterminism and for changes without %s, and perhaps "
                    "without other parts: reading it raised %s",
                    self.state.__name__,
                    part if isinstance(part, str) else f"`{ast.unparse(part)}`",
                    describe(error),
                )
            self._has_warned = True

    def _add_records(self, hints: Iterable[Any]) -> None:
        for hint in hints:
            with self.attempt("the methods of a record"):
                self._add_records(get_args(hint))
                kind = get_origin(hint) or hint
                if isinstance(kind, type) and kind not in self.records and self.is_users(kind):
                    self.records.append(kind)
                    self._add_records(class_hints(kind).values())

    def is_users(self, definition: Any) -> bool:
        """Returns whether a function or class is in the package of the state, or in no library."""
        return not is_library(definition.__module__, self.state)


class Source:
    """The source of one method of a `State`, and of the code that it uses. The constructor never raises."""

    def __init__(self, sources: Sources, method: Callable[..., Any]) -> None:
        self.parts: dict[str, int] = {}
        """A digest of each body, default and constant. Layout, comments, logging and local names don't count."""
        self.local_use = ""
        """The first expression whose value differs between members, with its file and line. Empty if there is none."""
        self._sources = sources
        self._seen: set[object] = set()
        self._is_vouched_for = False
        with sources.attempt("a whole command"):
            self._read_function(inspect.unwrap(method), "", is_of_state=True)

    def _add(self, name: str, text: str) -> None:
        self.parts[name] = zlib.crc32(text.encode(errors="backslashreplace"))

    @contextmanager
    def _vouched_for(self, applies: bool) -> Iterator[None]:
        """Lets the parts that are read meanwhile count for the digests, but not as nondeterministic."""
        before = self._is_vouched_for
        self._is_vouched_for |= applies
        try:
            yield
        finally:
            self._is_vouched_for = before

    def _note_local(self, node: ast.AST, names: _Names) -> None:
        if not (self.local_use or self._is_vouched_for):
            place = f"{names.get('__file__', 'its source')}, line {getattr(node, 'lineno', 0)}"
            self.local_use = f"`{ast.unparse(node)}` ({place})"

    # ------------------------------------------------------------------ functions

    def _read_function(self, function: object, name: str, *, is_of_state: bool) -> None:
        if not isinstance(function, FunctionType) or function in self._seen:
            return
        self._seen.add(function)
        node = definition_of(function)
        if not (isinstance(node, ast.FunctionDef) and node.name == function.__code__.co_name):
            return  # a deploy may have replaced the file since its import
        names = vars(builtins) | function.__globals__
        for free, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
            with suppress(ValueError):  # the cell is still empty
                names[free] = cell.cell_contents
        arguments = [*node.args.posonlyargs, *node.args.args, *node.args.kwonlyargs]
        defaults = [*node.args.defaults, *node.args.kw_defaults]
        for at, default in enumerate(defaults, len(arguments) - len(defaults)):
            if default is not None:  # its text only: a caller sends the value, which may soundly be its process id
                self._add(f"the default of argument {at} of {name or 'it'}", text_of(default))
        hints = {each.arg: self._hint_in(each.annotation, names) for each in arguments}
        for argument in arguments:
            self._read_records_in(argument.annotation, names)

        body = ast.Module(node.body[ast.get_docstring(node) is not None :], [])
        drop_reports(body, {*_variables_in(body), *hints})
        renamed = {each: f"v{at}" for at, each in enumerate(_variables_in(body))}
        renamed |= {each: f"a{at}" for at, each in enumerate(hints)}
        hints |= dict.fromkeys(_variables_in(body))  # an argument that is assigned may have another type
        names |= dict.fromkeys(renamed) | _imports_in(body)
        if is_of_state and arguments:
            names[arguments[0].arg] = _SELF

        def hint_of(node: ast.AST) -> Any:
            if isinstance(node, ast.Attribute) and self._value_of(node.value, names) is _SELF:
                return self._sources.hints.get(node.attr)
            return hints.get(node.id) if isinstance(node, ast.Name) else None

        self._search(body, names, unread_in(body))
        for use in SetOrder(hint_of).uses_in(body):
            self._note_local(use, names)
        for each in ast.walk(body):
            if isinstance(each, ast.Name):
                each.id = renamed.get(each.id, each.id)
        self._add(name or "its body", text_of(body))

    def _hint_in(self, annotation: ast.AST | None, names: _Names) -> Any:
        """Returns a hint such as `str` or `list[str]`. It evaluates nothing else."""
        if isinstance(annotation, ast.Subscript):
            kind = self._value_of(annotation.value, names)
            return kind[self._value_of(annotation.slice, names)] if kind in (list, set, frozenset) else None
        return None if annotation is None else self._value_of(annotation, names)

    def _value_of(self, node: ast.AST, names: _Names) -> Any:
        """Returns None for most instances: even `isinstance` wakes a lazy one, such as Django's settings."""
        value = names.get(node.id) if isinstance(node, ast.Name) else None
        if isinstance(node, ast.Attribute):
            base = self._value_of(node.value, names)
            if base is _SELF and node.attr not in self._sources.hints:
                base = self._sources.state
            if isinstance(base, ModuleType):
                value = vars(base).get(node.attr)
            elif isinstance(base, type):
                with self._sources.attempt(node):
                    value = getattr(base, node.attr, None)
        kind = type(value)
        is_plain = issubclass(kind, (type, *_CONSTANTS)) or kind.__module__ == "builtins"
        is_known = value is os.environ or kind is self._sources.command_class or kind is _CACHED
        return value if is_plain or is_known else None

    def _search(self, root: ast.AST, names: _Names, unread: Container[ast.AST] = ()) -> None:
        nodes = list(ast.walk(root))
        calls = [each for each in nodes if isinstance(each, ast.Call)]
        is_seeded = any(each.args and ast.unparse(each.func).rpartition(".")[2] == "seed" for each in calls)
        for node in nodes:
            with self._sources.attempt(node):
                value = self._value_of(node, names)
                name = node.attr if isinstance(node, ast.Attribute) else node.id if isinstance(node, ast.Name) else ""
                if is_local(value) or (is_chance(value) and not is_seeded):
                    if node not in unread:
                        self._note_local(node, names)
                elif isinstance(node, ast.Call):
                    self._search_call(node, names, is_read=node not in unread)
                elif name.isupper() and _is_constant(value):
                    self._add(name, repr(value))
                elif value is not None and not isinstance(value, type | ModuleType):
                    is_of_state = isinstance(node, ast.Attribute) and hasattr(self._sources.state, name)
                    self._follow(value, is_of_state=is_of_state)

    def _search_call(self, call: ast.Call, names: _Names, *, is_read: bool) -> None:
        called = self._value_of(call.func, names)
        has_stars = any(isinstance(each, ast.Starred) for each in call.args)
        if is_read and not has_stars and is_local_call(called, len(call.args) + len(call.keywords)):
            self._note_local(call, names)
        elif isinstance(called, type):
            self._read_record(called, call)
        elif called is None and isinstance(call.func, ast.Attribute) and call.func.attr not in _BUILTIN_METHODS:
            # The class of the object is unknown, so only a name that a single record has is sure.
            found = (inspect.getattr_static(each, call.func.attr, None) for each in self._sources.records)
            methods = {each for each in found if type(each) is FunctionType}
            if len(methods) == 1:
                self._follow(methods.pop(), is_of_state=False)

    def _follow(self, value: Any, *, is_of_state: bool) -> None:
        """Reads the function of a method, a property or another command, if it is the user's."""
        function = inspect.unwrap(getattr(value, "fget", None) or getattr(value, "__func__", value))
        if isinstance(function, FunctionType) and self._sources.is_users(function):
            name = function.__name__ if is_of_state else function.__qualname__  # the state's class may be renamed
            with self._vouched_for(getattr(value, "is_vouched_for", False)):
                self._read_function(function, name, is_of_state=is_of_state)

    # ------------------------------------------------------------------ records

    def _read_records_in(self, annotation: ast.AST | None, names: _Names) -> None:
        for node in ast.walk(annotation) if annotation else ():
            with self._sources.attempt(node):
                if isinstance(kind := self._value_of(node, names), type):
                    self._read_record(kind, None)

    def _read_record(self, kind: type, call: ast.Call | None) -> None:
        """Adds the defaults of a class. With a `call`, it searches those whose value that call does not give."""
        if (kind, call) in self._seen:
            return
        self._seen.add((kind, call))
        bases = [each for each in reversed(kind.__mro__) if self._sources.is_users(each)]
        fields: dict[str, tuple[ast.AnnAssign, _Names]] = {}
        for base in bases:
            names = vars(builtins) | vars(sys.modules.get(base.__module__, builtins))
            for each in getattr(self._sources.class_definition(base), "body", ()):
                if isinstance(each, ast.AnnAssign):
                    fields[ast.unparse(each.target)] = each, names
        for name, (field, names) in fields.items():
            self._read_records_in(field.annotation, names)
            if field.value is not None and not (call and _gives(call, kind, name, field.value)):
                self._add(f"the default of {kind.__name__}.{name}", text_of(field.value))
                if call is not None:
                    self._search(field.value, names)
        if call is not None and bases and not issubclass(kind, BaseException):
            # With arguments, a fallback such as `self.id = id or uuid4()` may never be reached.
            with self._vouched_for(bool(call.args or call.keywords)):
                for name in ("__init__", "__post_init__"):
                    self._follow(inspect.getattr_static(kind, name, None), is_of_state=False)


def _gives(call: ast.Call, kind: type, name: str, default: ast.expr) -> bool:
    """Returns whether a call of a class may give the value of its field `name`, also under an alias."""
    aliases = (each.value for each in ast.walk(default) if isinstance(each, ast.Constant))
    given = [each.arg for each in call.keywords]
    if call.args:
        try:
            given += list(inspect.signature(kind).parameters)[: len(call.args)]
        except ValueError:  # the constructor is not written in Python
            return True
    has_stars = any(isinstance(each, ast.Starred) for each in call.args)
    return has_stars or not {name, name.lstrip("_"), None, *aliases}.isdisjoint(given)


def _variables_in(body: ast.AST) -> list[str]:
    """Returns the names that a body assigns, and the arguments of its inner functions."""
    stored = (each.id for each in ast.walk(body) if isinstance(each, ast.Name) and isinstance(each.ctx, ast.Store))
    return list(dict.fromkeys([*stored, *(each.arg for each in ast.walk(body) if isinstance(each, ast.arg))]))


def _imports_in(body: ast.AST) -> _Names:
    """Returns what the imports in a body bind, if their modules are loaded already."""
    names: _Names = {}
    for node in ast.walk(body):
        if isinstance(node, ast.Import):
            for alias in node.names:
                module = alias.name if alias.asname else alias.name.partition(".")[0]
                names[alias.asname or module] = sys.modules.get(module)
        elif isinstance(node, ast.ImportFrom):
            found = getattr(None if node.level else sys.modules.get(node.module or ""), "__dict__", {})
            names |= {alias.asname or alias.name: found.get(alias.name) for alias in node.names}
    return names
