"""Draws a type, and then releases that each change it by rows of the table in docs/updating.md, at any depth.

A drawn value is an outline that belongs to no release. `Place.value` makes it with the classes of one.
"""

from __future__ import annotations

import copy
import typing
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from datetime import date
from enum import Enum
from functools import partial
from random import Random
from typing import Any, Literal, NamedTuple, Union

from hypothesis import strategies as st

from drawn_classes import FIELDS, LIBRARIES, Field

TYPED_DICT = len(LIBRARIES) - 1
PLAIN = {
    "int": (int, [0, 7]),
    "str": (str, ["", "a", "2001-02-03", "w0"]),
    "date": (date, [date(2001, 2, 3)]),
    "bytes": (bytes, [b"", b"abc"]),
}
KEYS = [*PLAIN, "enum", "literal"]
CONTAINERS = {"list": list, "tuple": tuple, "deque": deque, "set": frozenset, "Sequence": list, "pair": tuple}
KINDS = ["record", "record", *KEYS, *CONTAINERS, "dict"]


@dataclass
class Type:
    """A type in one release."""

    kind: str
    name: str
    places: list[Place] = field(default_factory=list)
    """The items of a container, or the fields of a record."""
    words: list[str] = field(default_factory=list)
    library: int = 0
    defaults: dict[int, Any] = field(default_factory=dict)
    """The outline of the default of each field that has one."""
    was_dict: bool = False
    made: Any = None
    """The class of a record or enum."""

    def hint(self) -> Any:
        inner = [place.hint() for place in self.places]
        for clear in typing._cleanups:  # or `Union` returns an earlier hint with the same types in another order
            clear()
        if self.kind == "record":
            # No `partial`: one that gives a date is refused, because it could be `partial(date.today)`.
            factories = {at: lambda at=at: self._default(at) for at in self.defaults}
            fields = [Field(f"f{at}", hint, factories.get(at), is_static=False) for at, hint in enumerate(inner)]
            self.made = LIBRARIES[self.library](self.name, fields, None)
            FIELDS[self.made] = [each.name for each in fields]
            return self.made
        if self.kind == "enum":
            self.made = Enum(self.name, self.words)
            return self.made
        if self.kind == "literal":
            return Literal[tuple(self.words)]
        if self.kind == "tuple":
            return tuple[inner[0], ...]
        if self.kind in PLAIN:
            return PLAIN[self.kind][0]
        return {**CONTAINERS, "dict": dict, "Sequence": Sequence}[self.kind][tuple(inner)]

    def _default(self, at: int) -> Any:
        return self.places[at].value(self.places[at].completed(self.defaults[at]))

    def outline(self, rng: Random) -> Any:
        if self.kind in PLAIN:
            return rng.choice(PLAIN[self.kind][1])
        if self.words:
            return rng.choice(self.words)
        rows = 1 if self.kind in ("record", "pair") else rng.choice([1, 2, 0])
        kind = rng.choice([list, tuple]) if self.kind == "Sequence" else list
        return kind({at: place.outline(rng) for at, place in enumerate(self.places)} for _ in range(rows))

    def completed(self, outline: Any) -> Any:
        if not self.places:
            return outline
        defaults = {} if self.library == TYPED_DICT else self.defaults
        rows = ({at: self.places[at].completed(each) for at, each in (defaults | row).items()} for row in outline)
        return type(outline)(rows)

    def value(self, outline: Any) -> Any:
        if not self.places:
            return self.made[outline] if self.kind == "enum" else outline
        rows = [{at: self.places[at].value(each) for at, each in sorted(row.items())} for row in outline]
        if self.kind == "record":
            return getattr(self.made, "model_construct", self.made)(**{f"f{at}": v for at, v in rows[0].items()})
        if self.kind == "dict":
            return {row[0]: row[1] for row in rows}
        kind = type(outline) if self.kind == "Sequence" else CONTAINERS[self.kind]
        return kind(each for row in rows for each in row.values())


@dataclass
class Place:
    """A position in a type. An update may allow more types there, or None."""

    types: list[Type]
    depth: int
    is_key: bool
    has_none: bool = False

    def hint(self) -> Any:
        hints = (*(each.hint() for each in self.types), *[None] * self.has_none)
        for clear in typing._cleanups:
            clear()
        return Union[hints]  # noqa: UP007

    def outline(self, rng: Random) -> Any:
        at = rng.choice([*range(len(self.types)), *[None] * self.has_none])
        return None if at is None else (at, self.types[at].outline(rng))

    def completed(self, outline: Any) -> Any:
        """Returns an outline with the defaults of the fields that it lacks."""
        return outline and (outline[0], self.types[outline[0]].completed(outline[1]))

    def value(self, outline: Any) -> Any:
        return outline and self.types[outline[0]].value(outline[1])


