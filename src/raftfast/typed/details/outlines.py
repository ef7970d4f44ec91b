"""Prepares a shape for a `Walk`. An *outline* says which values the text of a shape gives back as they are."""

from collections import Counter, OrderedDict
from collections.abc import Callable
from datetime import datetime, time
from functools import partial
from types import ModuleType
from typing import Any

from raftfast.typed.values import walk
from raftfast.typed.values.builtin_types import HOOKS, Flags
from raftfast.typed.values.hints import MAX_STORED_DEPTH
from raftfast.typed.values.pieces import codec_of
from raftfast.typed.values.records import EXTRA, FIELDS_SET, FieldRule, RecordShape
from raftfast.typed.values.shapes import (
    ABSENT,
    ChoiceShape,
    CollectionShape,
    ConvertedShape,
    DictLike,
    DictShape,
    JsonShape,
    Lacking,
    OptionalShape,
    Refused,
    ScalarShape,
    Shape,
    TextShape,
    TupleShape,
)
from raftfast.typed.values.singles import (
    has_other_room,
    is_plain_value,
    is_single,
    looks_mutable,
    names_of_class,
    other_slots,
    was_plain_value,
)
from raftfast.typed.values.unions import UnionShape
from raftfast.typed.values.walk_kinds import Kind
from raftfast.version import since

_SUBCLASSES = {float: (int, bool), int: (bool,)}
"""The further classes that keep their type under a hint."""


def outline_of(shape: Shape, twin: ModuleType = walk) -> walk.Outline:
    """Returns the outline of a shape for one of the twins of `walk`."""
    if twin not in shape.codecs:
        shape.codecs[twin] = _Builder(twin).outline(shape)
    return shape.codecs[twin]  # type: ignore[no-any-return]


def outline_at(shape: Shape, level: int) -> walk.Outline:
    """Returns the outline that decides what a command at this level copies."""
    if level >= since.MUTABLE_ATTRS:
        return outline_of(shape)
    if was_plain_value not in shape.codecs:
        shape.codecs[was_plain_value] = _Builder(walk, was_plain_value).outline(shape)
    return shape.codecs[was_plain_value]  # type: ignore[no-any-return]


class _Builder:
    def __init__(self, twin: ModuleType, is_plain: Callable[[Any], bool] = is_plain_value) -> None:
        self._is_plain = is_plain
        self._new: Callable[[Shape], walk.Outline] = twin.Outline
        self._made: dict[object, walk.Outline] = {}

    def outline(self, shape: Shape) -> walk.Outline:
        if isinstance(shape, ConvertedShape) and shape.head in ("unnamed", "inherited"):
            return self.outline(shape.inner)
        key = shape.signature if isinstance(shape, UnionShape) else shape
        if key not in self._made:
            self._made[key] = self._new(shape)
            self._fill(self._made[key], shape)
        return self._made[key]

    def _fill(self, outline: walk.Outline, shape: Shape) -> None:
        cls = outline.cls = shape.kinds[0] if shape.kinds else None
        match shape:
            case OptionalShape():
                outline.kind, outline.item = Kind.OPTIONAL, self.outline(shape.inner)
            case ScalarShape() | TextShape() | Flags() | ConvertedShape(head="timedelta"):
                outline.kind = Kind.TIME if cls in (datetime, time) else Kind.SINGLE
                outline.accepted = frozenset(_SUBCLASSES.get(shape.kinds[0], ()))
            case ChoiceShape():
                outline.kind = Kind.CHOICE
                outline.accepted = frozenset(each if type(each) is str else id(each) for each in shape.exact_values)
            case JsonShape():
                self._fill_union(outline, {kind: [each] for kind, each in shape.by_kind.items()}, shape.by_kind)
            case UnionShape():
                by_class = {kind: [shape.alternatives[n] for n in names] for kind, names in shape.by_kind.items()}
                self._fill_union(outline, by_class, shape.alternatives)
            case TupleShape():
                outline.kind, outline.parts = Kind.FIXED, tuple(map(self.outline, shape.items))
            case CollectionShape():
                outline.kind, outline.item = Kind.SET if shape.is_set else Kind.ITEMS, self.outline(shape.item)
            case ConvertedShape(head="deque", inner=TupleShape(items=[_, CollectionShape(item=item)])):
                outline.kind, outline.item = Kind.ITEMS, self.outline(item)
            case DictShape():
                self._fill_dict(outline, shape)
            case ConvertedShape(inner=DictShape() as inner) if cls in (OrderedDict, Counter) and cls not in HOOKS:
                self._fill_dict(outline, inner)
            case ConvertedShape(inner=DictShape() as inner) if cls is frozendict and cls not in HOOKS:
                self._fill_dict(outline, inner)
                # A walk does not ask whether the parts of a dict are mutable.
                outline.is_mutable = not (is_single(inner.key) and is_single(inner.item))
                return
            case RecordShape():
                self._fill_record(outline, shape)
            case _:
                outline.kind = Kind.CLOSED
                outline.accepted = frozenset(shape.other_kinds)
        if outline.kind == Kind.RECORD:
            outline.is_mutable = bool(outline.parts or outline.usual is not None) and not self._is_plain(cls)
        elif outline.kind >= Kind.CLOSED:
            outline.is_mutable = looks_mutable(cls)

    def _fill_dict(self, outline: walk.Outline, shape: DictShape) -> None:
        outline.kind, outline.key, outline.item = Kind.DICT, self.outline(shape.key), self.outline(shape.item)

    def _fill_union(self, outline: walk.Outline, by_class: dict[type, list[Shape]], all_: dict[Any, Shape]) -> None:
        outline.kind = Kind.UNION
        outline.parts = tuple(map(self.outline, all_.values()))
        outline.by_class = {kind: self.outline(each[0]) for kind, each in by_class.items() if len(each) == 1}
        rivals = {kind: [self.outline(each) for each in shapes] for kind, shapes in by_class.items()}
        outline.choose = partial(_chosen, outline.shape, rivals, self.outline)

    def _fill_record(self, outline: walk.Outline, shape: RecordShape) -> None:
        is_dict = shape.adapter.is_dict
        fields = [each for each in shape.fields.values() if is_dict or each.name != FIELDS_SET]
        written = [each for each in fields if each.rule is not FieldRule.OMIT]
        outline.kind = Kind.KEYED if is_dict else Kind.RECORD
        outline.names = tuple(each.name for each in written)
        outline.parts = tuple(self.outline(each.shape) for each in written)
        if is_dict:
            outline.accepted = frozenset(each.name for each in fields if each.is_optional)
            return
        outline.reads = tuple("__pydantic_extra__" if name == EXTRA else name for name in outline.names)
        outline.derives = shape.adapter.derive is not None
        outline.usual, outline.count = names_of_class(shape)
        if has_other_room(shape):
            outline.attributes = _attributes_function(shape)


