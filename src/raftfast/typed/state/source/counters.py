"""Finds the counters that a function keeps outside the fields. A restart begins them again."""

import ast
import itertools
from collections.abc import Callable, Container, Iterator
from typing import Any

from raftfast.typed.values.local_values import is_counter

from .namespaces import Namespace
from .syntax import Function, path_of, root_of, walk


def is_counter_at(node: ast.AST, value: object, names: Namespace) -> bool:
    """Returns whether an expression with this value is an iterator that outlives a call."""
    match node:
        case ast.Attribute(ast.Call(maker), "__next__"):  # as a `default_factory`
            return names.value_of(maker) in (itertools.count, itertools.cycle)
    return is_counter(value)


def asides_in(nodes: list[ast.AST], variables: Container[str]) -> set[ast.AST]:
    """Returns where a counter usually serves a log or a trace: tests, `with`, and calls without the state."""
    asides: list[ast.AST] = []
    for node in nodes:
        match node:
            case ast.If(test) | ast.withitem(test):
                asides.append(test)
            case ast.Expr(call) if root_of(call) not in variables and "self" not in map(root_of, walk([call])):
                asides.append(call)
    return set(walk(asides))


def assignments_in(source: Function, names: Namespace) -> Iterator[tuple[ast.expr, ast.stmt, bool]]:
    """Yields each global or attribute of a class that is assigned, the statement, and whether it adds to the value."""
    for node in source.statements:
        for target in _targets_of(node):
            is_of_class = isinstance(target, ast.Attribute) and isinstance(names.value_of(target.value), type)
            if is_of_class or (isinstance(target, ast.Name) and target.id in source.globals):
                yield target, node, _adds(node, target)


def record_assignments_in(source: Function, is_reset: Callable[[str], bool]) -> Iterator[tuple[ast.Attribute, bool]]:
    """Does the same for the attributes that a restore resets. A record's own methods are checked with its class."""
    for node in source.statements:
        for target in _targets_of(node):
            is_of_other = isinstance(target, ast.Attribute) and path_of(target.value) != ("self",)
            if is_of_other and root_of(target) in source.variables and is_reset(target.attr):
                yield target, _adds(node, target)


def _targets_of(node: ast.stmt) -> list[Any]:
    return [node.target] if isinstance(node, ast.AugAssign) else getattr(node, "targets", [])


def _adds(node: ast.stmt, target: ast.expr) -> bool:
    match node:
        case ast.AugAssign(op=ast.Add()):
            return True
        case ast.Assign(value=ast.BinOp(left, ast.Add())):
            return ast.unparse(left) == ast.unparse(target)
    return False
