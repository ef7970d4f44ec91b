"""Builds the shape of a type hint, and describes it as a tree."""

from __future__ import annotations

import inspect
import json
import sys
import time
import types
import typing
from collections import deque
from collections.abc import Callable
from contextvars import Context
from datetime import date, datetime
from enum import Enum, Flag
from functools import lru_cache
from typing import Any, Literal, NamedTuple, TypeAlias, TypeVar, get_args, get_origin

from raftfast.hot.codec_record import MARK, FieldRule, RecordField, RecordShape
from raftfast.hot.codec_shapes import (
    ABSENT,
    ChoiceShape,
    CollectionShape,
    ConvertedShape,
    DictShape,
    JsonShape,
    Lacking,
    OptionalShape,
    Refused,
    Shape,
    SizeBudget,
    TupleShape,
    UnionShape,
    Unreadable,
    parsed,
)

from .adapters import Declared, Description, describe
from .builtin_types import OLD_SHAPES, SHAPES, Flags, Hook, deque_of

__all__ = ["HOOKS", "MAX_DEPTH", "MAX_STORED_DEPTH", "Builder", "Dialect", "Tree", "Unwritten"]

MAX_DEPTH = 100
"""Maximum nesting of a value in a call, counted in JSON arrays and objects."""

MAX_STORED_DEPTH = 128
"""Maximum nesting in a snapshot. It is higher, so that a command can put any argument into a field."""

_MAX_RECORDS = 1000
"""Maximum number of records in a recursive tree. Classes that all contain each other give one without an end."""

Tree: TypeAlias = Any
"""A description of a type, which other versions of the program can read as JSON.

- `"int"`: a plain type.
- `["list", item]`, `["optional", item]` and so on: a container.
- `["enum", "ON", "OFF"]`, `["literal", 1, 2]`: one of several values.
- `["union", ["Cat", tree], ["Dog", tree]]`: one of several types, by their stored names.
- `{"name": ["str"], "age": ["int", 0]}`: the fields of a record, each with its type and its default, if it has one.
- `["outer", 0]`: the record in which this type stands, or with 1 the one around that, and so on.
"""

HOOKS: dict[Any, Hook] = {}
"""The types that `store_as` has added."""

_NO_VALUE = {"": None}
"""The default of a `NotRequired` key in a tree."""

_CONSTANT_FACTORIES = (list, dict, set, frozenset, tuple, deque, str, bytes, int, float, bool)
_CLOCK_STEP = 1e-5
"""Seconds between the two calls of a factory. Without a pause, `datetime.now` may give the same value twice."""

_JSON = JsonShape()
_WRAPPERS = ("Required", "NotRequired", "ReadOnly", "Final")
_PYDANTIC_TYPES = {
    "JsonValue": Any,
    "EmailStr": str,
    **dict.fromkeys(("AwareDatetime", "NaiveDatetime", "PastDatetime", "FutureDatetime"), datetime),
    **dict.fromkeys(("PastDate", "FutureDate"), date),
}
"""The hints of pydantic that stand for a check, and the types of their values."""


class Unwritten(Enum):
    """The fields that are left out of a text for members with another program."""

    UNKNOWN = "unknown"
    """The fields that they lack."""
    UNKNOWN_DEFAULTS = "unknown defaults"
    """The fields that they lack, which must be at their default. Raises Lacking otherwise, and for unknown values."""
    ALL_DEFAULTS = "all defaults"
    """All fields that are at their default, because it is not known which ones they lack."""


class Dialect(NamedTuple):
    """The variant of the format that a shape reads and writes."""

    unwritten: Unwritten = Unwritten.UNKNOWN
    is_old: bool = False
    """Whether it is that below level 3, which lacks time zones and combined flags, and reads with constructors."""
    is_marked: bool = False
    """Whether it is that of values in dicts, sets and queues, on whose types members don't agree.

    Fields at their default are marked. A missing field can't be read if its default differs from call to call.
    """


class _Default(NamedTuple):
    value: Any
    varies: bool = False


@lru_cache(maxsize=4096)
def _sample(factory: Callable[[], Any]) -> tuple[Any, Any]:
    """Calls a default factory twice, outside the caller's context. The results are ABSENT if it raises."""
    try:
        first = Context().run(factory)
        if factory not in _CONSTANT_FACTORIES:
            time.sleep(_CLOCK_STEP)
        return first, Context().run(factory)
    except Exception:
        return ABSENT, ABSENT


