"""Finds the types that a hint stands for: through aliases, wrappers, type variables and abstract collections."""

import ipaddress
import types
import typing
from collections import abc
from contextlib import suppress
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from typing import Any, Literal, NamedTuple, TypeVar, get_args, get_origin

from .annotations import UndefinedHint, hints_of, own_annotations
from .builtin_types import HOOKS

_MAX_WRAPPERS = 100

_NO_DEFAULTS = sentinel("_NO_DEFAULTS")

_WRAPPERS = ("Required", "NotRequired", "ReadOnly", "Final")

_PYDANTIC_TYPES = {
    "JsonValue": Any,
    "EmailStr": str,
    **dict.fromkeys(("AwareDatetime", "NaiveDatetime", "PastDatetime", "FutureDatetime"), datetime),
    **dict.fromkeys(("PastDate", "FutureDate"), date),
}
"""The hints of pydantic that stand for a check, and the types of their values."""

_PYDANTIC_UNIONS = {
    "IPvAnyAddress": (ipaddress.IPv4Address, ipaddress.IPv6Address),
    "IPvAnyInterface": (ipaddress.IPv4Interface, ipaddress.IPv6Interface),
    "IPvAnyNetwork": (ipaddress.IPv4Network, ipaddress.IPv6Network),
}

_COLLECTIONS: dict[Any, tuple[Any, ...]] = {
    abc.Sequence: (list, tuple),
    abc.MutableSequence: (list,),
    abc.Set: (set, frozenset),
    abc.MutableSet: (set,),
    **dict.fromkeys((abc.Iterable, abc.Collection), (list, tuple, set, frozenset)),
    **dict.fromkeys((abc.Mapping, abc.MutableMapping), (dict,)),
}
"""The classes that the values of an abstract collection may have."""


_JSON_KINDS = (
    *(Any, object, None, type(None), bool, int, float, str, list, dict, abc.Sequence, abc.Iterable, abc.Mapping),
    *(Literal, typing.Annotated, typing.Union, types.UnionType),
)


class Scope(NamedTuple):
    """The position of a hint within the hint that contains it."""

    path: str = ""
    outer: tuple[Any, ...] = ()
    """The hints of the enclosing records, the innermost last."""
    variables: dict[Any, Any] = {}  # noqa: RUF012  # never changed
    """The arguments of a generic record."""
    has_enum_values: bool = False
    takes_enum_values: bool = False
    """See `RecordFacts` for both."""
    inherited: dict[Any, Any] | None = None
    """The arguments of the generic `TypedDict` from which the enclosing one has this key."""
    has_defaults: bool = True
    """Whether a type parameter without an argument stands for its default."""


def without_defaults(hint: Any) -> Any:
    """Returns a hint in which no type parameter gets its default, also inside its records."""
    return typing.Annotated[hint, _NO_DEFAULTS]


def scope_of(hint: Any) -> Scope:
    """Returns the scope of a whole hint."""
    return Scope(has_defaults=not any(each is _NO_DEFAULTS for each in getattr(hint, "__metadata__", ())))


def _argument(variable: TypeVar, scope: Scope, otherwise: Any) -> Any:
    """Returns what a type variable stands for. One that a `TypedDict` has inherited has an argument elsewhere."""
    if variable in scope.variables:
        return scope.variables[variable]
    if not (scope.has_defaults and variable.has_default()) or variable in (scope.inherited or ()):
        return otherwise
    try:
        return substituted(variable.__default__, scope)
    except NameError as error:
        raise UndefinedHint(variable.__name__, error) from None


def resolved(hint: Any, scope: Scope) -> Any:
    """Returns the type that a hint stands for, without `Annotated`, `NewType` and the like."""
    for _ in range(_MAX_WRAPPERS):
        name = getattr(hint, "__name__", "")
        if hint is None:
            return type(None)
        if isinstance(hint, TypeVar):
            inside = Scope(outer=scope.outer, has_defaults=scope.has_defaults)
            return resolved(_argument(hint, scope, hint.__bound__ or Any), inside)
        if hasattr(hint, "__metadata__"):
            hint = hint.__origin__
        elif hasattr(hint, "__supertype__"):
            hint = hint.__supertype__
        elif name in _WRAPPERS and not isinstance(get_origin(hint), type) and get_args(hint):
            hint = get_args(hint)[0]
        elif name in _PYDANTIC_TYPES and hint.__module__.startswith("pydantic."):
            return _PYDANTIC_TYPES[name]
        elif _is_alias(hint):
            hint = _aliased(hint)
        elif _is_alias(alias := get_origin(hint)):
            given = (substituted(each, scope) for each in get_args(hint))
            variables = dict(zip(alias.__type_params__, given, strict=False))
            hint = substituted(_aliased(alias), Scope(variables=variables, has_defaults=scope.has_defaults))
        else:
            return _special(hint, scope)
    return hint


def _is_alias(hint: Any) -> bool:
    return type(hint).__name__ == "TypeAliasType"


@lru_cache(maxsize=1024)
def _value_in(alias: Any) -> Any:
    """Returns the value of an alias, in which names may be strings."""
    names = {each.__name__: each for each in (alias, *alias.__type_params__)}
    try:
        holder = type("Alias", (), {"__annotations__": {"value": alias.__value__}, "__module__": alias.__module__})
        return typing.get_type_hints(holder, localns=names)["value"]
    except NameError as error:
        raise UndefinedHint(alias.__name__, error) from None


def _aliased(alias: Any) -> Any:
    """Returns what an alias stands for. One that contains itself and only the types of JSON stands for `Any`.

    It does not count if the alias is inside a `TypedDict`: that is a record, which may contain itself.
    """
    value = _value_in(alias)
    is_json = alias in _reached(value, enters_records=False) and all(map(_is_json, _reached(value)))
    return Any if is_json else value


