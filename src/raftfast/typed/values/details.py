"""Collects the *details* of values: all that their text does not say. `details_reading` gives them back.

A detail is a list of its kind, a path and its data. docs/internals/nodesconf.md lists the kinds.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from enum import Enum
from itertools import chain, repeat
from operator import itemgetter
from typing import Any, TypeAlias
from zlib import crc32

from . import walk
from .classes import Classes
from .derived import Constant, Derived, has_scalars
from .describing import MAX_NESTING, NO_DATA, Describer, Undescribable, attributes_of_subclass, base_of
from .hints import MAX_STORED_DEPTH
from .outlines import part_of
from .pieces import PIECE_BYTES, codec_of
from .shapes import ABSENT, CollectionShape, DictLike
from .singles import is_plain_value
from .walk_kinds import SCALARS, Kind, Path

Detail: TypeAlias = tuple[Any, ...]

_DEPTH = MAX_STORED_DEPTH + 1

_VALUE = itemgetter(2)
"""Takes the value out of a finding of a walk."""

_CONTENTS = ("name", "bits", "text", "str", "int", "float")
"""The keys of a description that have a single value, and not its class."""


class Details:
    """Has two stages, as writing has. The values may change once `describe_attributes` has returned.

    The methods of the first stage raise Undescribable, with the name of a field at the start of its text.
    """

    def __init__(self, classes: Classes, constants: dict[int, Any], found: walk.Walk) -> None:
        """Describes what a walk has found, except for the attributes."""
        self._found = found
        self._constants = constants
        self._derived = Derived(classes, constants)
        self._describer = Describer(classes, found.first)
        self._details: list[Detail] = []
        self._checksums = _Checksums(classes)
        self._compared: list[Any] = []
        """The part of the details that digests cover."""
        self._of_subclasses: list[tuple[Path, str, Any]] = []
        self._described: dict[int, Any] = {}
        """By its number in the walk, the description of each attribute that does not describe itself."""
        self._deriving: list[tuple[Any, Iterable[bytes]]] = []
        """The records of `Walk.deriving` in groups: the codec of such a list, and the text of its items."""
        self._members: list[tuple[Path, walk.Outline, Any]] = []
        """The odd values that are members of enums. They can't change, so they wait for the second stage."""
        path: Path = ("",)
        try:
            are_members = {issubclass(kind, Enum) for kind in set(map(type, map(_VALUE, found.odd)))}
            if are_members == {True}:
                self._members = found.odd
            else:
                for odd in found.odd:
                    path = odd[0]
                    if isinstance(odd[2], Enum):
                        self._members.append(odd)
                    else:
                        self._add_odd(*odd)
            for path, outline, container in found.keyed:
                self._add_keys(path, outline, container)
        except Undescribable as error:
            raise Undescribable(f"{path[0]} {error}") from None

    def _add_odd(self, path: Path, outline: walk.Outline, value: Any) -> None:
        if outline.kind > Kind.CLOSED:
            if subclass := self._describer.subclass(value) if type(value) is not outline.cls else None:
                self._details.append(("class", path, subclass))
                self._of_subclasses += ((path, *each) for each in attributes_of_subclass(value).items())
        elif _is_converted(outline, value) and base_of(value) is not None:
            self._details.append(("value", path, Describer(self._derived.classes, {}).described(value)))

    def _of_members(self) -> Iterator[Detail]:
        descriptions: dict[tuple[int, walk.Outline], Any] = {}
        for path, outline, member in self._members:
            if _is_converted(outline, member):
                if (key := (id(member), outline)) not in descriptions:
                    descriptions[key] = Describer(self._derived.classes, {}).described(member, outline)
                yield "value", path, descriptions[key]

    def _add_keys(self, path: Path, outline: walk.Outline, container: Any) -> None:
        hint = part_of(outline, container, None, is_key=outline.kind == Kind.DICT)
        if outline.kind == Kind.SET:
            self._details.append(("keys", path, self._describer.members(container, hint)))
        else:
            self._details.append(("keys", path, [self._describer.described(key, hint) for key in container]))

    def add_field(self, name: str, outline: walk.Outline, value: Any) -> None:
        """Adds a field that the text lacks."""
        self._add(name, "field", (), (value, outline))

    def add_item(self, name: str, outline: walk.Outline, position: int, *item: Any) -> None:
        """Adds an item that the text of a field lacks: its key if it has one, and its value."""
        hints = [part_of(outline, {}, None, is_key=True), part_of(outline, {} if len(item) > 1 else [], None)]
        self._add(name, "item", (position,), *zip(item, hints[-len(item) :], strict=True))

    def _add(self, name: str, kind: str, head: tuple[int, ...], *values: tuple[Any, walk.Outline | None]) -> None:
        try:
            self._details.append((kind, (name,), *head, *(self._describer.described(*each) for each in values)))
        except Undescribable as error:
            raise Undescribable(f"{name} {error}") from None
        self._compared.append((name, *head, *(self._checksums.of(value) for value, _ in values)))

    def describe_attributes(self) -> None:
        """Ends the first stage."""
        for path, name, value in self._of_subclasses:
            if (description := self._describer.attribute(value)) is not NO_DATA:
                self._details.append(("attribute", path, name, description))
        if self._found.has_objects:
            for at, (_, _, value, _) in enumerate(self._found.attributes):
                if type(value) not in SCALARS:
                    self._described[at] = self._derived.described(self._describer, value)
        for outline, (listed, _) in self._found.deriving.items():
            codec, records = _list_codec(outline), iter(listed)
            while any((drafted := codec.draft(None, records, _DEPTH, PIECE_BYTES))[1:]):
                draft, count, left = drafted
                self._deriving += [(codec, draft)] * bool(count)
                self._deriving += [(codec, [codec.encode([each], _DEPTH)[1:-1]]) for each in left]

    def finish(self) -> tuple[int | None, Iterator[Detail]]:
        """Returns the checksum of what all sound members agree on, or None if that is nothing; and the details.

        It covers the values that the text leaves out, and the public attributes that are scalars. See `_Checksums`.
        """
        attributes = list(self._attributes())
        self._compared += (
            each[1:]
            for each in attributes
            if each[0] == "attribute" and each[2][:1] != "_" and type(each[3]) in SCALARS
        )
        total = None
        for each in self._compared:
            total = _checksum(each, total or 0)
        same = (("same", *each) for each in self._found.shared)
        return total, chain(self._of_members(), self._details, same, attributes)

    def _attributes(self) -> Iterator[Detail]:
        """Yields the attributes that reading would not give back. That runs the code of their classes."""
        attributes = self._found.attributes
        described = [self._described.get(at, each[2]) for at, each in enumerate(attributes)]
        lacking: list[tuple[Path, str]] = []
        groups = (codec.decode(b"[%b]" % b"".join(texts), _DEPTH) for codec, texts in self._deriving)
        places = chain.from_iterable(
            zip(repeat(outline), each[::3], each[1::3], each[2::3])
            for outline, (_, each) in self._found.deriving.items()
        )
        for (outline, path, start, stop), copy in zip(places, chain.from_iterable(groups), strict=True):
            if has_scalars(outline, path, copy, attributes[start:stop]):
                described[start:stop] = [NO_DATA] * (stop - start)
                continue
            own = {attributes[at][:2]: described[at] for at in range(start, stop)}
            # Numbers never match: a description that has one must stay, because a later one refers to it.
            changed = self._derived.changed(own, outline, path, copy, step=-1)
            for at in range(start, stop):
                if attributes[at][:2] not in changed and not _has_number(described[at]):
                    described[at] = NO_DATA
            lacking += [key for key, each in changed.items() if each is ABSENT]
        for (path, name, _, _), description in zip(attributes, described, strict=True):
            if type(description) is Constant:
                description = Describer(self._derived.classes, {}).attribute(self._constants[description.identity])
            if description is not NO_DATA:
                yield "attribute", path, name, description
        yield from (("no attribute", *key) for key in lacking)