def _text_of(shape: Shape, value: Any) -> str:
    """Returns the text of a default. It is empty if there is none, or if it has another type than its hint."""
    try:
        return "" if value is ABSENT else shape.write(value, MAX_STORED_DEPTH, SizeBudget())
    except (Refused, Lacking):
        return ""


def _default_of(declared: Declared, shape: Shape) -> _Default:
    """Returns the default of a field. Calls its factory if this process has not done so yet."""
    if declared.factory is None:
        return _Default(declared.default)
    is_hashable = type(declared.factory).__hash__ is not None
    first, second = (_sample if is_hashable else _sample.__wrapped__)(declared.factory)
    return _Default(first, first is ABSENT or _text_of(shape, first) != _text_of(shape, second))


def _is_optional(tree: Tree) -> bool:
    return isinstance(tree, list) and tree[0] == "optional"


def _name(hint: Any) -> str:
    return hint.__name__ if isinstance(hint, type) and not get_args(hint) else str(hint)


class _Scope(NamedTuple):
    """The position of a hint within the hint that contains it."""

    path: str = ""
    outer: tuple[tuple[Any, RecordShape], ...] = ()
    """The enclosing records with their hints."""
    variables: dict[Any, Any] = {}  # noqa: RUF012  # never changed
    """The arguments of a generic record."""
    has_enum_values: bool = False


