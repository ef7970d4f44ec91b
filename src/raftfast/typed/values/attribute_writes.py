"""Reads from the source of a class how its methods write the attributes of `self`, and where the values come from.

It reads each method once, from top to bottom, and follows local variables. It looks into no other function.
"""

import ast
import builtins
import copy
import inspect
import logging
from collections.abc import Iterable, Iterator
from contextlib import suppress
from enum import Enum, EnumType, auto
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

from raftfast.errors import describe

from .definitions import definition_of
from .lazy_imports import resolve
from .own_code import is_library

_CHANGING_FUNCTIONS = {"next", "heappush", "heappop", "heappushpop", "heapreplace", "insort", "insort_left"}
"""They change their first argument."""

_RESETS = {"clear", "seed", "truncate"}
"""After these methods, nothing is left of what an object held."""

_FIXED = (Enum, int, float, str)
"""The constants that may stand for a status. Assigning another one, such as a table, stores no data."""

_DISPLAYS: dict[type, type] = {
    **dict.fromkeys((ast.List, ast.ListComp), list),
    **dict.fromkeys((ast.Dict, ast.DictComp), dict),
    **dict.fromkeys((ast.Set, ast.SetComp), set),
    ast.GeneratorExp: Iterator,
}

_log = logging.getLogger("raftfast.node")


class Origin(NamedTuple):
    """What a value is computed from."""

    arguments: frozenset[str] = frozenset()
    attributes: frozenset[str] = frozenset()
    """Those of `self`, also its methods. The empty name stands for all of it."""

    def joined(self, other: Origin) -> Origin:
        return Origin(self.arguments | other.arguments, self.attributes | other.attributes)


class Way(Enum):
    """How a statement writes an attribute."""

    ASSIGN = auto()
    """`self.a = x`, and also `self.a += x`."""
    STORE = auto()
    """`self.a[key] = x` or `self.a.b = x`."""
    CALL = auto()
    """`self.a.method(x)`, `next(self.a)` or `del self.a[key]`. It may change nothing."""


class Write(NamedTuple):
    """One statement or call that may change an attribute of `self`."""

    name: str
    way: Way
    node: ast.stmt | ast.expr
    value: Origin
    """It has the attribute itself only if the new value is computed from the old one."""
    key: Origin
    condition: Origin
    """What decides whether the statement runs."""
    is_fresh: bool
    """Whether the method has surely assigned or cleared the attribute before."""
    is_deep: bool
    """Whether it changes a part of the attribute, as `self.a[key].append(x)` does."""
    called: str
    """The name of the method or function in a `Way.CALL`."""
    expression: ast.expr | None
    """The value that it assigns or stores."""


class _Place(NamedTuple):
    """An attribute of `self`, or a part of it."""

    name: str
    is_deep: bool = False


