"""Writes the fields of a state together with their `details`, and gives those back to fields that were read."""

import json
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any, cast

from raftfast.typed.details.chains import ChainDescriber
from raftfast.typed.details.classes import Classes
from raftfast.typed.details.describing import MAX_NESTING, NO_DATA, Describer
from raftfast.typed.details.outlines import outline_at, outline_of
from raftfast.typed.details.reading import DetailReader
from raftfast.typed.details.sieve import is_left_out, skipping_of
from raftfast.typed.details.writing import Details
from raftfast.typed.large_dict.editor import Editor
from raftfast.typed.large_dict.form import LargeForm, rows_in
from raftfast.typed.values import codec, walk
from raftfast.typed.values.compared_texts import compared_parts
from raftfast.typed.values.encoding import MAX_STORED_DEPTH, Form, packed
from raftfast.typed.values.pieces import PIECE_BYTES, Part, PieceWriter
from raftfast.typed.values.shapes import CollectionShape, DictShape, Malformed, OptionalShape, PathKey, Refused
from raftfast.typed.values.walk_kinds import Ranges
from raftfast.version import since

CHECKSUM = "="
DETAILS = "#"
"""The keys that may follow the fields. Digests cover the checksum instead of the details."""

DETAILS_DEPTH = 2 * MAX_NESTING + MAX_STORED_DEPTH

_MARK = b"\n"
"""Stands in front of the key `DETAILS`, so that a digest can end there. The text has no other line feed."""

_GROUP = 2000
"""The details that are turned into text in one step."""


