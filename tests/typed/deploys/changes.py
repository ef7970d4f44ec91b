"""Draws a first release, and the changes that the table of docs/updating.md allows."""

from __future__ import annotations

import copy
import dataclasses
from collections.abc import Callable, Iterable, Iterator
from random import Random
from typing import TypeVar

from .schema import (
    CONTAINERS,
    Container,
    Field,
    Fields,
    NoDefault,
    Record,
    Release,
    Type,
    Use,
    Value,
    completed,
    having_use,
)

_T = TypeVar("_T")

INNER = {
    "Tag": [],
    "Extra": ["Tag"],
    "Part": ["Extra", "Tag"],
    "Box": ["Part", "Extra"],
    "Item": ["Part", "Extra", "Tag", "Box"],
    "Mark": [],
    "Note": ["Mark"],
    "Wrap": ["Note"],
    "Doc": ["Note", "Mark", "Wrap"],
}
"""The records, each with those that it may contain. Shared values use the last four."""

EMPTY = ("Tag", "Mark")
CUSTOM = ("Box", "Wrap")
"""Plain classes that `store_as` stores as their only field."""

NUMBERS = ["bool", "int", "float"]
"""Each of these hints accepts the values of the earlier ones."""

LEAVES = ["int", "str", "float", "bool", "Fraction", "Color", "Size"]
MUTABLE_LIBRARIES = ["dataclass", "slots", "pydantic", "attrs", "msgspec"]
LIBRARIES = [*MUTABLE_LIBRARIES, "NamedTuple", "TypedDict", "TypedDict"]


class Impossible(Exception):
    """The manual does not allow the drawn change in this release, or nothing is there to change."""


def pick(rng: Random, options: Iterable[_T]) -> _T:
    if not (listed := list(options)):
        raise Impossible
    return rng.choice(listed)


def copied(release: Release) -> Release:
    parts = {each.name: copy.copy(getattr(release, each.name)) for each in dataclasses.fields(release)}
    return Release(**parts | {"records": {name: dict(fields) for name, fields in release.records.items()}})


def successor(release: Release) -> Release:
    return dataclasses.replace(copied(release), number=release.number + 1)


# ---------------------------------------------------------------------- types and fields


def draw_type(rng: Random, records: list[str], depth: int = 2) -> Type:
    if depth and rng.random() < 0.3:
        kind: Type = (Container(rng.choice(["list", "list", "dict", "tuple"]), draw_type(rng, records, depth - 1)),)
    else:
        kind = (rng.choice(records if records and rng.random() < 0.6 else LEAVES),)
    return (*kind, rng.choice(["None", "None", "int", "str", *records])) if rng.random() < 0.2 else kind


def draw_default(rng: Random, release: Release, kind: Type) -> Value:
    return completed(release.draw(rng, kind, 0.3), release.records)


def draw_field(rng: Random, release: Release, records: list[str], use: Use = Use.NONE) -> Field:
    if use is Use.COUNTED:
        base = rng.randrange(3)
        return Field(("int",), base, use, release.number, base)
    kind = draw_type(rng, records)
    return Field(kind, draw_default(rng, release, kind), use, release.number)


def add_field(rng: Random, release: Release, record: str) -> None:
    use = rng.choice([Use.NONE, Use.SET, Use.SET]) if record == "Item" else Use.NONE
    field = draw_field(rng, release, INNER[record], use)
    if release.libraries[record] == "TypedDict":
        field = field._replace(default=NoDefault.NOT_REQUIRED)
    release.records[record][new_name(release)] = field


def new_name(release: Release) -> str:
    taken = {name for fields in (release.fields, release.arguments, *release.records.values()) for name in fields}
    return next(name for at in range(99) if (name := f"r{release.number}f{at}") not in taken)


def used_records(release: Release) -> list[str]:
    used = release.names_in([*release.fields.values(), *release.shared.values()])
    return [name for name in INNER if name in used]


def all_types(release: Release) -> Iterator[Type]:
    owners = (release.fields, release.shared, *release.records.values())
    return release.types_in(each for fields in owners for each in fields.values())


