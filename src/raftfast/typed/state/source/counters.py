"""Finds the counters that a function keeps outside the fields. A restart begins them again."""

from __future__ import annotations

import ast
import itertools
from collections.abc import Iterator

from raftfast.typed.values.local_values import is_counter

from .namespaces import Namespace
from .syntax import Function, walk


def is_counter_at(node: ast.AST, value: object, names: Namespace) -> bool:
    """Returns whether an expression with this value is an iterator that outlives a call."""
    match node:
        case ast.Attribute(ast.Call(maker), "__next__"):  # as a `default_factory`
            return names.value_of(maker) in (itertools.count, itertools.cycle)
    return is_counter(value)


def conditions_in(nodes: list[ast.AST]) -> set[ast.AST]:
    """Returns the parts of the tests of `if`. A counter there usually thins out a log, or limits a recursion."""
    return set(walk(each.test for each in nodes if isinstance(each, ast.If)))


def assignments_in(source: Function, names: Namespace) -> Iterator[tuple[ast.expr, ast.stmt, bool]]:
    """Yields each global or attribute of a class that is assigned, the statement, and whether it adds to the value."""
    for node in source.statements:
        for target in [node.target] if isinstance(node, ast.AugAssign) else getattr(node, "targets", ()):
            is_of_class = isinstance(target, ast.Attribute) and isinstance(names.value_of(target.value), type)
            if is_of_class or (isinstance(target, ast.Name) and target.id in source.globals):
                match node:
                    case ast.AugAssign(op=ast.Add()):
                        yield target, node, True
                    case ast.Assign(value=ast.BinOp(left, ast.Add())):
                        yield target, node, ast.unparse(left) == ast.unparse(target)
                    case _:
                        yield target, node, False
