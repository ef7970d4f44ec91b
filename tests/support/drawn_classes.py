"""Strategies that draw types: classes of every library with defaults, factories and hooks, and their next release."""

from __future__ import annotations

import dataclasses
import types
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag, IntFlag
from fractions import Fraction
from functools import partial
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path, PureWindowsPath
from typing import Annotated, Any, Literal, NamedTuple, NotRequired, Optional, Union
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
from hypothesis import strategies as st
from typing_extensions import TypedDict

import raftfast

raftfast.store_as(Fraction, tuple[int, int], Fraction.as_integer_ratio, lambda pair: Fraction(*pair))
raftfast.store_as(bytearray, bytes, bytes, bytearray)

Recipe = Callable[[int], Any]
"""Makes a new value for the first release (0) or the next one (1), in which the new fields are at their defaults."""


class Drawn(NamedTuple):
    hints: tuple[Any, Any]
    """The type in each release."""
    recipes: st.SearchStrategy[Recipe]

    def __repr__(self) -> str:
        return repr(self.hints[1])


class Colour(Enum):
    RED = "BLUE"
    BLUE = 2


class Right(Flag):
    READ = 1
    WRITE = 2


class Bits(IntFlag):
    LOW = 1
    HIGH = 8


OFFSETS = [timezone(timedelta(hours=-3, seconds=1)), timezone(timedelta(minutes=-210))]
ZONES = st.sampled_from([None, UTC, *OFFSETS, ZoneInfo("Europe/Berlin"), ZoneInfo("America/St_Johns")])
TEXTS = st.text(st.sampled_from('ab"\\\n\t\0\x1f\x7f,:[]{}?é\ud800😀'), max_size=6)
FLOATS = st.floats() | st.integers(-(10**15), 10**15).map(lambda n: n / 1000)
INTS = st.integers() | st.sampled_from([-(2**63), 2**63, 10**18 - 1, -(10**18)])
KEYS: dict[Any, st.SearchStrategy[Any]] = {
    str: TEXTS,
    int: INTS,
    bytes: st.binary(max_size=4),
    date: st.dates(),
    UUID: st.uuids(),
    Colour: st.sampled_from(Colour),
    Right: st.integers(0, 3).map(Right),
}
SINGLES: dict[Any, st.SearchStrategy[Any]] = {
    **KEYS,
    bool: st.booleans(),
    float: FLOATS,
    datetime: st.datetimes(timezones=ZONES),
    time: st.times(timezones=ZONES),
    timedelta: st.timedeltas(),
    Decimal: st.decimals(),
    Path: TEXTS.map(Path),
    PureWindowsPath: st.just(PureWindowsPath("c:/a")),
    Bits: st.integers(0, 31).map(Bits),
    Literal["a", 1, True]: st.sampled_from(["a", 1, True]),
    Fraction: st.fractions(),
    IPv4Address: st.ip_addresses(v=4),
    IPv6Address: st.ip_addresses(v=6),
    pydantic.AnyUrl: st.sampled_from(["https://example.com/é?a=\\", "redis://example.com:1"]).map(pydantic.AnyUrl),
}
JSON = st.recursive(
    st.none() | st.booleans() | INTS | FLOATS | TEXTS,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXTS, inner, max_size=3),
    max_leaves=5,
)


def _fresh(value: Any, _: int) -> Any:
    if isinstance(value, list):
        return [_fresh(each, 0) for each in value]
    return {key: _fresh(each, 0) for key, each in value.items()} if isinstance(value, dict) else value


def _single(hint: Any, values: st.SearchStrategy[Any]) -> Drawn:
    return Drawn((hint, hint), values.map(lambda value: partial(_fresh, value)))


def _of(hint: Callable[..., Any], recipes: st.SearchStrategy[Recipe], *inner: Drawn) -> Drawn:
    return Drawn((hint(*(each.hints[0] for each in inner)), hint(*(each.hints[1] for each in inner))), recipes)


def _many(kind: Callable[[Any], Any], item: Drawn) -> st.SearchStrategy[Recipe]:
    return st.lists(item.recipes, max_size=3).map(lambda items: lambda release: kind([each(release) for each in items]))


def _pair(one: Drawn, other: Drawn) -> Drawn:
    recipes = st.tuples(one.recipes, other.recipes).map(
        lambda pair: lambda release: (pair[0](release), pair[1](release))
    )
    return _of(lambda first, second: tuple[first, second], recipes, one, other)