def is_tagged(kind: Type) -> bool:
    """Returns whether values are stored with the name of their type. A `Sequence` is a union of list and tuple."""
    return len(set(kind) - {"None"}) > 1 or (isinstance(kind[0], Container) and kind[0].name == "Sequence")


def spelled_in(kind: Type) -> Iterator[str]:
    for option in kind:
        yield from spelled_in(option.item) if isinstance(option, Container) else [option]


def tags_in(kinds: Iterable[Type]) -> set[str]:
    """Returns the names that are stored with the values of these types."""
    return {name for kind in kinds if is_tagged(kind) for name in spelled_in(kind)}


def is_unambiguous(release: Release) -> bool:
    """Returns whether the class of a value always tells its alternative, and `store_as` never gives None."""

    def classes_of(option: str | Container) -> Iterable[object]:
        if isinstance(option, Container):
            return CONTAINERS[option.name]
        if release.libraries.get(option) == "TypedDict":
            return [dict]
        if release.libraries.get(option) == "NamedTuple":
            return [tuple]  # the constructor of a pydantic model may turn it into one
        return [{"Size": "str"}.get(option, option)]

    if any("None" in release.records[name]["content"].type for name in CUSTOM):
        return False
    for kind in all_types(release):
        widths = [NUMBERS.index(each) for each in kind if each in NUMBERS]
        if widths != sorted(widths):
            return False
    unions = ([each for option in kind for each in classes_of(option)] for kind in all_types(release))
    return all(len(classes) == len(set(classes)) for classes in unions)


def shares_default(release: Release) -> bool:
    """Returns whether a command may store one mutable default twice: a `NamedTuple` has no default factories."""
    made = release.names_in([release.fields["items"]] if release.creates_items else [])
    return any(
        each.since and isinstance(each.default, Record | dict | list | tuple)
        for name in made
        if release.libraries.get(name) == "NamedTuple"
        for each in release.records[name].values()
    )


def first_release(rng: Random) -> Release:
    libraries = {name: "store_as" if name in CUSTOM else rng.choice(LIBRARIES) for name in INNER}
    libraries["Item"] = rng.choice(MUTABLE_LIBRARIES)
    choices = {"Color": ("A", "B"), "Size": ("A", "B")}
    release = Release({}, libraries, choices, creates_items=rng.random() < 0.4, is_large=rng.random() < 0.4)
    for name, inner in INNER.items():
        if name in EMPTY:
            release.records[name] = {}
        elif name in CUSTOM:
            release.records[name] = {"content": Field((rng.choice(inner),))}
        else:
            release.records[name] = {f"{name.lower()}_id": Field(("int",), use=Use.FIXED)}
            for _ in range(2 if name in ("Item", "Doc") else rng.randrange(2)):
                add_field(rng, release, name)
    release.fields["items"] = Field((Container("dict", ("Item",)),), {}, Use.FIXED)
    release.fields["total"] = Field(("int",), 0, Use.FIXED)
    new_state_field(rng, release)
    release.shared["docs"] = Field(("Doc",) if rng.random() < 0.7 else draw_type(rng, ["Doc", "Note"]))
    return release if is_unambiguous(release) else first_release(rng)


def change_type(rng: Random, release: Release, change: Callable[[Type, list[str]], Type]) -> None:
    """Changes a type at any depth. `change` gets that type, and the records that it may contain."""

    def changed(kind: Type, inner: list[str]) -> Type:
        first, *others = kind
        if isinstance(first, Container) and rng.random() < 0.6:
            return (first._replace(item=changed(first.item, inner)), *others)
        return change(kind, inner)

    owners = [(release.fields, INNER["Item"]), (release.shared, INNER["Doc"])]
    owners += [(release.records[name], INNER[name]) for name in used_records(release)]
    places = [(fields, name, inner) for fields, inner in owners for name in fields]
    fields, name, inner = pick(rng, places)
    if fields[name].use in (Use.FIXED, Use.COUNTED) or name in release.backfills.values():
        raise Impossible
    if fields is release.records["Tag"] and fields[name].since > release.settled:
        raise Impossible  # see "The first field of an empty record" in docs/reference/state.md
    fields[name] = fields[name]._replace(type=changed(fields[name].type, inner))
    if name in release.arguments:
        release.arguments[name] = release.arguments[name]._replace(type=fields[name].type)