def _chosen(
    shape: Shape, rivals: dict[type, list[walk.Outline]], outline: Callable[[Shape], walk.Outline], value: Any
) -> walk.Outline | None:
    """Returns the alternative with which a value is written, or None if it has a wrong type."""
    found = rivals.get(dict if isinstance(value, DictLike) else type(value), [])
    if len(found) < 2 or not isinstance(shape, UnionShape):
        return found[0] if found else None
    try:
        text = codec_of(shape).write(value, MAX_STORED_DEPTH)
    except Refused, Lacking:
        return None
    return next(outline(each) for name, each in shape.alternatives.items() if text.startswith(shape.opening(name)))


def possible(outline: walk.Outline | None) -> list[walk.Outline]:
    """Returns the alternatives of an outline, or else the outline itself. None stands for a place without a hint."""
    if outline is not None and outline.kind == Kind.OPTIONAL:
        return possible(outline.item)
    return [] if outline is None else list(outline.parts) if outline.kind == Kind.UNION else [outline]


def alternative_for(outline: walk.Outline, value: Any) -> walk.Outline:
    """Returns the outline with which a valid value is written, past unions. That of None may be an optional one."""
    while outline.kind <= Kind.UNION and value is not None:
        is_union = outline.kind == Kind.UNION
        outline = outline.by_class.get(type(value)) or outline.choose(value) if is_union else outline.item
    return outline


def part_of(outline: walk.Outline | None, value: Any, step: Any, *, is_key: bool = False) -> walk.Outline | None:
    """Returns the outline of a part of a value that may have a wrong type, or None if the hint does not tell."""
    found = possible(outline)
    if len(found) > 1:
        found = [each for each in found if each.cls is not None and isinstance(value, each.cls)]
    if len(found) != 1:
        return None
    (outer,) = found
    if outer.kind in (Kind.RECORD, Kind.KEYED):
        return outer.parts[outer.names.index(step)] if step in outer.names and not is_key else None
    if outer.kind == Kind.FIXED:
        return outer.parts[step] if type(step) is int and 0 <= step < len(outer.parts) else None
    part: walk.Outline | None = outer.key if is_key else outer.item
    return part


def attributes_of(shape: RecordShape, record: Any) -> dict[str, Any]:
    """Returns the attributes of a record that are data but no fields, in the order of their names.

    A name that begins with `_` counts as a cache, unless it is a private attribute that a pydantic model declares.
    """
    return attributes_function(shape)(record)


def attributes_function(shape: RecordShape) -> Callable[[Any], dict[str, Any]]:
    """Returns `attributes_of` for the records of one shape."""
    if attributes_of not in shape.codecs:
        shape.codecs[attributes_of] = _attributes_function(shape)
    return shape.codecs[attributes_of]  # type: ignore[no-any-return]


def _attributes_function(shape: RecordShape) -> Callable[[Any], dict[str, Any]]:
    usual, _ = names_of_class(shape)
    slots = other_slots(shape)
    has_private = bool(getattr(shape.kind, "__private_attributes__", None))

    def attributes(record: Any) -> dict[str, Any]:
        found = dict(record.__pydantic_private__ or ()) if has_private else {}
        if usual is not None and not usual.issuperset(record.__dict__):
            for name, value in list(record.__dict__.items()):
                if name not in usual and type(name) is str and name[:1] != "_":
                    found[name] = value
        for name in slots:
            if (value := getattr(record, name, ABSENT)) is not ABSENT:
                found[name] = value
        return dict(sorted(found.items())) if len(found) > 1 else found

    return attributes