class Builder:
    """Builds the shape of one type hint. It calls a default factory only if a default is needed."""

    def __init__(self, hint: Any, known: Tree, dialect: Dialect) -> None:
        """Raises TypeError if the type is not supported.

        `known` is the tree of this type in the program that the cluster has agreed on, or None if it is the same as
        here. Fields that a text lacks get the defaults of that tree.
        """
        self._dialect = dialect
        self._is_recursive = False
        self._known: dict[RecordShape, dict[str, list[Any]]] = {}
        self.records: dict[RecordShape, Description] = {}
        """The records in the type, the innermost first."""
        self.uses_level = False
        """Whether the old dialect differs for this type."""
        try:
            self.shape = self._build(hint, known, _Scope())
        except RecursionError:
            raise TypeError("a type that contains itself is not supported, unless it is a record") from None
        for record, description in self.records.items():
            for declared in description.fields:
                self._set_rule(record, declared)

    # ------------------------------------------------------------------ shapes

    def _build(self, hint: Any, known: Tree, scope: _Scope) -> Shape:
        hint = _resolved(hint, scope)
        if get_origin(hint) in (typing.Union, types.UnionType) or (scope.has_enum_values and _is_enum(hint)):
            return self._union(hint, known, scope)
        return self._single(hint, known, scope)

    def _single(self, hint: Any, known: Tree, scope: _Scope) -> Shape:
        """Returns the shape of a resolved hint that is no union."""
        if _is_optional(known):
            return OptionalShape(self._single(hint, known[1], scope), is_allowed_here=False)
        kind = get_origin(hint) or hint
        if kind is Literal:
            return self._choice("literal", _name(hint), [(each, _stored(each)) for each in get_args(hint)], known)
        if hint is Any:
            return _JSON
        if isinstance(kind, type):
            shape = self._of_class(kind, hint, known, scope)
            if shape is not None:
                return shape
        where = f"{scope.path}: " if scope.path else ""
        raise TypeError(f"{where}{_name(hint)} is not a supported type: see docs/values.md, and raftfast.store_as")

    def _of_class(self, kind: type, hint: Any, known: Tree, scope: _Scope) -> Shape | None:
        if kind in SHAPES:
            self.uses_level |= kind in OLD_SHAPES
            return OLD_SHAPES[kind] if self._dialect.is_old and kind in OLD_SHAPES else SHAPES[kind]
        if kind in HOOKS:
            hook = HOOKS[kind]
            return hook.shape(self._build(hook.stored, _inner(known, 1)[0], scope))
        if kind in (list, tuple, set, frozenset, dict, deque):
            return self._container(kind, hint, known, scope)
        if issubclass(kind, Enum):
            members = self._choice("enum", kind.__name__, [(each, each.name) for each in kind], known)
            if not issubclass(kind, Flag):
                return members
            self.uses_level = True
            return Flags(kind, members, may_combine=not self._dialect.is_old)
        return self._record(kind, hint, known, scope)

    def _known_values(self, known: Tree) -> list[Any] | None:
        """Returns the items of a tree that lists alternatives, if others must not be written."""
        return known[1:] if known is not None and self._dialect.unwritten is Unwritten.UNKNOWN_DEFAULTS else None

    def _choice(self, head: str, name: str, choices: list[tuple[Any, Any]], known: Tree) -> ChoiceShape:
        return ChoiceShape(name, head, choices, self._known_values(known))

    def _container(self, kind: type, hint: Any, known: Tree, scope: _Scope) -> Shape:
        arguments = get_args(hint)
        if kind is tuple and hasattr(hint, "__args__") and ... not in arguments:
            trees = _inner(known, len(arguments))
            return TupleShape([self._build(each, tree, scope) for each, tree in zip(arguments, trees, strict=True)])
        if kind is dict:
            key_hint, item_hint = arguments or (str, Any)
            key_tree, item_tree = _inner(known, 2)
            key = self._build(key_hint, key_tree, scope)
            return DictShape(key, self._build(item_hint, item_tree, scope), is_object=key is SHAPES[str])
        item_hint = arguments[0] if arguments else Any
        if kind is deque:
            return deque_of(self._build(item_hint, known and known[1][2][1], scope))
        return CollectionShape(kind, self._build(item_hint, _inner(known, 1)[0], scope))

    def _union(self, hint: Any, known: Tree, scope: _Scope) -> Shape:
        hints = _alternatives(hint, scope)
        if Any in hints:
            return _JSON
        has_none = type(None) in hints
        hints = [each for each in hints if each is not type(None)]
        inner_tree = known[1] if _is_optional(known) else known
        inner = self._single(hints[0], inner_tree, scope) if len(hints) == 1 else self._tagged(hints, inner_tree, scope)
        if not has_none:
            return OptionalShape(inner, is_allowed_here=False) if _is_optional(known) else inner
        return OptionalShape(inner, is_known=_is_optional(known) or self._known_values(known) is None)

    def _tagged(self, hints: list[Any], known: Tree, scope: _Scope) -> UnionShape:
        trees = dict(known[1:]) if known else {}
        literals = [value for each in hints if get_origin(each) is Literal for value in get_args(each)]
        shapes: list[Shape] = []
        if literals:
            choices = [(each, _stored(each)) for each in literals]
            shapes.append(self._choice("literal", "Literal", choices, trees.get("Literal")))
        for each in hints:
            if get_origin(each) is not Literal:
                shape = self._single(each, None, scope)  # for its name
                shapes.append(self._single(each, trees[shape.name], scope) if shape.name in trees else shape)
        names = [shape.name for shape in shapes]
        if len(set(names)) < len(names):
            twice = max(names, key=names.count)
            raise TypeError(f"{scope.path or 'a union'} is not supported: two of its types have the name {twice}")
        return UnionShape(shapes, None if self._known_values(known) is None else list(trees))

    def _record(self, kind: type, hint: Any, known: Tree, scope: _Scope) -> RecordShape | None:
        arguments = tuple(_substituted(each, scope) for each in get_args(hint))
        for outer, record in scope.outer:
            if outer == (kind, arguments):
                self._is_recursive = True
                return record
        try:
            description = describe(kind)
        except NameError:  # perhaps a function has defined these classes, and they contain each other
            description = describe(kind, (kind, *(outer for (outer, _), _ in scope.outer)))
        if description is None:
            return None
        if (self._is_recursive and len(self._known) >= _MAX_RECORDS) or len(scope.outer) >= MAX_DEPTH // 2:
            raise TypeError(f"{kind.__name__} is not supported: too many records contain each other")
        known = known if isinstance(known, dict) else {}
        self.uses_level |= description.was_constructed
        constructs = self._dialect.is_old and description.was_constructed
        record = RecordShape(kind.__name__, description.adapter, known, constructs=constructs)
        self._known[record] = known
        enclosing = (*scope.outer, ((kind, arguments), record))
        for declared in description.fields:
            name = sys.intern(declared.name)
            tree, *recorded = known.get(name, [None])
            path = f"{scope.path or kind.__name__}.{name}"
            inside = _Scope(path, enclosing, _variables_of(kind, arguments, name), description.has_enum_values)
            shape = self._build(declared.hint, tree, inside)
            missing = self._missing(f"{kind.__name__}.{name}", declared, shape, recorded)
            record.fields[name] = RecordField(name, shape, missing, is_optional=declared.is_optional)
        self.records[record] = description
        return record

    # ------------------------------------------------------------------ defaults

    def _missing(self, name: str, declared: Declared, shape: Shape, recorded: list[Any]) -> Callable[[], Any]:
        """Returns the function that gives a field its value if a stored record lacks it."""
        if recorded:
            return lambda: shape.read(recorded[0], MAX_STORED_DEPTH)
        stored: list[Any] = []

        def missing() -> Any:
            if not stored:
                default = _default_of(declared, shape)
                is_dated = declared.factory is not None and type(default.value) is date  # `date.today` varies slowly
                if (default.varies or is_dated) and self._dialect.is_marked:
                    raise Unreadable(f"lacks {name}, whose default_factory varies: give it a fixed default")
                if default.varies and declared.factory is not None:
                    return declared.factory()
                text = _text_of(shape, default.value)
                if not text:
                    raise Unreadable(f"lacks {name}")
                stored.append(parsed(text))
            return shape.read(stored[0], MAX_STORED_DEPTH)

        return missing

    def _set_rule(self, record: RecordShape, declared: Declared) -> None:
        field = record.fields[declared.name]
        known = self._known[record]
        unwritten = self._dialect.unwritten
        is_unknown = bool(known) and field.name not in known
        if field.name.endswith(MARK) and not record.adapter.is_dict:  # no field of the user, and readers may skip it
            self.uses_level = True
            field.rule = FieldRule.OMIT if is_unknown or self._dialect.is_old else FieldRule.WRITE
        elif is_unknown and unwritten is Unwritten.UNKNOWN:
            field.rule = FieldRule.OMIT
        elif is_unknown and unwritten is Unwritten.UNKNOWN_DEFAULTS:
            field.default = _text_of(field.shape, _default_of(declared, field.shape).value)
            field.rule = FieldRule.REQUIRE_DEFAULT
        elif self._dialect.is_marked or unwritten is Unwritten.ALL_DEFAULTS:
            default = _default_of(declared, field.shape)
            recorded = known.get(field.name, [])[1:] and not declared.is_optional
            text = _text_of(field.shape, field.missing() if recorded else default.value)
            is_constant = declared.factory in (None, *_CONSTANT_FACTORIES) or text in ("[]", "{}")
            # Only what every reader gives the same value may be left out. `date.today` gives another one tomorrow.
            if text and not default.varies and (self._dialect.is_marked or is_constant):
                field.default = text
                field.rule = FieldRule.MARK_DEFAULT if self._dialect.is_marked else FieldRule.OMIT_DEFAULT

    # ------------------------------------------------------------------ trees

    def tree(self, *, has_defaults: bool) -> Tree:
        """Returns the tree of the type. Calls default factories if it `has_defaults`."""

        def tree_of(shape: Shape, outer: tuple[Shape, ...]) -> Tree:
            if shape in outer:
                return ["outer", outer.index(shape)]
            match shape:
                case RecordShape():
                    return {
                        declared.name: [
                            tree_of(shape.fields[declared.name].shape, (shape, *outer)),
                            *(_tree_default(declared, shape.fields[declared.name].shape) if has_defaults else ()),
                        ]
                        for declared in self.records[shape].fields
                    }
                case OptionalShape():
                    return (
                        ["optional", tree_of(shape.inner, outer)]
                        if shape.is_allowed_here
                        else tree_of(shape.inner, outer)
                    )
                case CollectionShape():
                    return [shape.kind.__name__, tree_of(shape.item, outer)]
                case TupleShape():
                    return ["fixed", *(tree_of(item, outer) for item in shape.items)]
                case DictShape():
                    return ["dict", tree_of(shape.key, outer), tree_of(shape.item, outer)]
                case UnionShape():
                    return ["union", *([name, tree_of(each, outer)] for name, each in shape.alternatives.items())]
                case ConvertedShape():
                    return [shape.head, tree_of(shape.inner, outer)]
                case Flags():
                    return tree_of(shape.members, outer)
                case ChoiceShape():
                    return [shape.head, *(stored for _, stored in shape.choices)]
            return "NoneType" if shape is SHAPES[type(None)] else shape.name

        return tree_of(self.shape, ())

    def varying_additions(self) -> list[str]:
        """Returns the fields that the agreed program lacks, and whose default factory does not give one value."""
        return [
            f"{record.name}.{declared.name}"
            for record, description in self.records.items()
            for declared in description.fields
            if self._known[record]
            and declared.name not in self._known[record]
            and _default_of(declared, record.fields[declared.name].shape).varies
        ]