class Author:
    """Writes the releases of a type."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self._names = 0

    def _name(self) -> str:
        self._names += 1
        return f"Class{self._names}"

    def place(self, depth: int, *, is_key: bool = False) -> Place:
        place = Place([], depth, is_key)
        for _ in range(self.rng.choice([1, 1, 2])):
            self.add_type(place)
        return place

    def add_type(self, place: Place) -> None:
        """Adds a type whose values can be told from those of the others by their class."""
        taken = {each.kind for each in place.types} - {"record", "enum"}
        if taken & {"list", "Sequence", "tuple", "pair"}:
            taken |= {"Sequence", *(("tuple", "pair") if taken & {"Sequence", "tuple", "pair"} else ())}
            taken |= {"list"} if any(each.kind == "Sequence" for each in place.types) else set()
        if any(each.was_dict for each in place.types):
            taken.add("dict")
        kinds = [kind for kind in (KEYS if place.is_key or place.depth >= 3 else KINDS) if kind not in taken]
        new = Type(self.rng.choice(kinds), self._name())
        place.types.append(new)
        if new.kind in ("enum", "literal"):
            new.words = ["w0", "w1"]
        elif new.kind not in PLAIN:
            count = self.rng.randint(1, 2) if new.kind == "record" else 1 + (new.kind in ("dict", "pair"))
            keys = (new.kind in ("set", "dict"), False)
            new.places = [self.place(place.depth + 1, is_key=is_key) for is_key in keys[:count]]
        if new.kind == "record":
            self.change_library(place, new)

    def change_library(self, place: Place, record: Type) -> None:
        has_dict = any(each.kind == "dict" or each.was_dict for each in place.types if each is not record)
        record.library = self.rng.randint(0, TYPED_DICT - has_dict)
        record.was_dict |= record.library == TYPED_DICT

    def add_field(self, place: Place, record: Type) -> None:
        record.places.append(self.place(place.depth + 1))
        self.change_default(record, len(record.places) - 1)

    def change_default(self, record: Type, at: int) -> None:
        record.defaults[at] = record.places[at].outline(self.rng)

    def add_word(self, choice: Type) -> None:
        choice.words = self.rng.sample([*choice.words, f"w{len(choice.words)}"], len(choice.words) + 1)

    def updates(self, place: Place, *, is_in_union: bool = False) -> Iterator[Any]:
        """Yields each change that the table allows in a place, and inside it."""
        yield partial(self.add_type, place)
        if not place.has_none:
            yield partial(setattr, place, "has_none", True)
        is_in_union |= len(place.types) > 1
        for each in place.types:
            if each.words:
                yield partial(self.add_word, each)
            if each.kind == "list" and not is_in_union:
                yield partial(setattr, each, "kind", "Sequence")
            if each.kind in ("record", "enum") and not is_in_union:
                yield partial(setattr, each, "name", self._name())
            if each.kind == "record":
                yield partial(self.add_field, place, each)
                yield partial(self.change_library, place, each)
                yield from (partial(self.change_default, each, at) for at in each.defaults if not each.was_dict)
            is_named = each.kind != "record" and (is_in_union or each.kind == "Sequence")
            for inner in each.places:
                yield from self.updates(inner, is_in_union=is_named)


class Release(NamedTuple):
    place: Place
    hint: Any
    outlines: list[Any]
    """The values that it stores."""
    version: int
    """It rises with a record's library, because only a new version may replace a pydantic model."""

    def __repr__(self) -> str:
        return f"{self.hint}: {[self.place.value(each) for each in self.outlines]}"


@st.composite
def releases(draw: st.DrawFn) -> list[Release]:
    """Draws a first release and up to four later ones."""
    rng = draw(st.randoms())
    author = Author(rng)
    place = author.place(0)
    found = []
    version = 1
    for number in range(draw(st.integers(2, 5))):
        for _ in range(draw(st.integers(1, 3)) if number else 0):
            update = draw(st.sampled_from(list(author.updates(place))))
            update()
            version += update.func == author.change_library
        own = copy.deepcopy(place)
        found.append(Release(own, own.hint(), [own.outline(rng) for _ in range(2)], version))
    return found


def described(value: Any) -> Any:
    """Returns something that is equal for two values only if they have the same classes and contents."""
    if type(value) in FIELDS:
        return type(value), [described(getattr(value, name)) for name in FIELDS[type(value)]]
    if isinstance(value, dict | frozenset):
        return type(value), sorted(map(described, value.items() if type(value) is dict else value), key=repr)
    return type(value), [described(each) for each in value] if isinstance(value, list | tuple | deque) else value