def _reached(hint: Any, *, enters_records: bool = True) -> list[Any]:
    """Returns a hint and all hints inside it, also those in aliases. It `enters_records` only of a `TypedDict`."""
    found = [hint]
    for each in found:
        kind = get_origin(each) or each
        parts = [*get_args(each)[: 1 if hasattr(each, "__metadata__") else None]]
        if is_literal(each):
            parts = [type(value) for value in literals_of(each)]
        elif _is_alias(kind):
            parts.append(_value_in(kind))
        elif hasattr(kind, "__supertype__"):
            parts.append(kind.__supertype__)
        elif enters_records and hasattr(kind, "__optional_keys__"):
            with suppress(UndefinedHint):  # building its shape may find the name, and otherwise raises this
                parts += hints_of(kind, own_annotations(kind), (kind,)).values()
        found += (part for part in parts if part not in found)
    return found


def _is_json(hint: Any) -> bool:
    """Returns whether JSON has the values of a hint, given that it has those of the hints inside."""
    kind = get_origin(hint) or hint
    if kind in (dict, abc.Mapping) and get_args(hint):
        return not {int, float, bool} & {each for each in _reached(get_args(hint)[0]) if isinstance(each, type)}
    is_wrapper = _is_alias(kind) or isinstance(kind, TypeVar) or hasattr(kind, "__supertype__")
    return (
        is_wrapper
        or kind in _JSON_KINDS
        or hasattr(kind, "__optional_keys__")
        or getattr(kind, "__name__", "") == "JsonValue"
    )


def _special(hint: Any, scope: Scope) -> Any:
    if hint is object and hint not in HOOKS:
        return Any
    if hint is typing.LiteralString:
        return str
    if hint is typing.Self and scope.outer:
        return scope.outer[-1]
    if type(hint).__name__ == "PydanticRecursiveRef":  # a generic model inside itself: `module.Tree:id[date:id]`
        for outer in reversed(scope.outer):
            origin = getattr(outer, "__pydantic_generic_metadata__", {}).get("origin")
            if origin is not None and hint.type_ref.partition("[")[0].endswith(f":{id(origin)}"):
                return outer
    return hint


def substituted(hint: Any, scope: Scope) -> Any:
    """Returns a hint with the arguments of the enclosing record in place of its type variables."""
    if isinstance(hint, TypeVar):
        return _argument(hint, scope, Any)
    if hint is typing.Self:
        return _special(hint, scope)
    variables = () if isinstance(hint, type) or _is_alias(hint) else getattr(hint, "__parameters__", ())
    given = (
        _argument(each, scope, Any) if isinstance(each, TypeVar) else scope.variables.get(each, Any)
        for each in variables
    )
    return hint[tuple(given)] if variables else hint


def variables_of(
    kind: type, arguments: tuple[Any, ...], field: str, scope: Scope, *, is_dict: bool = False
) -> dict[Any, Any]:
    """Returns what the type variables stand for in the hint of a field, which a generic base class may declare.

    A `TypedDict` has the annotations of its bases as its own, so they are searched only if `is_dict`.
    """
    variables = dict(zip(getattr(kind, "__parameters__", ()), arguments, strict=False))
    if is_dict or (typing.Generic in kind.__mro__ and field not in own_annotations(kind)):
        for hint in vars(kind).get("__orig_bases__", kind.__bases__):
            base = get_origin(hint) or hint
            if any(field in own_annotations(each) for each in getattr(base, "__mro__", ())):
                inside = Scope(variables=variables, has_defaults=scope.has_defaults)
                given = tuple(substituted(each, inside) for each in get_args(hint))
                return variables_of(base, given, field, scope, is_dict=is_dict)
    return variables


def is_literal(hint: Any) -> bool:
    """Returns whether a resolved hint is a `Literal`."""
    return get_origin(hint) is Literal


def literals_of(hint: Any) -> list[Any]:
    """Returns the values of a `Literal`, also those behind an alias."""
    return [
        value
        for each in get_args(hint)
        for value in (literals_of(resolved(each, Scope())) if _is_alias(each) or is_literal(each) else [each])
    ]


def stand_ins(hint: Any) -> list[Any]:
    """Returns the types of the values of a resolved hint whose class is not theirs. Most hints have none."""
    kind = get_origin(hint) or hint
    if not isinstance(kind, type):
        return []
    if kind in _COLLECTIONS:
        arguments = get_args(hint)
        return [
            each[(*arguments, ...) if each is tuple else arguments] if arguments else each
            for each in _COLLECTIONS[kind]
        ]
    if kind.__name__ in _PYDANTIC_UNIONS and kind.__module__.startswith("pydantic."):
        return list(_PYDANTIC_UNIONS[kind.__name__])
    if hasattr(kind, "__get_pydantic_core_schema__") and not issubclass(kind, Enum):  # as `PhoneNumber(str)`
        return [each for base in (str, int, float, Decimal) if issubclass(kind, base) for each in (base, kind)]
    return []


def alternatives(hint: Any, scope: Scope) -> list[Any]:
    """Returns the resolved types that the values of a hint may have, each once and in the order of the hint."""
    hint = resolved(hint, scope)
    if scope.has_enum_values and isinstance(hint, type) and issubclass(hint, Enum):
        return [hint, Literal[tuple(each.value for each in hint)]]
    if get_origin(hint) not in (typing.Union, types.UnionType):
        return ([] if (get_origin(hint) or hint) in HOOKS else stand_ins(hint)) or [hint]
    found = [each for argument in get_args(hint) for each in alternatives(argument, scope)]
    return [each for at, each in enumerate(found) if each not in found[:at]]
