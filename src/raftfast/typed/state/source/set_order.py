"""Finds the expressions by which the order of a set reaches the state.

Most loops over a set are sound, and so is a list that is sorted later. So only a few sure forms count.
"""

import ast
from collections.abc import Callable, Iterator
from typing import Any, get_args, get_origin


class SetOrder:
    """Searches one function. `hint_of` gives the type hint of an argument or a field, and otherwise None."""

    def __init__(self, hint_of: Callable[[ast.AST], Any]) -> None:
        self._hint_of = hint_of

    def uses_in(self, nodes: list[ast.AST]) -> Iterator[ast.expr]:
        """Yields each expression that takes any item of a set, or stores strings in the order of a set."""
        emptied = {ast.dump(each.test) for each in nodes if isinstance(each, ast.While)}
        sorts = any(isinstance(each, ast.Attribute) and each.attr == "sort" for each in nodes)
        for node in (each for each in nodes if type(each) in (ast.Call, ast.Assign)):
            match node:
                case ast.Call(ast.Attribute(items, "pop"), []) if self._is_set(items):
                    if ast.dump(items) not in emptied:  # such a loop takes all of them
                        yield node
                case ast.Call(ast.Name("next"), [ast.Call(ast.Name("iter"), [items]), *_]) if self._is_set(items):
                    yield node
                case ast.Assign([ast.Attribute() | ast.Subscript()], value) if not sorts and self._is_ordered(value):
                    yield value

    def _is_ordered(self, node: ast.expr) -> bool:
        """Numbers have the same hash in each process, so only strings count."""
        match node:
            case ast.Call(ast.Name("list" | "tuple") | ast.Attribute(ast.Constant(str()), "join"), [items]) | ast.List(
                [ast.Starred(items)]
            ):
                return self._is_set(items) and self._has_strings(items)
        return False

    def _is_set(self, node: ast.expr) -> bool:
        match node:
            case ast.Set() | ast.SetComp() | ast.Call(ast.Name("set" | "frozenset")):
                return True
            case ast.BinOp(left):
                return self._is_set(left)
        hint = self._hint_of(node)
        return (get_origin(hint) or hint) in (set, frozenset)

    def _has_strings(self, node: ast.expr) -> bool:
        match node:
            case ast.BinOp(left, _, right):
                return self._has_strings(left) or self._has_strings(right)
            case ast.Call(ast.Name("set" | "frozenset" | "list"), [items]) | ast.Starred(items):
                return self._has_strings(items)
            case ast.Set(elements) | ast.List(elements):
                return any(
                    self._has_strings(each) if isinstance(each, ast.Starred) else self._hint_of(each) is str
                    for each in elements
                )
        hint = self._hint_of(node)
        return get_origin(hint) in (list, set, frozenset, dict) and get_args(hint)[:1] == (str,)