def change_default(rng: Random, release: Release, fields: Fields, name: str) -> None:
    fields[name] = fields[name]._replace(default=draw_default(rng, release, fields[name].type))


# ---------------------------------------------------------------------- changes that any release may have


def new_state_field(rng: Random, release: Release) -> None:
    release.fields[new_name(release)] = draw_field(rng, release, INNER["Item"], Use.SET)


def new_command(rng: Random, release: Release) -> None:
    fields = release.records["Item"]
    name = pick(rng, having_use(fields, Use.NONE))
    fields[name] = fields[name]._replace(use=Use.SET)


def new_choice(rng: Random, release: Release) -> None:
    """Adds an enum member or a value of the `Literal`."""
    kind = pick(rng, release.choices)
    values = list(release.choices[kind])
    values.insert(rng.randint(0, len(values)), f"C{len(values)}")
    release.choices[kind] = tuple(values)


def reordered_literal(rng: Random, release: Release) -> None:
    release.choices["Size"] = release.choices["Size"][::-1]


def new_counted_argument(rng: Random, release: Release) -> None:
    release.arguments[new_name(release)] = draw_field(rng, release, [], Use.COUNTED)


def new_stored_argument(rng: Random, release: Release) -> None:
    name = new_name(release)
    release.arguments[name] = release.fields[name] = draw_field(rng, release, INNER["Item"], Use.WRITTEN)


def new_record_field(rng: Random, release: Release) -> None:
    add_field(rng, release, pick(rng, (name for name in used_records(release) if name not in CUSTOM)))


def new_counted_field(rng: Random, release: Release) -> None:
    release.records["Item"][new_name(release)] = draw_field(rng, release, [], Use.COUNTED)


def new_written_field(rng: Random, release: Release) -> None:
    release.records["Item"][new_name(release)] = Field(("int",), -1, Use.WRITTEN, release.number)


def new_field_with_local_default(rng: Random, release: Release) -> None:
    if release.has_zone or release.creates_items:  # a command that made an `Item` would store its member's default
        raise Impossible
    release.has_zone = True


def new_alternative(rng: Random, release: Release) -> None:
    def change(kind: Type, inner: list[str]) -> Type:
        if kind[0] == "Wrap" and not is_tagged(kind) and is_tagged(release.records["Wrap"]["content"].type):
            raise Impossible  # docs/reference/state.md forbids it for shared values
        return (*kind, draw_type(rng, inner)[0])

    change_type(rng, release, change)


def optional(rng: Random, release: Release) -> None:
    change_type(rng, release, lambda kind, _: (*kind, "None"))


def list_to_sequence(rng: Random, release: Release) -> None:
    def change(kind: Type, _: list[str]) -> Type:
        first, *others = kind
        if not (isinstance(first, Container) and first.name == "list"):
            raise Impossible
        return (first._replace(name="Sequence"), *others)

    change_type(rng, release, change)


def other_library(rng: Random, release: Release) -> None:
    name = pick(rng, (name for name in used_records(release) if name not in CUSTOM))
    library = rng.choice(MUTABLE_LIBRARIES if name == "Item" else LIBRARIES)
    has_defaults = any(each.default is not NoDefault.REQUIRED for each in release.records[name].values())
    if has_defaults and "TypedDict" in (library, release.libraries[name]):
        raise Impossible  # the fields would not be the same
    release.version += release.libraries[name] == "pydantic" != library  # it drops `model_fields_set`
    release.libraries[name] = library


def other_marker(rng: Random, release: Release) -> None:
    release.marker = pick(rng, (each for each in ("", "*", "/") if each != release.marker))


