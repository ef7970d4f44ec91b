"""Finds the imports and the classes in the body of a function, so that a restore can repeat them."""

import ast
import symtable
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from raftfast.typed.values.late_classes import Recipe

from .files import Scope, spec_of
from .scopes import bound_by
from .syntax import Function, last_name_of, path_of

_MAKERS = frozenset(
    {"namedtuple", "NamedTuple", "make_dataclass", "make_class", "create_model", "defstruct", "new_class", "type"}
    | {"Enum", "IntEnum", "StrEnum", "Flag", "IntFlag"}
)

_UNNAMED = "_raftfast_class"


def modules_of(imports: Iterable[ast.Import | ast.ImportFrom], scope: Scope) -> Iterator[str]:
    """Yields the modules that some statements import."""
    for node in imports:
        if isinstance(node, ast.Import):
            yield from (each.name for each in node.names)
        elif module := scope.file.module_of(node):
            yield module
            yield from filter(spec_of, (f"{module}.{each.name}" for each in node.names))


def recipes_of(function: Function, scope: Scope) -> Iterator[Recipe]:
    """Yields the classes that a function makes from globals, from its imports and from its other such classes."""
    return (recipe for _, _, recipe in _classes_of(function, scope) if recipe)


def lost_values_in(function: Function, scope: Scope, is_field: Callable[[ast.AST], bool]) -> Iterator[ast.expr]:
    """Yields each value that surely goes into a field, although no restore could make its class again."""
    lost = [(node, target) for node, target, recipe in _classes_of(function, scope) if not recipe]
    lost = [each for each in lost if last_name_of(each[0]) != "namedtuple"]  # a snapshot has its fields
    for statement in function.statements if lost else ():
        match statement:
            case ast.Assign([place], value) | ast.Expr(ast.Call(ast.Attribute(place, "append" | "add"), [value])):
                while not is_field(place) and isinstance(place, ast.Attribute | ast.Subscript):
                    place = place.value
                called = value.func if is_field(place) and isinstance(value, ast.Call) else None
                if called and any(called is node or path_of(called) == (target,) for node, target in lost):
                    yield value


def _classes_of(function: Function, scope: Scope) -> Iterator[tuple[ast.AST, str, Recipe | None]]:
    """Yields the node and the variable of each class that a function makes. It has no recipe if it needs a variable."""
    makers: list[Any] = [each for each in function.nodes if type(each) is ast.ClassDef or _is_maker(each)]
    if not makers:
        return
    # The statements that bind each local name without any variable.
    known: dict[str, tuple[str, ...]] = {
        bound_by(alias): (ast.unparse(each),) for each in function.imports for alias in each.names
    }
    targets = {each.value: each.targets[0] for each in function.statements if isinstance(each, ast.Assign)}
    future = "from __future__ import annotations\n" * ("annotations" in scope.file.loaded)
    for node in sorted(makers, key=lambda each: (each.lineno, each.col_offset)):
        if isinstance(node, ast.ClassDef):
            name = target = node.name
            statement = future + ast.unparse(node)
        else:
            name = str(node.args[0].value) if isinstance(node.args[0], ast.Constant) else ""
            target = getattr(targets.get(node), "id", _UNNAMED)
            statement = f"{target} = {ast.unparse(node)}"
        used = sorted(_globals_in(symtable.symtable(statement, "", "exec")) - {target})
        if any(each not in known and (each in function.variables or scope.owner_of(each).outer) for each in used):
            yield node, target, None
        else:
            known[target] = (*dict.fromkeys(line for each in used for line in known.get(each, ())), statement)
            yield node, target, Recipe(name, known[target], target, scope.file.name, scope.file.loaded)


def _is_maker(node: ast.AST) -> bool:
    if type(node) is not ast.Call or not node.args or (name := last_name_of(node.func)) not in _MAKERS:
        return False
    return not isinstance(node.func, ast.Call) and (name != "type" or len(node.args) == 3)


def _globals_in(table: symtable.SymbolTable) -> set[str]:
    names = {each.get_name() for each in table.get_symbols() if each.is_global() and each.is_referenced()}
    return names.union(*map(_globals_in, table.get_children()))
