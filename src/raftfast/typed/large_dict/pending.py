"""Lets commands store the rows of a `LargeDict` as the agreement on a pending update would leave them.

The restore of an updated member gives each new field of a record its default. From `since.RESET_ROWS` on, a command
stores that default too, whatever it has assigned. So the agreement finds no text to convert. In any doubt, the dict has
no `PendingUpdate`: commands store what they assign, and the agreement converts all rows, as it does for a `dict`.
"""

from datetime import date
from types import NoneType
from typing import NamedTuple, cast
from uuid import UUID

from raftfast.typed.values import codec
from raftfast.typed.values.encoding import MAX_STORED_DEPTH, Form, Tree
from raftfast.typed.values.inner_shapes import shapes_inside
from raftfast.typed.values.records import FIELDS_SET, FieldRule, RecordShape
from raftfast.typed.values.shapes import (
    ChoiceShape,
    CollectionShape,
    DictShape,
    OptionalShape,
    Refused,
    SizeBudget,
    Unreadable,
)
from raftfast.typed.values.singles import is_single
from raftfast.typed.values.trees import Changed, common_tree, with_defaults_of

_KEY_KINDS = {NoneType, bool, int, str, bytes, tuple, UUID, date}
"""An agreement does not change a tuple key that contains only these types, enums and literals.

A command gives a new key the types that a restore would give it.
"""


class PendingUpdate(NamedTuple):
    """Serves one field, from the restore of an updated member to the agreement."""

    tree: Tree
    """The type and the defaults that the rows have."""
    values: codec.Codec
    """Writes a value as its row has it: with the default of each new field."""


def pending_update(own: Form, known: Tree) -> PendingUpdate | None:
    """Takes the form that the rows have, and the agreed type. Returns None if the agreement must convert all rows."""
    tree = with_defaults_of(known, own.tree)
    try:
        form = Form(own.hint, common_tree(known, tree, "", as_other=True)).short()
        if may_fail(form) or _resets_more(form) or not _keeps_keys(form, known, tree):
            return None
        for record in form.builder.records:
            _reset_new_fields(record)
    except Changed, Refused, Unreadable:  # a log of several updates may lead to a type that fits only the next one
        return None
    return PendingUpdate(tree, codec.Codec(cast(DictShape, form.shape).item))


def may_fail(form: Form) -> bool:
    """Returns whether the update turns `str` keys into `str | None` or back. Such a dict can't be converted."""
    dicts = (each for each in (form.shape, *shapes_inside(form.shape)) if isinstance(each, DictShape))
    keys = ((each.key, each.is_object) for each in dicts if isinstance(each.key, OptionalShape))
    return any(key.name == "str" and key.is_allowed_here == is_object for key, is_object in keys)


def _keeps_keys(form: Form, known: Tree, tree: Tree) -> bool:
    """Returns whether the agreement surely leaves the keys as they are. A set or a record could come back changed."""
    key = cast(DictShape, form.shape).key
    if is_single(key):
        return True
    parts = (each for each in shapes_inside(key) if not isinstance(each, ChoiceShape))
    is_plain = key.kinds == (tuple,) and all(each.kinds and _KEY_KINDS.issuperset(each.kinds) for each in parts)
    return is_plain and known[1] == tree[1]


def _resets_more(form: Form) -> bool:
    """Returns whether resetting a new field may change more than its own text.

    Two members of a set or two keys may become equal, and the functions of `store_as` may compute the field again.
    """
    shapes = (form.shape, *shapes_inside(form.shape))
    outer = [each.key for each in shapes if isinstance(each, DictShape)]
    outer += [each for each in shapes if isinstance(each, CollectionShape) and each.is_set]
    outer += form.builder.hooks
    records = (part for each in outer for part in (each, *shapes_inside(each)) if isinstance(part, RecordShape))
    return any(field.rule is FieldRule.OMIT for record in records for field in record.fields.values())


def _reset_new_fields(record: RecordShape) -> None:
    """Lets a shape write the default of each field that it would leave out. Raises Refused or Unreadable."""
    for field in record.fields.values():
        if field.rule is FieldRule.OMIT and not field.is_optional:
            default = sorted(record.adapter.names) if field.name == FIELDS_SET else field.missing()
            is_number = field.name == FIELDS_SET and record.is_short
            field.default = "0" if is_number else field.shape.write(default, MAX_STORED_DEPTH, SizeBudget())
            field.rule = FieldRule.RESET