class Method(ast.NodeVisitor):
    """One method of a class."""

    def __init__(self, owner: type, function: FunctionType, definition: ast.FunctionDef) -> None:
        self.name = definition.name
        self.function = function
        self.decorators = {name_of(getattr(each, "func", each)) for each in definition.decorator_list}
        self.writes: list[Write] = []
        self.given: set[str] = set()
        """The attributes that it assigns to other objects."""
        self.links: set[str] = set()
        """The attributes and functions to which it gives `self`, as in `child.attach(self)`."""
        self.passed: set[str] = set()
        """The attributes that it passes to a function whose result it does not use. So that may change them."""
        self.undone: set[str] = set()
        """The attributes that it writes in a `finally`, or as a context manager."""
        self.has_result = False
        self._owner = owner
        signature = definition.args
        self._self, *arguments = (each.arg for each in ast.walk(signature) if isinstance(each, ast.arg))
        self.arguments = frozenset(arguments)
        self._origins = {name: Origin(frozenset([name])) for name in arguments}
        self._places: dict[str, _Place] = {}
        self._condition = Origin()
        self._fresh: set[str] = set()
        self.reads = self._origin(*definition.body).attributes
        """The attributes and methods of `self` that it uses, apart from assigning them."""
        self._block(definition.body)
        self.undone.update(each.name for each in self.writes if "contextmanager" in self.decorators)

    def made_by(self, expression: ast.expr | None) -> type | None:
        """Returns the class of the new object that an expression makes, if the source tells it."""
        match expression:
            case ast.BinOp(ast.List()):
                return list
            case ast.Call(function):
                found = self._resolved(function)
                return Iterator if found is iter else found if isinstance(found, type) else None
        return _DISPLAYS.get(type(expression))

    def is_fixed(self, expression: ast.expr | None) -> bool:
        """Returns whether an expression is a literal or a named constant, such as `True`, `-1` or `Status.PAID`."""
        match expression:
            case ast.Constant() | ast.UnaryOp(operand=ast.Constant()):
                return True
            case ast.Attribute(ast.Name(self._self), name):
                return name.isupper() and isinstance(inspect.getattr_static(self._owner, name, None), _FIXED)
            case ast.Attribute(ast.Attribute(ast.Name(self._self), inner), _):
                return isinstance(inspect.getattr_static(self._owner, inner, None), EnumType)
        return expression is not None and issubclass(type(self._resolved(expression)), _FIXED)

    def _resolved(self, node: ast.expr) -> Any:
        match node:
            case ast.Name(name) if name in self.function.__code__.co_freevars:
                with suppress(ValueError):  # the variable has no value yet
                    return (self.function.__closure__ or ())[
                        self.function.__code__.co_freevars.index(name)
                    ].cell_contents
            case ast.Name(name) if name not in self._origins:
                self._import(self.function.__globals__, name)
                return self.function.__globals__.get(name, vars(builtins).get(name))
            case ast.Subscript(generic):
                return self._resolved(generic)
            case ast.Attribute(outer, name) if issubclass(type(found := self._resolved(outer)), type | ModuleType):
                if type(found) is ModuleType:
                    self._import({"module": found}, "module", name)
                return inspect.getattr_static(found, name, None)
        return None

    def _import(self, names: dict[str, Any], *path: str) -> None:
        try:
            resolve(names, path)
        except Exception as error:  # the method may never run, and the data must open anyway
            _log.info("%s needs a lazy import, which raises %s", self.function.__qualname__, describe(error))

    # ------------------------------------------------------------------ values

    def _mangled(self, name: str) -> str:
        is_private = name.startswith("__") and not name.endswith("__")
        return f"_{self._owner.__name__.lstrip('_')}{name}" if is_private else name

    def _place(self, node: ast.AST) -> _Place | None:
        """Returns the attribute that an expression stands for."""
        match node:
            case ast.Attribute(ast.Name(self._self) | ast.Call(ast.Name("super")), name):
                return _Place(self._mangled(name))
            case ast.Call(ast.Name("getattr" | "hasattr"), [ast.Name(self._self), ast.Constant(str(name)), *_]):
                return _Place(name)
            case ast.Name(name):
                return self._places.get(name)
            case ast.Attribute(outer) | ast.Subscript(outer) | ast.Call(ast.Attribute(outer, "get" | "setdefault")):
                place = self._place(outer)
                return place and place._replace(is_deep=True)
        return None

    def _origin(self, *nodes: ast.AST | None) -> Origin:
        arguments: set[str] = set()
        attributes: set[str] = set()
        left = [each for each in nodes if each is not None]
        while left:
            node = left.pop()
            place = None if isinstance(node, ast.Name) else self._place(node)
            if place and not place.is_deep:
                attributes.update([] if isinstance(getattr(node, "ctx", None), ast.Store) else [place.name])
            elif isinstance(node, ast.Name):
                known = Origin(attributes=frozenset([""])) if node.id == self._self else self._origins.get(node.id)
                arguments |= known.arguments if known else set()
                attributes |= known.attributes if known else set()
            else:
                left += ast.iter_child_nodes(node)
        return Origin(frozenset(arguments), frozenset(attributes))

    def _new_in(self, value: ast.expr, name: str) -> Iterator[ast.expr]:
        """Yields the branches of a value that are not the attribute itself, as in `self.a = self.a or compute()`."""
        if isinstance(value, ast.BoolOp | ast.IfExp):
            for branch in value.values if isinstance(value, ast.BoolOp) else (value.body, value.orelse):
                yield from self._new_in(branch, name)
        elif self._place(value) != _Place(name):
            yield value

    # ------------------------------------------------------------------ writes

    def _add(
        self,
        place: _Place,
        way: Way,
        node: Any,
        value: Origin,
        expression: Any = None,
        key: Any = None,
        called: str = "",
    ) -> None:
        is_fresh = place.name in self._fresh
        rest = self._condition, is_fresh, place.is_deep, called, expression
        self.writes.append(Write(place.name, way, node, value, self._origin(key), *rest))

    def _assign(self, target: ast.expr, value: ast.expr, node: ast.stmt | ast.expr, *, is_part: bool = False) -> None:
        """With `is_part`, the target gets only something of `value`, as in a loop."""
        whole = None if is_part else value
        match target:
            case ast.Tuple(targets) | ast.List(targets):
                parts = whole.elts if isinstance(whole, ast.Tuple) and len(whole.elts) == len(targets) else []
                for at, each in enumerate(targets):
                    self._assign(each, parts[at] if parts else value, node, is_part=not parts)
            case ast.Name(name):
                place, self._origins[name] = whole and self._place(whole), self._origin(value)
                self._places.pop(name, None)
                self._places.update({name: place} if place else {})
            case ast.Attribute(ast.Name(self._self), name):
                name = self._mangled(name)
                self._add(_Place(name), Way.ASSIGN, node, self._origin(*self._new_in(value, name)), whole)
                self._fresh.add(name)
            case ast.Attribute(outer) | ast.Subscript(outer):
                self.given.update([target.attr] if isinstance(target, ast.Attribute) else [])
                self.links.update([name_of(target)] if getattr(whole, "id", None) == self._self else [])
                if place := self._place(outer):
                    self._add(place, Way.STORE, node, self._origin(value), whole, getattr(target, "slice", None))

    def visit_Assign(self, node: ast.Assign) -> None:
        self.visit(node.value)
        for target in node.targets:
            self._assign(target, node.value, node)

    def visit_AnnAssign(self, node: ast.AnnAssign | ast.NamedExpr) -> None:
        if node.value is not None:
            self.visit(node.value)
            self._assign(node.target, node.value, node)

    visit_NamedExpr = visit_AnnAssign

    def visit_AugAssign(self, node: ast.AugAssign) -> None:
        self.visit(node.value)
        old = copy.copy(node.target)
        old.ctx = ast.Load()
        self._assign(node.target, ast.BinOp(old, node.op, node.value), node, is_part=True)

    def visit_Delete(self, node: ast.Delete) -> None:
        for target in node.targets:
            if isinstance(target, ast.Subscript) and (place := self._place(target.value)):
                self._add(place, Way.CALL, node, self._origin(target.slice), called="pop")

    def visit_Expr(self, node: ast.Expr) -> None:
        self.generic_visit(node)
        if isinstance(call := node.value, ast.Call):
            arguments = [*call.args, *(each.value for each in call.keywords)]
            if any(getattr(each, "id", None) == self._self for each in arguments):
                self.links.add(name_of(call.func))
            if not self._place(call.func):
                self.passed.update(place.name for place in map(self._place, arguments) if place)

    def visit_Call(self, node: ast.Call) -> None:
        self.generic_visit(node)
        called = name_of(node.func)
        match node.args:
            case [owner, ast.Constant(str(name)), value] if called in ("setattr", "__setattr__", "force_setattr"):
                self._assign(ast.Attribute(owner, name), value, node)
            case [first, *others] if called in _CHANGING_FUNCTIONS and (place := self._place(first)):
                self._add(place, Way.CALL, node, self._origin(*others), called=called)
            case _ if isinstance(node.func, ast.Attribute) and (place := self._place(node.func.value)):
                if called == "setdefault" and len(node.args) == 2:
                    self._add(place, Way.STORE, node, self._origin(node.args[1]), node.args[1], node.args[0])
                else:
                    self._add(place, Way.CALL, node, self._origin(*node.args, *node.keywords), called=called)
                self._fresh.update([place.name] if called in _RESETS and not place.is_deep else [])

    # ------------------------------------------------------------------ blocks

    def _block(self, body: Iterable[ast.AST], test: ast.expr | None = None) -> None:
        fresh, condition = set(self._fresh), self._condition
        self._condition = condition.joined(self._origin(test))
        for statement in body:
            self.visit(statement)
        self._fresh, self._condition = fresh, condition

    def visit_If(self, node: ast.If | ast.While) -> None:
        self.visit(node.test)
        self._block(node.body, node.test)
        self._block(node.orelse, node.test)
        if isinstance(node.body[-1], ast.Return | ast.Continue):
            self._condition = self._condition.joined(self._origin(node.test))

    visit_While = visit_If

    def visit_For(self, node: ast.For) -> None:
        self.visit(node.iter)
        self._assign(node.target, node.iter, node, is_part=True)
        self._block([*node.body, *node.orelse], node.iter)

    def visit_Match(self, node: ast.Match) -> None:
        self.visit(node.subject)
        for case in node.cases:
            self._block(case.body, node.subject)

    def visit_Try(self, node: ast.Try) -> None:
        self._block([*node.body, *node.orelse])
        for handler in node.handlers:
            self._block(handler.body)
        count = len(self.writes)
        self._block(node.finalbody)
        self.undone.update(each.name for each in self.writes[count:])

    def visit_Return(self, node: ast.Return) -> None:
        self.has_result |= node.value is not None
        self.generic_visit(node)

    def visit_FunctionDef(self, node: ast.AST) -> None:
        """An inner function may never run, and may have another `self`."""

    visit_AsyncFunctionDef = visit_Lambda = visit_ClassDef = visit_FunctionDef


