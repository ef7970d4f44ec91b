"""Tells which parts of the agreed fields a class stores, so that only equally written states are compared."""

from __future__ import annotations

import json
from collections import Counter
from functools import lru_cache
from typing import Any

from raftfast.typed.large_dict.form import form_of_field
from raftfast.typed.values.records import FIELDS_SET, FieldRule

from .plan import Plan
from .program import Program, common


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


@lru_cache(maxsize=16)
def lacked_names(agreed: str, other: str) -> frozenset[str]:
    """Takes the texts of two programs. Returns the stored fields, at any depth, that only the agreed one has."""
    whole = Program.parsed(agreed)
    return frozenset(_names_in(whole) - _names_in(common(whole, Program.parsed(other))))


def _names_in(program: Program) -> Counter[str]:
    names = Counter[str]()
    json.loads(json.dumps(program.fields), object_hook=lambda record: names.update(record.keys()))
    return names


def without_fields_set(program: Program) -> Program:
    """Returns a program whose stored pydantic models have no `model_fields_set`."""

    def plain(record: dict[str, Any]) -> dict[str, Any]:
        return {name: field for name, field in record.items() if name != FIELDS_SET}

    return program._replace(fields=json.loads(json.dumps(program.fields), object_hook=plain))