def other_name(rng: Random, release: Release) -> None:
    """Renames an argument, a record or the enum. A class in a union must keep its name."""
    kept = tags_in(all_types(release))
    name = pick(
        rng, (each for each in ("key", "Color", *release.arguments, *used_records(release)) if each not in kept)
    )
    release.names[name] = f"{name}_{release.number}"


def other_state_default(rng: Random, release: Release) -> None:
    change_default(rng, release, release.fields, pick(rng, having_use(release.fields, Use.SET)))


def new_version(rng: Random, release: Release) -> None:
    release.version += 1
    release.prices[release.version] = 100 * release.version


def replaced_field(rng: Random, release: Release) -> None:
    """Gives a field another name and type, by adding a list that a command fills from it."""
    old = pick(rng, having_use(release.fields, Use.SET))
    new = new_name(release)
    release.fields[new] = Field((Container("list", release.fields[old].type),), [], Use.SET, release.number)
    release.backfills[new] = old


def large_dict_or_back(rng: Random, release: Release) -> None:
    release.is_large = not release.is_large


def new_shared_dict(rng: Random, release: Release) -> None:
    """Adds the dict to which `History` moves a field before it removes that field."""
    name = pick(rng, (name for name in having_use(release.fields, Use.SET) if name not in release.shared))
    release.shared[name] = Field(release.fields[name].type, use=Use.FIXED)


Change = Callable[[Random, Release], None]
WEIGHTS: dict[Change, int] = {
    new_state_field: 1,
    new_command: 1,
    new_choice: 2,
    reordered_literal: 1,
    new_counted_argument: 3,
    new_stored_argument: 1,
    new_record_field: 8,
    new_counted_field: 2,
    new_written_field: 1,
    new_field_with_local_default: 10,
    new_alternative: 8,
    optional: 8,
    list_to_sequence: 16,  # most attempts find no list
    other_library: 3,
    other_marker: 1,
    other_name: 2,
    other_state_default: 1,
    new_version: 2,
    replaced_field: 1,
    large_dict_or_back: 2,
    new_shared_dict: 1,
}


def with_change(rng: Random, release: Release) -> tuple[Release, str]:
    """Returns a copy of a release with one more change, and the name of that change."""
    while True:
        (change,) = rng.choices(list(WEIGHTS), list(WEIGHTS.values()))
        new = copied(release)
        try:
            change(rng, new)
        except Impossible:
            continue
        renamed_tags = tags_in(all_types(new)) & new.names.keys()  # an older reader would lack them
        if is_unambiguous(new) and not (renamed_tags or shares_default(new)):
            return new, change.__name__


# ---------------------------------------------------------------------- changes that `History` must prepare


def other_default(rng: Random, release: Release) -> None:
    """Changes the default of an argument or of a record's field, unless a command or a shared value relies on it."""
    made = release.names_in([release.fields["items"]] if release.creates_items else [])
    shared = release.names_in(release.shared.values())
    places = [(release.arguments, name) for name in release.arguments]
    places += [
        (release.records[record], name)
        for record in used_records(release)
        for name, each in release.records[record].items()
        if not (isinstance(each.default, NoDefault) or record in made or (each.since and record in shared))
    ]
    counted = [(fields, name) for fields, name in places if fields[name].use is Use.COUNTED]
    change_default(rng, release, *pick(rng, places + 4 * counted))


def remove_before_methods(release: Release) -> None:
    if len(release.prices) == 1:
        raise Impossible
    release.prices = {1: release.prices[max(release.prices)]}


def remove_command(release: Release, name: str) -> None:
    """Removes the command that sets this field."""
    fields = release.fields if name in release.fields else release.records["Item"]
    fields[name] = fields[name]._replace(use=Use.FIXED)


def remove_field(release: Release, name: str) -> None:
    """Removes a field of the state or of `Item`, with the commands that name it."""
    del (release.fields if name in release.fields else release.records["Item"])[name]
    release.backfills = {new: old for new, old in release.backfills.items() if name not in (new, old)}
    release.version += 1
