"""Finds the values of `return` statements whose syntax can't change a state, even if it raises."""

import ast
from collections.abc import Callable, Iterator

from .syntax import Function, walk

READING_BUILTINS = frozenset({"abs", "bool", "float", "int", "len", "repr", "round", "str"})
"""Others may exhaust an iterator, and so run its code."""

_READING = (
    *(ast.Name, ast.Constant, ast.Attribute, ast.Tuple, ast.List, ast.Set, ast.Dict, ast.keyword),
    *(ast.JoinedStr, ast.FormattedValue, ast.IfExp, ast.BoolOp, ast.BinOp, ast.UnaryOp, ast.Compare),
    *(ast.boolop, ast.operator, ast.unaryop, ast.Eq, ast.NotEq, ast.Lt, ast.LtE, ast.Gt, ast.GtE, ast.Is, ast.IsNot),
)
"""A subscript is missing because it adds a key to a `defaultdict`, and `in` because it exhausts an iterator."""


def reading_results(function: Function, only_reads: Callable[[ast.Call], bool]) -> list[ast.expr]:
    """Returns the values that are made of such syntax, and of the calls that `only_reads` accepts."""
    return [
        value
        for value in _results_in(function.body)
        if all(only_reads(each) if type(each) is ast.Call else isinstance(each, _READING) for each in walk([value]))
    ]


def _results_in(block: list[ast.stmt]) -> Iterator[ast.expr]:
    """Leaves out those in `try` and `with`, where an exception runs further code, and those of inner functions."""
    for statement in block:
        match statement:
            case ast.Return(ast.expr() as value):
                yield value
            case ast.If() | ast.For() | ast.While():
                yield from _results_in([*statement.body, *statement.orelse])
            case ast.Match():
                yield from _results_in([each for case in statement.cases for each in case.body])
