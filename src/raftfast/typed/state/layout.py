"""Tells whether two classes write equal states with equal bytes, so that their digests can be compared."""

from __future__ import annotations

from raftfast.typed.large_dict.form import form_of_field
from raftfast.typed.values.records import FieldRule

from .plan import Plan
from .program import Program

__all__ = ["layout_of"]


def layout_of(plan: Plan, agreed: Program) -> str:
    """Names the agreed fields that a class has, and the stored fields of their records.

    The allowed updates that change the bytes also change this text. A pydantic model stores one field more than a
    dataclass, for example.
    """
    names = sorted(plan.hints.keys() & agreed.fields.keys())
    records = {
        (record.adapter.is_dict, *(name for name, field in record.fields.items() if field.rule is not FieldRule.OMIT))
        for each in names
        for record in form_of_field(plan.hints[each], agreed.fields[each][0]).builder.records
    }
    return repr((names, sorted(records)))
