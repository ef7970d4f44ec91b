"""Gives the layout of an index the reader of either twin."""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

from raftfast import LargeDict
from raftfast.typed.large_dict.form import LargeForm
from raftfast.typed.large_dict.ordered import layout
from twins import load_twin


def layout_for(impl: str, key: Any, value: Any, *indexes: tuple[str, ...]) -> layout.Layout:
    form = LargeForm(LargeDict[key, value])
    with patch.object(layout, "entries", load_twin(impl, "entries")):
        return layout.Layout(form.shape, form.row_format, indexes)


def row_of(found: layout.Layout, key: Any, value: Any) -> bytes:
    keys, separator, values, depth, *_ = found.row_format
    return keys.encode(key, depth) + separator + values.encode(value, depth)