def _tree_default(declared: Declared, shape: Shape) -> list[Any]:
    """Returns a list with the default of a field as parsed JSON. The list is empty if there is none."""
    if declared.is_optional:
        return [dict(_NO_VALUE)]
    text = _text_of(shape, _default_of(declared, shape).value)
    return [json.loads(text)] if text else []


def _inner(known: Tree, count: int) -> list[Tree]:
    """Returns the trees inside that of a container, or None for each."""
    return [None] * count if known is None else known[1:]


def _is_enum(hint: Any) -> bool:
    return isinstance(hint, type) and issubclass(hint, Enum)


def _stored(literal: Any) -> Any:
    """Returns the JSON scalar that stands for a literal."""
    if literal is None or isinstance(literal, (str, int, float)):
        return json.loads(json.dumps(literal, ensure_ascii=False))
    if isinstance(literal, Enum):
        return literal.name
    raise TypeError(f"Literal[{literal!r}] is not a supported type")


def _resolved(hint: Any, scope: _Scope) -> Any:
    """Returns the type that a hint stands for, without `Annotated`, `NewType` and the like."""
    for _ in range(MAX_DEPTH):
        name = getattr(hint, "__name__", "")
        if hint is None:
            return type(None)
        if isinstance(hint, TypeVar):
            return _resolved(scope.variables.get(hint, hint.__bound__ or Any), _Scope())
        if hasattr(hint, "__metadata__"):
            hint = hint.__origin__
        elif hasattr(hint, "__supertype__"):
            hint = hint.__supertype__
        elif name in _WRAPPERS and not isinstance(get_origin(hint), type) and get_args(hint):
            hint = get_args(hint)[0]
        elif name in _PYDANTIC_TYPES and hint.__module__.startswith("pydantic."):
            return _PYDANTIC_TYPES[name]
        elif type(hint).__name__ == "TypeAliasType":
            hint = hint.__value__
        else:
            break
    return hint