def _moved(pairs: list[tuple[Any, Any]]) -> OrderedDict[Any, Any]:
    """Returns an `OrderedDict` whose order is not that of the dict inside it."""
    items = OrderedDict(pairs)
    if pairs:
        items.move_to_end(pairs[0][0])
    return items


keys = st.sampled_from([_single(*each) for each in KEYS.items()])
singles = st.sampled_from([_single(*each) for each in SINGLES.items()])
mutable_singles = st.sampled_from(
    [
        _single(Any, JSON),
        Drawn((bytearray, bytearray), st.binary(max_size=3).map(lambda data: lambda _: bytearray(data))),
    ]
)


@st.composite
def containers(draw: st.DrawFn, inner: st.SearchStrategy[Drawn]) -> Drawn:
    item, key = draw(inner), draw(keys)
    counts = _many(lambda pairs: Counter(dict(pairs)), _pair(key, _single(int, INTS)))
    return draw(
        st.sampled_from(
            [
                _of(lambda hint: list[hint], _many(list, item), item),
                _of(lambda hint: tuple[hint, ...], _many(tuple, item), item),
                _of(lambda hint: deque[hint], _many(deque, item) | _many(partial(deque, maxlen=5), item), item),
                _of(lambda hint: set[hint], _many(set, key), key),
                _of(lambda hint: frozenset[hint], _many(frozenset, key), key),
                _of(lambda one, other: dict[one, other], _many(dict, _pair(key, item)), key, item),
                _of(lambda one, other: OrderedDict[one, other], _many(_moved, _pair(key, item)), key, item),
                _of(lambda hint: Counter[hint], counts, key),
                _of(lambda hint: Optional[hint], st.just(lambda _: None) | item.recipes, item),  # noqa: UP045
                _of(lambda hint: Annotated[hint, "a note"], item.recipes, item),
                _pair(item, key),
            ]
        )
    )


# -- records -----------------------------------------------------------------------------------------------------------

FIELDS: dict[type, list[str]] = {}
"""The names of the fields of each drawn class."""

_hooks_run = [False]


@contextmanager
def hooks_running() -> Iterator[None]:
    """Lets the hooks of drawn classes do their harm. Otherwise they do nothing, so that any value can be made."""
    _hooks_run[0] = True
    try:
        yield
    finally:
        _hooks_run[0] = False


def _spoil(record: Any, *_: Any) -> None:
    if _hooks_run[0]:
        for part in list(parts(record)):
            if isinstance(part, list | dict | set | deque | bytearray):
                part.clear()
        for name in FIELDS[type(record)]:
            setter = msgspec.structs.force_setattr if isinstance(record, msgspec.Struct) else object.__setattr__
            setter(record, name, "spoiled")


def _refuse(record: Any, *_: Any) -> None:
    _spoil(record)
    if _hooks_run[0]:
        raise ValueError("refused")


class Field(NamedTuple):
    name: str
    hint: Any
    factory: Callable[[], Any] | None
    is_static: bool
    """Whether the class gets a result of the factory as its default."""


def _class(
    name: str, bases: tuple[Any, ...], fields: list[Field], field: Any, body: dict[str, Any], **more: Any
) -> Any:
    body["__annotations__"] = {each.name: each.hint for each in fields}
    for each in fields:
        if each.factory is not None:
            body[each.name] = each.factory() if each.is_static else field(each.factory)
    return types.new_class(name, bases, more, lambda namespace: namespace.update(body, __module__=__name__))


def _dataclass(name: str, fields: list[Field], hook: Any, decorate: Any = dataclasses.dataclass) -> Any:
    body = {"__post_init__": hook} if hook else {}
    return decorate(_class(name, (), fields, lambda factory: dataclasses.field(default_factory=factory), body))


def _model(name: str, fields: list[Field], hook: Any) -> Any:
    body = {"model_config": {"arbitrary_types_allowed": True}, **({"model_post_init": hook} if hook else {})}
    return _class(name, (pydantic.BaseModel,), fields, lambda factory: pydantic.Field(default_factory=factory), body)


def _private_model(name: str, fields: list[Field], hook: Any) -> Any:
    return types.new_class(name, (_model(name, fields, hook),), {}, lambda body: body.update(_views=0))


def _attrs(name: str, fields: list[Field], hook: Any) -> Any:
    return attrs.frozen(_class(name, (), fields, attrs.Factory, {"__attrs_post_init__": hook} if hook else {}))


def _struct(name: str, fields: list[Field], hook: Any) -> Any:
    body = {"__post_init__": hook} if hook else {}
    return _class(name, (msgspec.Struct,), fields, lambda factory: msgspec.field(default_factory=factory), body)


