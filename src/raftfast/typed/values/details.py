"""Collects the *details* of values: all that their text does not say. `details_reading` gives them back.

A detail is a list of its kind, a path and its data. docs/internals/nodesconf.md lists the kinds.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from enum import Enum
from typing import Any, TypeAlias

from . import codec, walk
from .builtin_types import SHAPES
from .classes import Classes
from .derived import Constant, Derived
from .describing import NO_DATA, SCALARS, Describer, Undescribable, attributes_of_subclass, base_of
from .hints import MAX_STORED_DEPTH
from .outlines import part_of
from .pieces import PIECE_BYTES, Part, PieceReader, PieceWriter, codec_of
from .shapes import ABSENT, DictShape
from .walk_kinds import Kind, Path

__all__ = ["Detail", "Details"]

Detail: TypeAlias = tuple[Any, ...]

_DEPTH = MAX_STORED_DEPTH + 1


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
        self._members: dict[int, Any] = {}
        self._details: list[Detail] = []
        self._of_subclasses: list[tuple[Path, str, Any]] = []
        self._described: list[Any] = []
        """The description of each attribute that the walk has found."""
        self._deriving: list[tuple[DictShape, list[Part]]] = []
        """The texts of the records with code of their own, by their numbers in `Walk.deriving`."""
        path: Path = ("",)
        try:
            for path, outline, value in found.odd:
                self._add_odd(path, outline, value)
            for path, outline, container in found.keyed:
                self._add_keys(path, outline, container)
        except Undescribable as error:
            raise Undescribable(f"{path[0]} {error}") from None

    def _add_odd(self, path: Path, outline: walk.Outline, value: Any) -> None:
        if outline.kind > Kind.CLOSED:
            if subclass := self._describer.subclass(value) if type(value) is not outline.cls else None:
                self._details.append(("class", path, subclass))
                self._of_subclasses += ((path, *each) for each in attributes_of_subclass(value).items())
        elif id(value) in self._members and outline.kind == Kind.SINGLE:
            self._details.append(("value", path, self._members[id(value)]))
        elif type(value) not in outline.shape.kinds and (isinstance(value, Enum) or base_of(value) is not None):
            description = Describer(self._derived.classes, {}).described(value)
            if outline.kind != Kind.UNION:  # only a type of its own can have written it there
                self._details.append(("value", path, description))
            if isinstance(value, Enum):
                self._members[id(value)] = description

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

    def describe_attributes(self) -> None:
        """Ends the first stage."""
        for path, name, value in self._of_subclasses:
            if (description := self._describer.attribute(value)) is not NO_DATA:
                self._details.append(("attribute", path, name, description))
        attributes = self._found.attributes
        self._described = [each[2] for each in attributes]
        others = [at for at, value in enumerate(self._described) if type(value) not in SCALARS]
        for at in sorted(others, key=lambda at: attributes[at][1][0] == "_"):  # in the order in which they are read
            self._described[at] = self._derived.described(self._describer, self._described[at])
        groups: dict[walk.Outline, dict[int, Any]] = {}
        for number, each in enumerate(self._found.deriving):
            if each[1] not in groups:
                groups[each[1]] = {}
            groups[each[1]][number] = each[2]
        for outline, records in groups.items():
            shape = _numbered(outline)
            self._deriving.append((shape, list(PieceWriter(codec, PIECE_BYTES).parts(shape, records, _DEPTH))))

    def finish(self) -> tuple[list[Detail], Iterable[Detail]]:
        """Returns the details that all members agree on, and then those that digests must leave out.

        One member may share a constant of the program where another has a restored copy. And a local read may fill a
        private attribute.
        """
        compared = list(self._details)
        private: list[Detail] = []
        for detail in self._attributes():
            (private if detail[2][0] == "_" else compared).append(detail)
        return compared, (*(("same", *each) for each in self._found.shared), *private)

    def _attributes(self) -> Iterator[Detail]:
        """Yields the attributes that reading would not give back. That runs the code of their classes."""
        attributes = self._found.attributes
        described = self._described
        lacking = {}
        for shape, parts in self._deriving:
            reader = PieceReader(codec, PIECE_BYTES, PieceWriter(codec, PIECE_BYTES).joined(parts))
            for group in reader.groups(shape, _DEPTH, codec_of(shape).decode):
                for number, copy in dict(group).items():
                    path, outline, _, start, stop = self._found.deriving[number]
                    own = {attributes[at][:2]: described[at] for at in range(start, stop)}
                    # Numbers never match: a description that has one must stay, because a later one refers to it.
                    changed = self._derived.changed(own, outline, path, copy, step=-1)
                    for at in range(start, stop):
                        if attributes[at][:2] not in changed and not _has_number(described[at]):
                            described[at] = NO_DATA
                    if missing := [key for key, each in changed.items() if each is ABSENT]:
                        lacking[number] = missing
        for (path, name, _, _), description in zip(attributes, described, strict=True):
            if type(description) is Constant:
                description = Describer(self._derived.classes, {}).attribute(self._constants[description.identity])
            if description is not NO_DATA:
                yield "attribute", path, name, description
        for number in sorted(lacking):
            yield from (("no attribute", *key) for key in lacking[number])


def _has_number(description: Any) -> bool:
    if type(description) is dict:
        return "number" in description or any(map(_has_number, description.values()))
    return type(description) is list and any(map(_has_number, description))


def _numbered(outline: walk.Outline) -> DictShape:
    """Returns the shape of a dict that has such records by number."""
    shapes = outline.shape.codecs
    if _numbered not in shapes:
        shapes[_numbered] = DictShape(SHAPES[int], outline.shape, is_object=False)
    return shapes[_numbered]  # type: ignore[no-any-return]
