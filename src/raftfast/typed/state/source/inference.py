"""Infers the types of the expressions in a function, from type hints and from what its variables are assigned."""

import ast
import inspect
from collections import defaultdict
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import date, timedelta
from decimal import Decimal
from functools import cached_property
from types import GenericAlias, NoneType
from typing import (
    Annotated,
    Any,
    ClassVar,
    Final,
    NamedTuple,
    NewType,
    Self,
    TypeAliasType,
    Union,
    get_args,
    get_origin,
)

from raftfast.typed.values.annotations import UndefinedHint, hints_of

from .files import Files, is_function
from .namespaces import SELF, Namespace
from .syntax import Function, last_name_of

type Hints = list[Any]
"""The types that a value may have, apart from None. `Any` stands for an unknown one."""

_SCALARS = (object, bool, int, float, str, bytes, Decimal, date, timedelta)
"""The types that lead to no record. `object` stands for what a library has made of such values."""

_DISPLAYS = {ast.List: list, ast.ListComp: list, ast.GeneratorExp: list, ast.Set: set, ast.SetComp: set}

_COPIES = {"list": list, "tuple": list, "sorted": list, "reversed": list, "iter": list, "set": set, "frozenset": set}

_SET_METHODS = frozenset({"union", "intersection", "difference", "symmetric_difference"})


def kind_of(hint: Any) -> Any:
    """Returns `list` for `list[str]`."""
    return get_origin(hint) or hint


def alternatives(hint: Any, depth: int = 8) -> Hints:
    """Takes a union apart, or a tuple of hints."""
    kind = kind_of(hint)
    if not depth:  # an alias that contains itself
        return [Any]
    if type(hint) is tuple or kind is Union:
        return [each for part in get_args(hint) or hint for each in alternatives(part, depth - 1)]
    if kind in (Annotated, ClassVar, Final) and get_args(hint):
        return alternatives(get_args(hint)[0], depth - 1)
    if isinstance(hint, NewType):
        return alternatives(hint.__supertype__, depth - 1)
    if isinstance(kind, TypeAliasType):
        with suppress(NameError):
            return alternatives(kind.__value__, depth - 1)
    return [] if hint in (None, NoneType) else [hint if isinstance(kind, type) else Any]


def hint_in(node: ast.AST | None, names: Namespace) -> Any:
    """Returns the hint that an annotation spells, with a tuple for a union. It runs no code."""
    match node:
        case ast.Constant(None):
            return None
        case ast.Constant(str(text)):
            with suppress(SyntaxError):
                return hint_in(ast.parse(text, mode="eval").body, names)
        case ast.BinOp(left, ast.BitOr(), right):
            return hint_in(left, names), hint_in(right, names)
        case ast.Subscript(generic, inner):
            parts = tuple(hint_in(each, names) for each in (inner.elts if isinstance(inner, ast.Tuple) else [inner]))
            if last_name_of(generic) in ("Optional", "Union", "Annotated"):
                return parts[0] if last_name_of(generic) == "Annotated" else parts
            kind = kind_of(hint_in(generic, names))
            return GenericAlias(kind, parts) if isinstance(kind, type) and kind is not Any else kind
        case ast.Name() | ast.Attribute():
            found = names.object_of(node)
            if issubclass(type(found), type | GenericAlias) or type(found).__module__ == "typing":
                return found
    return Any


def _of(kind: type, *parts: Hints) -> Hints:
    return [GenericAlias(kind, tuple(map(tuple, parts)))]


def _is_mapping(hint: Any) -> bool:
    return len(get_args(hint)) == 2 and kind_of(hint) is not tuple


class _Binding(NamedTuple):
    """One place where a variable gets a value."""

    node: ast.AST | None
    """An argument, an assignment or a loop. None for any other place."""
    path: tuple[int, ...] = ()
    """Where the variable is in the tuples that the node unpacks."""


