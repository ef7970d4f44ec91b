"""Copies an assigned value. If its text would lose something, the copy is made as a snapshot and a restore would."""

from collections import defaultdict
from functools import partial
from typing import Any

from raftfast.typed.details.describing import Undescribable
from raftfast.typed.details.outlines import outline_of
from raftfast.typed.values import codec, walk
from raftfast.typed.values.encoding import MAX_STORED_DEPTH, Form, parsed
from raftfast.typed.values.pieces import PIECE_BYTES, PieceWriter, codec_of
from raftfast.typed.values.shapes import ABSENT, Refused, Shape
from raftfast.typed.values.walk_kinds import Kind
from raftfast.version import since

from .capture import DETAILS, FieldCapture, apply_details, texts_of, without_mark
from .inspection import Inspection, has_enum
from .nesting import is_tree
from .plan import Plan

_NAME = "it"
"""The field in which the value is written. An error about the value begins with it."""


class _PartForm(Form):
    """Lets any part of a field be written as a field. Such a part has a shape, but no hint."""

    def __init__(self, shape: Shape) -> None:
        self.shape = shape
        self.codec = codec_of(shape)


def written(plan: Plan, shape: Shape, value: Any) -> tuple[bytes, bytes]:
    """Returns the text of a value, which is empty if it has none, and that of its details. Raises Refused."""
    capture = FieldCapture({_NAME: _PartForm(shape)}, {_NAME: value}, plan.classes, since.LINKED_RECORDS)
    try:
        text = b"".join(PieceWriter(codec, PIECE_BYTES).joined(list(capture.parts(_NAME) or ())))
        return text, b"".join(without_mark(texts_of(capture.details(plan.constants.by_id), b"")))
    except Undescribable as error:
        raise Refused(f"can't be copied, because {error}") from None


def plain_copy(shape: Shape, value: Any) -> Any:
    """Returns what the text of a value would give. Raises Refused."""
    return codec_of(shape).copy(value, MAX_STORED_DEPTH)


def loses_nothing(shape: Shape, value: Any, *, may_split: bool = False) -> bool:
    """Returns True if `plain_copy` serves for a value. If it `may_split`, one object may become several."""
    if not is_tree(shape, value):
        return False
    found = walk.Walk()
    is_mutable = found.visit(outline_of(shape), (), value)
    if found.attributes or (found.shared and not may_split):
        return False
    if not (found.odd or found.keyed):
        return True
    if is_mutable:
        return not found.keyed and all(type(odd) is defaultdict or has_enum(each.shape) for _, each, odd in found.odd)
    # An immutable value gets the types of its hint, unless it has a subclass of a record, or keys with attributes.
    keys = ((outline.item, key) for _, outline, members in found.keyed for key in members)
    return all(each.kind != Kind.UNION for _, each, _ in found.odd) and all(
        loses_nothing(inner.shape, key) for inner, key in keys
    )


def copy_without_details(plan: Plan, shape: Shape, value: Any) -> Any:
    """Returns what `plain_copy` does, or ABSENT if that loses something. Derived attributes are seldom lost."""
    if loses_nothing(shape, value):
        return plain_copy(shape, value)
    if not is_tree(shape, value):
        return ABSENT
    outline, found = outline_of(shape), walk.Walk()
    found.visit(outline, (), value)
    if found.shared or found.odd or found.keyed:
        return ABSENT
    copy = plain_copy(shape, value)
    if found.has_objects:
        return ABSENT if plan.derived.changed(plan.derived.of(found, found.first), outline, (), copy) else copy
    return copy if walk.Walk().has_scalars(outline, (), copy, found.attributes) else ABSENT


def detailed_copy(plan: Plan, shape: Shape, value: Any) -> Any:
    """Returns a copy with details, in which a `defaultdict` is a dict, and an enum's place has a member.

    Raises Refused for a wrong type, and if no snapshot could keep the value.
    """
    inspect = partial(Inspection, plan, plain_copy, shape, old=None)
    factories = [(each, each.default_factory) for each in inspect(value).defaultdicts]
    try:
        for each, _ in factories:  # the copy needs no factory, and a snapshot refuses some
            each.default_factory = None
        text, details = written(plan, shape, value)
    finally:
        for each, factory in factories:
            each.default_factory = factory
    form = _PartForm(shape)
    fields = {_NAME: form.decode(text)} if text else {}
    apply_details({_NAME: form}, fields, parsed(b"{%b}" % details).get(DETAILS, []), plan.classes)
    return inspect(fields[_NAME]).finish()


def copy_of_constant(plan: Plan, shape: Shape, value: Any) -> Any:
    """Returns a copy of a constant. It has a list for each row of `[[0] * 3] * 3`, as an initial value has."""
    return (
        plain_copy(shape, value) if loses_nothing(shape, value, may_split=True) else detailed_copy(plan, shape, value)
    )
