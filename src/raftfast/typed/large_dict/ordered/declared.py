"""Takes the indexes that the class of a state declares to the forms of their fields."""

from collections.abc import Callable
from typing import Annotated, Any

from raftfast.typed.large_dict.row_types import RowFormat
from raftfast.typed.values.shapes import DictShape

from .layout import Layout
from .queries import Index


def with_indexes(
    owner: str, attributes: dict[str, Any], hints: dict[str, Any], is_large: Callable[[object], bool]
) -> dict[str, Any]:
    """Returns the hints of the fields, in which each `LargeDict` is annotated with its indexes. Raises TypeError.

    All forms of a field are made from its hint. So each dict that a restore or an update makes gets its indexes.
    """
    indexes = {name: each for name, each in attributes.items() if isinstance(each, Index)}
    fields = {name: hint for name, hint in hints.items() if name not in indexes}
    for name, index in indexes.items():
        if not is_large(fields.get(index._field)):
            cure = "change its hint to raftfast.LargeDict" if index._field in fields else "the state has no such field"
            raise TypeError(f"{owner}.{name}: an Index needs a LargeDict, which {index._field!r} is not: {cure}")
        fields[index._field] = Annotated[fields[index._field], index]
    return fields


def layout_of(hint: object, shape: DictShape, row_format: RowFormat) -> Layout | None:
    """Returns the layout for the indexes in a hint of `with_indexes`, or None if it has none. Raises TypeError."""
    indexes = [each._by for each in getattr(hint, "__metadata__", ()) if isinstance(each, Index)]
    return Layout(shape, row_format, indexes) if indexes else None
