"""Describes the releases of one service, and their values, as plain data."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from enum import Enum, auto
from fractions import Fraction
from functools import cached_property
from random import Random
from typing import Any, NamedTuple, TypeAlias

KEYS = "abcd"
SCALARS = {
    "int": range(9),
    "str": ["", "x", "é y"],
    "float": [0.5, 2.25],
    "bool": [True, False],
    "None": [None],
    "Fraction": [Fraction(1, 3), Fraction(5)],
}
CONTAINERS = {"list": (list,), "tuple": (tuple,), "Sequence": (list, tuple), "dict": (dict,)}


class Container(NamedTuple):
    name: str
    item: Type


Type: TypeAlias = tuple[str | Container, ...]
"""The alternatives of a union, or a single type. A string names a scalar, a record, the enum or the `Literal`."""

Value: TypeAlias = Any
"""A scalar, a `Choice`, a `Record`, or a list, tuple or dict of values. Nobody changes a value in place."""


@dataclass(frozen=True)
class Choice:
    """A member of the enum `Color`, or a value of the `Literal` named `Size`."""

    kind: str
    name: str


@dataclass(frozen=True)
class Record:
    kind: str
    fields: dict[str, Value]

    def having(self, **fields: Value) -> Record:
        return Record(self.kind, self.fields | fields)


class NoDefault(Enum):
    REQUIRED = auto()
    NOT_REQUIRED = auto()


class Use(Enum):
    """What the commands do with a field or an argument."""

    NONE = auto()
    FIXED = auto()
    """Commands rely on its type, so it never changes."""
    SET = auto()
    """It has a command of its own."""
    COUNTED = auto()
    """`put` or `book` adds its distance from `Field.base` to the total."""
    WRITTEN = auto()
    """`book` writes it: a field of the state gets the argument of that name, and one of `Item` gets the total."""


class Field(NamedTuple):
    type: Type
    default: Value = NoDefault.REQUIRED
    use: Use = Use.NONE
    since: int = 0
    """The number of the release that added it."""
    base: int = 0
    """The first default of a counted field. With that value, the command does what it did without the field."""


Fields: TypeAlias = dict[str, Field]
Records: TypeAlias = dict[str, Fields]


def having_use(fields: Fields, use: Use) -> Fields:
    return {name: each for name, each in fields.items() if each.use is use}


@dataclass(eq=False)
class Release:
    """One release. Classes and arguments keep their first names here; `names` has those in the source."""

    records: Records
    libraries: dict[str, str]
    choices: dict[str, tuple[str, ...]]
    creates_items: bool
    """Whether a command makes an `Item` with the defaults of the class."""
    is_large: bool
    """Whether `items` is a `LargeDict`."""
    fields: Fields = field(default_factory=dict)
    shared: Fields = field(default_factory=dict)
    """The values of each shared dict. The set and the queue have those of `docs`."""
    arguments: Fields = field(default_factory=dict)
    """The added arguments of `book`."""
    has_zone: bool = False
    """Whether `Item` has a field `zone`, whose default differs between nodes. Only the digests compare it."""
    marker: str = ""
    """What stands between the first argument of `book` and the added ones."""
    prices: dict[int, int] = field(default_factory=lambda: {1: 1})
    """What each method of `book` adds to the total, by the version that brought it."""
    backfills: dict[str, str] = field(default_factory=dict)
    """For a field of the state, the older field from which a command fills it."""
    names: dict[str, str] = field(default_factory=dict)
    version: int = 1
    number: int = 0
    settled: int = 0
    """The number of a release on which the cluster had agreed, and all members had compacted, before this one."""

    def __repr__(self) -> str:
        return f"release {self.number}"

    def name_of(self, first_name: str) -> str:
        return self.names.get(first_name, first_name)

    @cached_property
    def commands(self) -> dict[str, Fields]:
        """The arguments of each command."""
        key = {"key": Field(("str",))}
        found = {"put": key | {"item": Field(("Item",))}, "book": key | self.arguments, "drop": key, "rebuild": {}}
        if self.creates_items:
            found["create"] = key
        for name, each in having_use(self.fields, Use.SET).items():
            found[f"set_{name}"] = {"value": Field(each.type)}
        for name, each in having_use(self.records["Item"], Use.SET).items():
            found[f"edit_{name}"] = key | {"value": Field(each.type)}
        return found | {f"backfill_{name}": {} for name in self.backfills}

    @cached_property
    def program(self) -> object:
        """Equal for releases between which the cluster needs no agreement."""

        def types_of(fields: Fields) -> dict[str, Type]:
            return {name: each.type for name, each in fields.items()}

        used = self.names_in(self.fields.values())
        records = {name: types_of(fields) for name, fields in self.records.items() if name in used}
        models = {name for name in records if self.libraries[name] == "pydantic"}  # they store `model_fields_set`
        choices = {name: set(values) for name, values in self.choices.items() if name in used}
        commands = {verb: types_of(arguments) for verb, arguments in self.commands.items()}
        return self.version, set(self.prices), types_of(self.fields), commands, records, models, choices, self.has_zone

    def types_in(self, fields: Iterable[Field]) -> Iterator[Type]:
        """Yields the types of these fields, and all types inside them."""
        waiting = [each.type for each in fields]
        seen = set()
        while waiting:
            yield (kind := waiting.pop())
            for option in kind:
                if isinstance(option, Container):
                    waiting.append(option.item)
                elif option in self.records and option not in seen:
                    seen.add(option)
                    waiting += [each.type for each in self.records[option].values()]

    def names_in(self, fields: Iterable[Field]) -> set[str]:
        return {option for kind in self.types_in(fields) for option in kind if isinstance(option, str)}

    def draw(self, rng: Random, kind: Type, novelty: float) -> Value:
        """Draws a value. `novelty` is the chance, at each place, that it may use what an update has added."""
        is_novel = rng.random() < novelty
        option = rng.choice(kind) if is_novel else kind[0]
        if isinstance(option, Container):
            items = [self.draw(rng, option.item, novelty) for _ in range(rng.choice([0, 1, 1, 2]))]
            if option.name == "dict":
                return dict(zip(KEYS, items, strict=False))
            return CONTAINERS[option.name][-1 if is_novel else 0](items)
        if option in self.records:
            return Record(option, self.draw_fields(rng, self.records[option], novelty))
        if option in self.choices:
            return Choice(option, rng.choice(self.choices[option] if is_novel else "AB"))
        return rng.choice(SCALARS[option])

    def draw_fields(self, rng: Random, fields: Fields, novelty: float) -> dict[str, Value]:
        """Draws values for all required fields, and for some others."""
        drawn = {
            name: self.draw(rng, each.type, novelty)
            for name, each in fields.items()
            if each.default is NoDefault.REQUIRED or rng.random() < (novelty if each.since else 0.6)
        }
        for name, value in drawn.items():
            # With another `model_fields_set`, an equal pydantic model would not be the default.
            if is_same(completed(value, self.records), completed(fields[name].default, self.records)):
                drawn[name] = fields[name].default
        return drawn

    def holds(self, value: Value, kind: Type, writer: Records) -> bool:
        """Returns whether a type has this value. A field that this release lacks must have its default in `writer`."""
        if isinstance(value, Record):
            name = value.kind
            return name in kind and self.holds_fields(value.fields, self.records[name], writer[name], writer)
        if isinstance(value, Choice):
            return value.kind in kind and value.name in self.choices[value.kind]
        for option in kind:
            if isinstance(option, Container) and type(value) in CONTAINERS[option.name]:
                items = value.values() if isinstance(value, dict) else value
                return all(self.holds(each, option.item, writer) for each in items)
        return ("None" if value is None else type(value).__name__) in kind

    def holds_fields(self, values: dict[str, Value], own: Fields, written: Fields, writer: Records) -> bool:
        return all(
            self.holds(value, own[name].type, writer)
            if name in own
            else is_same(value, completed(written[name].default, writer))
            for name, value in values.items()
        )


def is_same(one: Value, other: Value) -> bool:
    """Compares completed values. Unlike `==`, it tells 1 from True."""
    return repr(one) == repr(other)


def completed(value: Value, records: Records) -> Value:
    """Returns a value whose records have exactly the fields of `records`. Missing ones get their defaults."""
    if isinstance(value, Record):
        return Record(value.kind, completed_fields(value.fields, records[value.kind], records))
    if isinstance(value, dict):
        return {key: completed(each, records) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return type(value)(completed(each, records) for each in value)
    return value


def completed_fields(values: dict[str, Value], fields: Fields, records: Records) -> dict[str, Value]:
    return {
        name: completed(value, records)
        for name, each in fields.items()
        if (value := values.get(name, each.default)) is not NoDefault.NOT_REQUIRED
    }