def name_of(function: ast.expr) -> str:
    """Returns `c` for `a.b.c`."""
    return function.id if isinstance(function, ast.Name) else getattr(function, "attr", "")


def methods_of(kind: type) -> tuple[list[Method], set[str]]:
    """Returns the methods that a class and its bases define, and the names in those whose source can't be read.

    It leaves out the bases of other libraries, such as pydantic's, and the methods that a subclass has replaced.
    """
    methods: list[Method] = []
    unread: set[str] = set()
    replaced = {"__annotate__", "__annotate_func__"}  # they compute the hints, and are no methods
    for base in kind.__mro__:
        for name, part in () if is_library(base.__module__, kind) else list(vars(base).items()):
            functions = [] if name in replaced else _functions_in(part)
            for function in functions:
                code = function.__code__
                node = None if code.co_filename.startswith("<") else definition_of(function)
                # A deploy may have replaced the file since its import.
                if isinstance(node, ast.FunctionDef) and node.name == code.co_name and code.co_argcount:
                    methods.append(Method(base, function, node))
                else:
                    unread.update(code.co_names)
            if not any(name in each.__code__.co_names for each in functions):  # as in `super().name()`
                replaced.add(name)
    return methods, unread


def _functions_in(part: object) -> list[FunctionType]:
    """Returns the functions of a method or a property that get an instance."""
    inner = [inspect.getattr_static(part, "func", None)] if hasattr(type(part), "__get__") else []
    found = [part.fget, part.fset] if type(part) is property else [part, *inner]
    unwrapped = (inspect.unwrap(each) for each in found if type(each) is FunctionType)
    return [each for each in unwrapped if type(each) is FunctionType]
