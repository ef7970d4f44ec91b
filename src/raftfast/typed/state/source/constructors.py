"""Lists the methods that a class runs when it is called, and finds the hashes that they cache."""

import ast
import inspect
from collections.abc import Collection, Iterable, Iterator
from typing import Any

from .syntax import Function, path_of, walk

_NAMES = ("__new__", "__init__", "__post_init__", "__attrs_pre_init__", "__attrs_post_init__", "model_post_init")


def constructors_of(kind: type, passed: Collection[str]) -> Iterator[tuple[Any, str]]:
    """Yields each method, with the field whose value it converts, if any. The call has `passed` these fields."""
    yield from ((inspect.getattr_static(kind, name, None), "") for name in _NAMES)
    for field in inspect.getattr_static(kind, "__attrs_attrs__", ()):
        if getattr(field.default, "takes_self", False) and field.alias not in passed:
            yield field.default.factory, ""
        yield field.validator, ""
        yield field.converter, field.alias
    if decorators := inspect.getattr_static(kind, "__pydantic_decorators__", None):
        yield from ((each.func, "") for each in decorators.model_validators.values())
        for each in decorators.field_validators.values():
            yield from ((each.func, name) for name in each.info.fields if name in passed)


def field_names_of(kind: type, keywords: Iterable[str]) -> frozenset[str]:
    """Adds the name of each field of a pydantic model whose alias is among some keywords."""
    names, fields = frozenset(keywords), inspect.getattr_static(kind, "__pydantic_fields__", {})
    return names.union(name for name, field in fields.items() if field.alias in names)


def cached_hashes_in(source: Function, hasher: Function) -> set[ast.AST]:
    """Returns the `hash` in `self._hash = hash(...)`, if `hasher`, the class's `__hash__`, reads that attribute."""
    read = {each.attr for each in hasher.nodes if type(each) is ast.Attribute}
    found: set[ast.AST] = set()
    for statement in source.statements:
        match statement:
            case ast.Assign([ast.Attribute(_, name)], value) | ast.Expr(
                ast.Call(ast.Attribute(_, "__setattr__"), [_, ast.Constant(str(name)), value])
            ) if name in read:
                found |= {each for each in walk([value]) if path_of(each) == ("hash",)}
    return found