class FieldCapture:
    """One pass over fields, which must not change meanwhile. Take the `parts` of each, and then the `details`.

    An item that can't be written is left out of the text of its list or dict. Any other such field has no text at all.
    From `since.LINKED_RECORDS` on, the same holds for a value that `sieve` calls swollen.
    """

    _covers_sharing = False

    def __init__(
        self,
        forms: dict[str, Form],
        values: dict[str, Any],
        classes: Classes,
        level: int,
        copies: dict[int, Any] | None = None,
    ) -> None:
        """`copies` is `ClusterSchema.constant_copies`."""
        self._forms = forms
        self._copies = copies or {}
        self._level = level
        self._sifts = level >= since.LINKED_RECORDS
        self._values = values
        self._classes = classes
        self._ranges: Ranges = {}
        self._kept: dict[str, list[tuple[Any, Any]]] = {}
        """The step and the value of each valid item that a `LargeDict` has as an object."""
        self._objects: dict[str, dict[Any, Any]] = {}
        """Has all these objects by key instead, if each key is its own step."""
        self._wrong_items: dict[str, list[tuple[Any, ...]]] = {}
        self._wrong_fields: list[str] = []

    def parts(self, name: str) -> Iterable[Part] | None:
        """Returns the text of a field, or None if it has none."""
        form, value = self._forms[name], self._values[name]
        if isinstance(form, LargeForm):
            return self._rows(name, form, value)
        writer = PieceWriter(codec, PIECE_BYTES, self._ranges)
        shape = form.shape.inner if isinstance(form.shape, OptionalShape) else form.shape
        if isinstance(shape, DictShape | CollectionShape) and type(value) in {dict, list}.intersection(shape.kinds):
            self._wrong_items[name] = writer.left_out
            skipping = skipping_of(shape) if self._sifts else None
            return writer.fitting_parts(shape, value, MAX_STORED_DEPTH, skipping)
        if self._sifts and is_left_out(shape, value):
            self._wrong_fields.append(name)
            return None
        try:
            return list(writer.parts(form.shape, value, MAX_STORED_DEPTH))
        except Refused:
            self._wrong_fields.append(name)
            return None

    def skipped_rows(self, form: Form) -> Callable[[tuple[Any, ...]], bool] | None:
        """Returns the test for the objects of a `LargeDict` that are left out untried, if there is one."""
        return skipping_of(cast(LargeForm, form).shape).skips if self._sifts else None

    def _rows(self, name: str, form: LargeForm, value: Any) -> Iterable[Part]:
        if value._pages.is_open():
            value._pages.store()
        objects = value._pages.kept_values()
        if objects and set(map(type, objects)) <= {str, int}:
            return self._rows_as_dict(name, form, value, objects)
        texts, wrong = form.kept_texts(value, self.skipped_rows(form))
        self._wrong_items[name] = list(wrong)
        positions = [position for position, _, _ in wrong]
        self._kept[name] = [
            (key if type(key) in (str, int) else (position - bisect_left(positions, position),), item)
            for position, key, item in (value._pages.kept_items() if texts else ())
            if key in texts
        ]
        return [self._draft(form, value, iter(texts.values()), {key for _, key, _ in wrong})]

    def _rows_as_dict(self, name: str, form: LargeForm, value: Any, objects: dict[Any, Any]) -> Iterable[Part]:
        """Drafts the objects of a `LargeDict` in groups, as those of a dict. The second stage divides their text."""
        writer = PieceWriter(codec, PIECE_BYTES)
        skipping = skipping_of(form.shape) if self._sifts else None
        parts = list(writer.fitting_parts(form.shape, objects, MAX_STORED_DEPTH, skipping))
        self._objects[name], left_out = objects, {key for _, key, _ in writer.left_out}
        if left_out:
            is_whole = len(objects) == len(value)
            positions = range(len(objects)) if is_whole else [each[0] for each in value._pages.kept_items()]
            self._wrong_items[name] = [(positions[at], key, item) for at, key, item in writer.left_out]
            for key in left_out:
                del objects[key]
        return [self._draft(form, value, rows_in(PieceWriter(codec, PIECE_BYTES).joined(parts)), left_out)]

    def _draft(self, form: LargeForm, value: Any, texts: Iterator[bytes], left_out: set[Any]) -> Part:
        return form.draft(value, texts, left_out)

    def ending(self, constants: dict[int, Any], comma: bytes) -> Part:
        """Returns what follows the fields. Unless it is empty, it begins with `comma`. Raises Undescribable."""
        return texts_of(self.details(constants), comma)

    def details(self, constants: dict[int, Any], *, only_wrong: bool = False) -> Details:
        """Returns what the texts don't say. Raises Undescribable.

        With `only_wrong`, it has just the values that they leave out.
        """
        found = walk.Walk(self._ranges, splits_immutable=self._covers_sharing)
        for name, form in () if only_wrong else self._forms.items():
            outline = outline_at(form.shape, self._level)
            if name in self._objects:
                found.visit_rows(outline.item, (name,), self._objects[name])
            elif isinstance(form, LargeForm):
                for step, item in self._kept.get(name, ()):
                    found.visit(outline.item, (name, step), item)
            elif name not in self._wrong_fields:
                found.visit(outline, (name,), self._values[name])
        for at, (path, outline, container) in enumerate(found.keyed):
            if len(path) == 1 and (left_out := {each[0] for each in self._wrong_items.get(path[0], ())}):
                keys = (key for position, key in enumerate(container) if position not in left_out)
                found.keyed[at] = path, outline, dict.fromkeys(keys)  # a reader replaces the keys of the text
        details = Details(self._classes, constants, found, self._level)
        for name in self._wrong_fields:
            details.add_field(name, outline_of(self._forms[name].shape), self._values[name])
        for name, items in self._wrong_items.items():
            if found.first.get(id(self._values[name]), (name,)) == (name,):
                details.add_items(name, outline_of(self._forms[name].shape), items)
        if self._level >= since.COMPARED_SHARING:
            details.mark(constants)
            details.mark(self._copies)
        details.describe_attributes()
        return details