def _named_tuple(name: str, fields: list[Field], _: Any) -> Any:
    return _class(name, (NamedTuple,), fields, lambda factory: factory(), {})


def _typed_dict(name: str, fields: list[Field], _: Any) -> Any:
    return TypedDict(name, {each.name: NotRequired[each.hint] if each.factory else each.hint for each in fields})


LIBRARIES = [
    _dataclass,
    partial(_dataclass, decorate=dataclasses.dataclass(frozen=True, slots=True)),
    _model,
    _private_model,
    _attrs,
    _struct,
    _named_tuple,
    _typed_dict,
]


@st.composite
def records(draw: st.DrawFn, inner: st.SearchStrategy[Drawn], name: str = "Record") -> Drawn:
    """Draws a class with required fields, then fields with defaults, of which the last are new in the next release."""
    library = draw(st.sampled_from(LIBRARIES))
    hook = draw(st.sampled_from([None, _spoil, _refuse]))
    kinds = draw(st.lists(inner, min_size=1, max_size=4))
    old = draw(st.integers(1, len(kinds)))
    required = draw(st.integers(0, old))
    defaults = [None if at < required else draw(each.recipes) for at, each in enumerate(kinds)]
    static = [each.hints[0] in (int, str, bool, Colour) and draw(st.booleans()) for each in kinds]
    static = [
        each or bool(default and type(default(0)) is date) for each, default in zip(static, defaults, strict=True)
    ]
    classes = []
    for release, count in enumerate((old, len(kinds))):
        fields = [
            Field(f"f{at}", kinds[at].hints[release], default and _factory(default, release), static[at])
            for at, default in enumerate(defaults[:count])
        ]
        classes.append(library(name, fields, hook))
        FIELDS[classes[-1]] = [each.name for each in fields]

    def make(given: dict[str, Recipe], release: int) -> Any:
        constructor = getattr(classes[release], "model_construct", classes[release])
        were_running, _hooks_run[0] = _hooks_run[0], False  # this may be a default factory
        try:
            return constructor(**{name: recipe(release) for name, recipe in given.items()})
        finally:
            _hooks_run[0] = were_running

    recipes = {f"f{at}": each.recipes for at, each in enumerate(kinds[:old])}
    given = st.fixed_dictionaries(
        dict(list(recipes.items())[:required]), optional=dict(list(recipes.items())[required:])
    )
    return Drawn((classes[0], classes[1]), given.map(lambda fields: partial(make, fields)))


def _factory(recipe: Recipe, release: int) -> Callable[[], Any]:
    return lambda: recipe(release)


@st.composite
def unions(draw: st.DrawFn, inner: st.SearchStrategy[Drawn]) -> Drawn:
    members = [draw(singles), draw(records(inner, "Cat")), draw(records(inner, "Dog"))]
    return _of(lambda *hints: Union[hints], st.one_of([each.recipes for each in members]), *members)  # noqa: UP007


def _nested(inner: st.SearchStrategy[Drawn]) -> st.SearchStrategy[Drawn]:
    return st.one_of(singles, mutable_singles, containers(inner), records(inner), unions(singles))


drawn_types = st.one_of(records(_nested(_nested(singles))), _nested(_nested(singles)))


# -- what the tests compare --------------------------------------------------------------------------------------------


def _inside(value: Any) -> list[Any] | None:
    if type(value) in FIELDS:
        return [getattr(value, name) for name in FIELDS[type(value)]]
    if isinstance(value, dict):
        return [each for pair in value.items() for each in pair]
    return list(value) if isinstance(value, list | tuple | set | frozenset | deque) else None


def parts(value: Any) -> Iterator[Any]:
    """Yields a value and all that it contains."""
    yield value
    for each in _inside(value) or ():
        yield from parts(each)


def mutable_ids(value: Any) -> list[int]:
    mutable = list | dict | set | deque | bytearray
    return [id(each) for each in parts(value) if isinstance(each, mutable) or type(each) in FIELDS]


def exact(value: Any) -> Any:
    """Returns something that differs for values that `==` confuses, such as 1 and True, or dicts in another order."""
    inside = _inside(value)
    if inside is None:
        return type(value), repr(value)
    items = [exact(each) for each in inside]
    more = value.model_fields_set if isinstance(value, pydantic.BaseModel) else getattr(value, "maxlen", None)
    return type(value), sorted(items, key=repr) if isinstance(value, set | frozenset) else items, more