def _bindings_in(source: Function) -> dict[str, list[_Binding]]:
    """`+=` does not count, because it keeps the type."""
    found: dict[str, list[_Binding]] = defaultdict(list)
    seen = {each.target for each in source.nodes if type(each) is ast.AugAssign}
    for node in (*source.arguments, *source.nodes):
        match node:
            case ast.arg(name):
                found[name].append(_Binding(node))
            case ast.Name(name, ast.Store()) if node not in seen:
                found[name].append(_Binding(None))
            case ast.Assign([it]) | ast.AnnAssign(it) | ast.NamedExpr(it) | ast.For(it) | ast.comprehension(it):
                targets: list[tuple[ast.expr, tuple[int, ...]]] = [(it, ())]
                for target, path in targets:
                    if isinstance(target, ast.Tuple) and ast.Starred not in map(type, target.elts):
                        targets += [(part, (*path, at)) for at, part in enumerate(target.elts)]
                    elif isinstance(target, ast.Name):
                        seen.add(target)
                        found[target.id].append(_Binding(node, path))
    return found


def _part_of(hint: Any, at: int) -> Any:
    parts = get_args(hint)
    return parts[at] if kind_of(hint) is tuple and at < len(parts) and ... not in parts else Any


class Inference:
    """Serves one function. `owner` is the class of the first argument of a method, and else None.

    It ignores the order of statements: a variable has the types of all its values.
    """

    def __init__(
        self,
        files: Files,
        fields: Mapping[str, Any],
        namespace_of: Callable[[dict[str, Any]], Namespace],
        names: Namespace,
        source: Function | None = None,
        owner: type | None = None,
    ) -> None:
        self._files, self._fields, self._namespace_of, self._names = files, fields, namespace_of, names
        self._source, self._owner = source, owner
        self._known: dict[str, Hints] = {}

    def is_own(self, hint: Any) -> bool:
        return isinstance(kind := kind_of(hint), type) and self._files.is_own(kind)

    def of(self, node: ast.AST) -> Hints:
        match node:
            case ast.Name(name) if self._source and name in self._source.variables:
                return self._of_variable(name)
            case ast.Name() | ast.Attribute() if (found := self._of_object(node)) is not None:
                return found
            case ast.Attribute(owner, name):
                return [each for hint in self.of(owner) for each in self._of_member(hint, name)]
            case ast.Subscript(owner, ast.Slice()):
                return self.of(owner)
            case ast.Subscript(owner):
                return self._parts_of(self.of(owner), -1)
            case ast.Call():
                return self._of_call(node)
            case ast.Constant(value):
                return alternatives(type(value))
            case ast.JoinedStr():
                return [str]
            case ast.List(elements) | ast.Set(elements):
                return _of(_DISPLAYS[type(node)], [each for it in elements for each in self.of(it)] or [Any])
            case ast.ListComp(element) | ast.SetComp(element) | ast.GeneratorExp(element):
                return _of(_DISPLAYS[type(node)], self.of(element))
            case ast.Dict() | ast.DictComp():
                return [dict]
            case ast.Starred(items):
                return self.items_of(items)
            case ast.BinOp(ast.Call(ast.Attribute(owner, "keys"))):
                return _of(set, self.items_of(owner))
            case ast.BinOp(value) | ast.NamedExpr(_, value):
                return self.of(value)
            case ast.BoolOp(_, values):
                return [each for value in values for each in self.of(value)]
            case ast.IfExp(_, first, second):
                return self.of(first) + self.of(second)
        return [Any]

    def items_of(self, node: ast.AST) -> Hints:
        """Returns the types that a loop over an expression gets."""
        return self._parts_of(self.of(node), 0)

    def _parts_of(self, hints: Hints, at: int) -> Hints:
        """`at` is 0 for the keys of a mapping, and -1 for its values."""
        parts: Hints = []
        for hint in hints:
            found = [get_args(hint)[at]] if _is_mapping(hint) else [it for it in get_args(hint) if it is not ...]
            unknown = object if hint in _SCALARS else Any
            parts += alternatives(tuple(found)) if found and not self.is_own(hint) else [unknown]
        return parts

    def _of_object(self, node: ast.Name | ast.Attribute) -> Hints | None:
        """Serves a global, and an attribute of a module or a class."""
        if isinstance(node, ast.Attribute) and self._names.value_of(node.value) is SELF:
            return None
        found = self._names.object_of(node)
        return None if found is None else [type(found)]

    def _of_member(self, hint: Any, name: str) -> Hints:
        kind = kind_of(hint)
        if kind is self._files.state and name in self._fields:
            return self._declared(self._fields[name])
        if not self.is_own(kind):
            return [object if kind in _SCALARS else Any]
        if type(member := inspect.getattr_static(kind, name, None)) is property:
            return self._returned_by(member.fget, kind)
        try:
            return self._declared(hints_of(kind, [name], ()).get(name, Any))
        except UndefinedHint:
            return [Any]

    @staticmethod
    def _declared(hint: Any) -> Hints:
        return [Any if each is object else each for each in alternatives(hint)]

    def _returned_by(self, function: Any, owner: Any) -> Hints:
        function = getattr(function, "__func__", function)
        source = self._files.function_of(function) if is_function(function) and self._files.is_own(function) else None
        if source is None:
            return [Any]
        hint = hint_in(source.node.returns, self._namespace_of(function.__globals__))
        return self._declared(owner if hint is Self else hint)

    def _of_call(self, call: ast.Call) -> Hints:
        called = self._names.value_of(call.func)
        match call:
            case ast.Call(ast.Name(name), [items]) if name in _COPIES:
                return _of(_COPIES[name], self.items_of(items))
            case ast.Call(ast.Name("next" | "min" | "max"), [items]) | ast.Call(ast.Name("next"), [items, _]):
                return self.items_of(items)
            case ast.Call(ast.Name("enumerate"), [items, *_]):
                return _of(list, _of(tuple, [int], self.items_of(items)))
            case ast.Call(ast.Attribute(owner, name)) if called is None:
                return [each for hint in self.of(owner) for each in self._of_method(hint, name)]
        if isinstance(called, type):
            return [called]
        if is_function(function := getattr(called, "__func__", called)) and self._files.is_own(function):
            return self._returned_by(function, getattr(called, "__self__", Any))
        given = [each for it in (*call.args, *(each.value for each in call.keywords)) for each in self.of(it)]
        return [object if inspect.isroutine(called) and all(each in _SCALARS for each in given) else Any]

    def _of_method(self, hint: Any, name: str) -> Hints:
        kind = kind_of(hint)
        if self.is_own(kind):
            return self._returned_by(inspect.getattr_static(kind, name, None), kind)
        if name == "copy" or (name in _SET_METHODS and kind in (set, frozenset)):
            return [hint]
        keys, values = self._parts_of([hint], 0), self._parts_of([hint], -1)
        if name in ("get", "pop", "popleft", "setdefault"):
            return values
        if views := {"keys": keys, "values": values, "items": _of(tuple, keys, values)}.get(name):
            return _of(list, views)
        return [object if kind in _SCALARS else Any]

    # ------------------------------------------------------------------ variables

    @cached_property
    def _bindings(self) -> dict[str, list[_Binding]]:
        return _bindings_in(self._source) if self._source else {}

    def values_of(self, name: str) -> list[ast.expr]:
        """Returns what a variable is assigned. That is nothing if it also gets a value in another way."""
        values: list[Any] = [
            None if path else getattr(node, "value", None) for node, path in self._bindings.get(name, ())
        ]
        return values if all(values) else []

    def _of_variable(self, name: str) -> Hints:
        if name not in self._known:
            self._known[name] = []  # for `rows = rows + more`
            found: Hints = []
            for node, path in self._bindings.get(name, ()):
                hints = self._bound_by(node)
                for at in path:
                    hints = alternatives(tuple(_part_of(each, at) for each in hints))
                found += hints
            self._known[name] = [each for at, each in enumerate(found) if each not in found[:at]] or [Any]
        return self._known[name]

    def _bound_by(self, node: ast.AST | None) -> Hints:
        match node:
            case ast.arg() if self._owner and self._source and [node] == self._source.arguments[:1]:
                return [self._owner]
            case ast.arg(_, annotation) | ast.AnnAssign(_, annotation):
                return self._declared(hint_in(annotation, self._names))
            case ast.Assign(_, value) | ast.NamedExpr(_, value):
                return self.of(value)
            case ast.For(_, items) | ast.comprehension(_, items):
                return self.items_of(items)
        return [Any]