def _checksum(parts: Any, start: int = 0) -> int:
    """Takes scalars in lists and tuples. `repr` would depend on the version of Unicode."""
    return crc32(ascii(parts).encode(), start)


class _Checksums:
    """Sums up the values that the text leaves out: items of containers, fields that the hints lead to, single values.

    Their descriptions differ between sound members. One member may share a constant of the program where another has a
    restored copy, a local read may fill a cache, and a release may rename a class or add a field to a subclass.
    """

    def __init__(self, classes: Classes) -> None:
        self._classes = classes
        self._known: dict[int, tuple[Any, int]] = {}
        """By `id`, each value so far with its checksum. That is 0 while a cycle leads back to the value."""

    def of(self, value: Any, depth: int = MAX_NESTING) -> Any:
        """Takes a value that can be described. Returns a scalar as it is, and else a checksum."""
        if type(value) in SCALARS:
            return value
        if id(value) in self._known:
            return self._known[id(value)][1]
        is_kept = not (isinstance(value, tuple | frozenset) or is_plain_value(type(value)))  # or a restore copies it
        if is_kept:
            self._known[id(value)] = value, 0
        result = _checksum(self._parts(value, depth - 1) if depth else ())
        if is_kept:
            self._known[id(value)] = value, result
        return result

    def _parts(self, value: Any, depth: int) -> list[Any]:
        kind = type(value)
        base = base_of(value)
        if (shape := self._classes.hinted_base(kind)) is not None:
            fields = shape.adapter.values(value).items()
            return [self.of(item, depth) for name, item in fields if not self._classes.is_omitted(kind, name)]
        if base is dict or isinstance(value, DictLike):
            return [(self.of(key, depth), self.of(item, depth)) for key, item in list(value.items())]
        if base in (set, frozenset):
            return sorted(ascii(self.of(each, depth)) for each in value)
        if base not in (None, str, int, float, bytes):
            return [self.of(each, depth) for each in value]
        is_single = isinstance(value, Enum) or base is not None or self._classes.is_single(kind)
        description = Describer(self._classes, {}).attribute(value) if is_single else {}
        return [description.get(key) for key in _CONTENTS] if type(description) is dict else []


def _is_converted(outline: walk.Outline, value: Any) -> bool:
    """Returns whether an odd value that was written is a single one, and is read as another class."""
    return outline.kind in (Kind.SINGLE, Kind.CHOICE) and type(value) not in outline.shape.kinds


def _has_number(description: Any) -> bool:
    if type(description) is dict:
        return "number" in description or any(map(_has_number, description.values()))
    return type(description) is list and any(map(_has_number, description))


def _list_codec(outline: walk.Outline) -> Any:
    """Returns the codec for a list of such records."""
    codecs = outline.shape.codecs
    if _list_codec not in codecs:
        codecs[_list_codec] = codec_of(CollectionShape(list, outline.shape))
    return codecs[_list_codec]
