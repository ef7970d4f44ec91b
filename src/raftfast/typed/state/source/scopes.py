"""Finds the statements that bind or change each name of a module, a class or an enclosing function."""

import ast
from collections.abc import Iterable
from typing import NamedTuple

from .syntax import Function, FunctionNode, changed_in, last_name_of, path_of, root_of, variables_in, walk

LAMBDA = "<lambda>"
"""Binds the calls that pass a lambda on, as to a registry."""


class Binding(NamedTuple):
    statement: ast.AST
    conditions: tuple[ast.AST, ...]
    """The heads of the loops and branches around it."""


Bindings = dict[str, list[Binding]]


def is_command_decorator(node: ast.expr) -> bool:
    return last_name_of(node) in ("command", "before")


def bound_by(alias: ast.alias) -> str:
    return alias.asname or alias.name.partition(".")[0]


def bindings_of(block: Iterable[ast.AST]) -> Bindings:
    """Returns the statements for each name, in their order. Those of `from a import *` have the name `*`."""
    found: Bindings = {}
    _add_block(found, block, ())
    return found


def _add_block(found: Bindings, block: Iterable[ast.AST], conditions: tuple[ast.AST, ...]) -> None:
    for node in block:
        if isinstance(node, FunctionNode | ast.ClassDef) or not (hasattr(node, "body") or isinstance(node, ast.Match)):
            for name in _names_of(node, found):
                found.setdefault(name, []).append(Binding(node, conditions))
            continue
        blocks = {name: getattr(node, name, []) for name in ("body", "handlers", "cases", "orelse", "finalbody")}
        inner = {each for statements in blocks.values() for each in statements}
        heads = [each for each in ast.iter_child_nodes(node) if each not in inner]
        for head in heads:
            for name in variables_in(walk([head])):
                found.setdefault(name, []).append(Binding(head, (*conditions, *heads)))
        for name, statements in blocks.items():
            _add_block(found, statements, (*conditions, *heads, ast.Constant(name)))


def _names_of(node: ast.AST, found: Bindings) -> set[str]:
    def first(name: str) -> ast.AST | None:
        return found[name][0].statement if name in found else None

    def objects(names: set[str]) -> set[str]:
        """Leaves modules out: `asyncio.run(main())` does not change `asyncio`."""
        return {each for each in names if not isinstance(first(each), ast.Import | None)}

    def changed_by(called: ast.expr, depth: int) -> set[str]:
        """Returns what a function of this block changes, with `depth` levels of its inner functions."""
        if not isinstance(definition := first(".".join(path_of(called))), ast.FunctionDef):
            return set()
        function = Function(definition)
        nodes = function.without(_inner_functions(function.body, depth))
        names = {name for each in nodes if isinstance(each, ast.Global) for name in each.names}
        return names | objects(changed_in(nodes) - function.variables)

    match node:
        case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
            decorators = [each for each in node.decorator_list if not is_command_decorator(each)]
            owners = {root_of(each) for each in decorators if root_of(each) != last_name_of(each)}  # `@bus.on("sale")`
            # A decorator may fill a table at once. The wrapper that it returns runs only later.
            tables = (changed_by(it.func, 1) if isinstance(it, ast.Call) else changed_by(it, 0) for it in decorators)
            return {node.name, *objects(owners)}.union(*tables)
        case ast.Import(aliases) | ast.ImportFrom(_, aliases):
            return set(map(bound_by, aliases))
    nodes = walk([node])
    if isinstance(node, ast.Expr):
        names = objects(changed_in([node]))
        if isinstance(node.value, ast.Call):
            path = path_of(node.value.func)
            names |= {path[0]} if len(path) > 2 else changed_by(node.value.func, 1)  # `prices.TAX.update()`, `load()`
        return names | {LAMBDA for each in nodes if isinstance(each, ast.Lambda)}
    loops = set(walk(each.target for each in nodes if isinstance(each, ast.comprehension)))
    stored = (each for each in nodes if isinstance(getattr(each, "ctx", None), ast.Store | ast.Del))
    return {root_of(each) for each in stored if each not in loops} - {""}


def _inner_functions(block: Iterable[ast.AST], depth: int) -> list[FunctionNode]:
    """Returns the functions in a block that are inside `depth` others, or more."""
    found = [each for each in walk(block) if isinstance(each, FunctionNode)]
    return [inner for each in found for inner in _inner_functions(each.body, depth - 1)] if depth else found