def _substituted(hint: Any, scope: _Scope) -> Any:
    """Returns a hint with the arguments of the enclosing record in place of its type variables."""
    if isinstance(hint, TypeVar):
        return scope.variables.get(hint, Any)
    variables = () if isinstance(hint, type) else getattr(hint, "__parameters__", ())
    return hint[tuple(scope.variables.get(each, Any) for each in variables)] if variables else hint


def _variables_of(kind: type, arguments: tuple[Any, ...], field: str) -> dict[Any, Any]:
    """Returns what the type variables stand for in the hint of a field, which a generic base class may declare."""
    variables = dict(zip(getattr(kind, "__parameters__", ()), arguments, strict=False))
    if typing.Generic in kind.__mro__ and field not in inspect.get_annotations(kind):
        for hint in vars(kind).get("__orig_bases__", kind.__bases__):
            base = get_origin(hint) or hint
            if any(field in inspect.get_annotations(each) for each in getattr(base, "__mro__", ())):
                given = tuple(_substituted(each, _Scope(variables=variables)) for each in get_args(hint))
                return _variables_of(base, given, field)
    return variables


def _alternatives(hint: Any, scope: _Scope) -> list[Any]:
    """Returns the resolved types of a union, each once."""
    hint = _resolved(hint, scope)
    if scope.has_enum_values and _is_enum(hint):
        return [hint, Literal[tuple(each.value for each in hint)]]
    if get_origin(hint) not in (typing.Union, types.UnionType):
        return [hint]
    found = [each for argument in get_args(hint) for each in _alternatives(argument, scope)]
    return [each for at, each in enumerate(found) if each not in found[:at]]