class DigestCapture(FieldCapture):
    """Gives the parts that a digest covers. Nobody can read them again."""

    def __init__(self, *args: Any, is_loose: bool, covers_sharing: bool) -> None:
        """Takes the arguments of the base class first. It covers sharing only from `since.COMPARED_SHARING` on."""
        super().__init__(*args)
        self._is_loose = is_loose
        self._covers_sharing = covers_sharing and self._level >= since.COMPARED_SHARING

    def parts(self, name: str) -> Iterable[Part] | None:
        form, parts = self._forms[name], super().parts(name)
        if parts is None or isinstance(form, LargeForm):
            return parts
        return compared_parts(form.shape, parts, is_loose=self._is_loose)

    def _draft(self, form: LargeForm, value: Any, texts: Iterator[bytes], left_out: set[Any]) -> Part:
        return form.summed(value, texts, left_out, is_loose=self._is_loose)

    def ending(self, constants: dict[int, Any], comma: bytes) -> Part:
        return self._checksum(self.details(constants))

    def _checksum(self, details: Details) -> Iterator[bytes]:
        yield b"=%d" % (details.loose_checksum() if self._is_loose else details.finish()[0] or 0)
        if self._covers_sharing and (sharing := (yield from details.sharing_checksum(is_loose=self._is_loose))):
            yield b"&%d" % sharing


def can_keep(field: Any, refused: Refused, classes: Classes, level: int) -> bool:
    """Returns whether details can hold the item of a field that its text has refused. It tries no other item."""
    step = refused.path[-1] if refused.path else None
    if isinstance(step, PathKey):
        field = field[step.key]
    elif type(field) is list and type(step) is int:
        field = field[step]
    describer = ChainDescriber if level >= since.LINKED_RECORDS else Describer
    return describer(classes, {}).attribute(field) is not NO_DATA


def texts_of(details: Details, comma: bytes) -> Iterator[bytes]:
    """Yields the checksum and the list of details with their keys, if any. `comma` goes in front of the first key."""
    checksum, rest = details.finish()
    if checksum is not None:
        yield b'%b"%b":%d' % (comma, CHECKSUM.encode(), checksum)
        comma = b","
    start = b'%b%b"%b":[' % (_MARK, comma, DETAILS.encode())
    while group := list(islice(rest, _GROUP)):
        yield start + packed(json.dumps(group, ensure_ascii=False, separators=(",", ":"), check_circular=False)[1:-1])
        start = b","
    if start == b",":
        yield b"]"


def without_details(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Yields the text of a state as it would be without the list of details. The pieces may be cut anywhere."""
    rest = iter(pieces)
    for piece in rest:
        if _MARK in piece:
            yield piece.partition(_MARK)[0] + b"}"
            deque(rest, 0)  # the caller may measure the text
            return
        yield piece


def without_mark(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Returns the text of a state for a reader that allows no white space."""
    return (bytes(piece).replace(_MARK, b"", 1) for piece in pieces)


def apply_details(
    forms: dict[str, Form], values: dict[str, Any], details: list[Any], classes: Classes
) -> dict[int, Any]:
    """Applies parsed details to fields that nobody reads yet. Raises Unreadable.

    Returns by `id` the values that they mark as constants.
    """
    if not details:
        return {}
    large = {name: form for name, form in forms.items() if isinstance(form, LargeForm)}
    for name, form in large.items():
        if not isinstance(values.get(name), Editor):
            values[name] = Editor(values[name] if name in values else form.of(()))
    reader = DetailReader(classes, values, {name: outline_of(form.shape) for name, form in forms.items()})
    reader.apply(details)
    for name, items in reader.items.items():
        positions = [each[0] for each in items]
        count = len(values[name]) + len(items)
        if positions != sorted(set(positions)) or not 0 <= positions[0] <= positions[-1] < count:
            raise Malformed("has an item that does not fit")
        if name not in large:
            _insert(values[name], items)
    for name, form in large.items():
        values[name] = form.finish(values[name], reader.items.get(name, []))
    return reader.constants()


def _insert(container: Any, wrong: list[list[Any]]) -> None:
    is_dict = isinstance(container, dict)
    rest = iter(list(container.items() if is_dict else container))
    items: list[Any] = []
    for position, *item in wrong:
        items += islice(rest, position - len(items))
        items.append(item if is_dict else item[0])
    items += rest
    container.clear()
    (container.update if is_dict else container.extend)(items)
