"""Finds the values of `return` statements, and the functions, whose syntax can't change a state, even if it raises."""

import ast
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import NamedTuple

from .syntax import Function, path_of, walk

_READING_BUILTINS = frozenset({"abs", "bool", "float", "int", "len", "repr", "round", "str"})

_ITERATING_BUILTINS = frozenset({"all", "any", "list", "max", "min", "set", "sorted", "sum", "tuple"})
"""They would exhaust an iterator, and so run its code."""

_CALLED_BUILTINS = _READING_BUILTINS | _ITERATING_BUILTINS

_LAZY = ("map",), ("filter",)

_VIEWS = frozenset({"items", "keys", "values"})

_COMPREHENSIONS = ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp

_READING = (
    *(ast.Name, ast.Constant, ast.Tuple, ast.List, ast.Set, ast.Dict, ast.keyword, ast.Slice, *_COMPREHENSIONS),
    *(ast.JoinedStr, ast.FormattedValue, ast.IfExp, ast.BoolOp, ast.BinOp, ast.UnaryOp),
    *(ast.boolop, ast.operator, ast.unaryop, ast.cmpop, ast.Return, ast.If, ast.Raise),
)

_PASSING = ast.Name, ast.Constant, ast.Attribute, ast.Tuple, ast.List, ast.keyword, ast.Call


def may_run_operators(nodes: Collection[ast.AST], variables: Collection[str]) -> bool:
    """Returns whether the parts of an expression may do more with a variable than to pass it on."""
    states = {each.value for each in nodes if type(each) is ast.Attribute and path_of(each.value) == ("self",)}
    names = {each.id for each in nodes if type(each) is ast.Name and each not in states}
    is_passing = names.isdisjoint(_CALLED_BUILTINS) and all(isinstance(each, _PASSING) for each in nodes)
    return not (is_passing or names.isdisjoint(variables))


def gives_iterator(node: ast.AST) -> bool:
    """Returns whether a part of a function leaves code for later. A record that gets the iterator may run it."""
    match node:
        case ast.Assign(value=value) | ast.AnnAssign(value=value) | ast.Return(value):
            return type(value) is ast.GeneratorExp or (type(value) is ast.Call and path_of(value.func) in _LAZY)
    return isinstance(node, ast.Yield | ast.YieldFrom)


class Reader(NamedTuple):
    """Judges the syntax in one function. The caller must judge the own code that it reaches by names."""

    is_builtin: Callable[[str], bool]
    is_own: Callable[[ast.expr], bool]
    """Whether an expression names a class or a function of the program."""
    is_container: Callable[[ast.expr], bool]
    """Whether it is a whole field with a plain container. Any other value may be a `defaultdict` or an iterator."""

    def results_in(self, function: Function) -> list[ast.expr]:
        """Returns the values of `return` that only read."""
        return [value for value in _results_in(function.body) if self.only_reads([value])]

    def only_reads(self, roots: Iterable[ast.AST]) -> bool:
        return all(map(self._is_reading, walk(roots)))

    def _is_reading(self, node: ast.AST) -> bool:
        match node:
            case ast.Attribute(ctx=context):
                return type(context) is ast.Load
            case ast.Subscript(owner, ctx=context):
                return type(context) is ast.Load and self.is_container(owner)
            case ast.Assign(targets):
                return all(type(each) is ast.Name for each in targets)
            case ast.For(target, items) | ast.comprehension(target, items):
                return self._is_iterable(items) and not _unpacks(target, items)
            case ast.Compare(_, operators, operands):
                pairs = zip(operators, operands, strict=True)
                return all(self._is_iterable(each) for op, each in pairs if isinstance(op, ast.In | ast.NotIn))
            case ast.Call(ast.Name(name), [items], []) if name in _ITERATING_BUILTINS and self.is_builtin(name):
                return self._is_iterable(items)
            case ast.Call(ast.Name("dict"), arguments) if self.is_builtin("dict"):
                return all(map(self.is_container, arguments))
            case ast.Call(ast.Name(name)) if name in _READING_BUILTINS and self.is_builtin(name):
                return True
            case ast.Call(ast.Attribute(owner, name)) if self.is_container(owner):
                return name in _VIEWS or name == "get"
            case ast.Call(function):
                return self.is_own(function)
        return isinstance(node, _READING)

    def _is_iterable(self, node: ast.expr) -> bool:
        """Returns whether iterating runs no other code than that of the expression."""
        match node:
            case ast.Call(ast.Attribute(owner, name)):
                return name in _VIEWS and self.is_container(owner)
        return isinstance(node, (ast.Tuple, ast.List, ast.Set, *_COMPREHENSIONS)) or self.is_container(node)


def _unpacks(target: ast.expr, items: ast.expr) -> bool:
    """Returns whether a loop iterates over each item, which may be an iterator unless it is a pair of a dict."""
    match target, items:
        case ast.Tuple([ast.Name(), ast.Name()]), ast.Call(ast.Attribute(_, "items")):
            return False
    return type(target) is not ast.Name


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
