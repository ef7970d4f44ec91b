"""Defines the entries of the indexes of one field.

An entry has the parts of the indexed fields, and then an *ending*: the parts of the key, and the text of the key. A key
of the type `str` or `UUID` needs no text, because its part *spells* it.
"""

import sys
from collections.abc import Iterable
from inspect import getattr_static, ismemberdescriptor
from types import WrapperDescriptorType
from typing import Any, NamedTuple
from uuid import UUID

from raftfast.errors import is_local
from raftfast.typed.large_dict.references import is_held_elsewhere
from raftfast.typed.large_dict.row_types import Kept, RowFormat
from raftfast.typed.values import codec
from raftfast.typed.values.builtin_types import SHAPES
from raftfast.typed.values.records import EXTRA, FIELDS_SET, RecordShape
from raftfast.typed.values.shapes import CollectionShape, DictShape, Shape, TupleShape

from . import entries, parts
from .columns import Column
from .paths import Path, Step, alternatives_of, either, path_to

type By = tuple[str, ...]
"""The fields of one index, as the class declares them."""

WHOLE = "value"
"""Names a value that is no record."""

_PAGE = "docs/reference/indexes.md"


class Order(NamedTuple):
    """One index of a layout."""

    number: int
    columns: list[tuple[Column, bool]]
    """The fields and then the parts of the key, each with whether it descends."""


class Layout:
    """Makes the entries of a row, one for each index."""

    def __init__(self, shape: DictShape, row_format: RowFormat, indexes: Iterable[By]) -> None:
        """Raises TypeError if a field does not exist, or if a field or the key has no order."""
        indexes = list(dict.fromkeys(indexes))
        self.row_format = row_format
        self.names = tuple({sys.intern(name.removeprefix("-")): None for by in indexes for name in by})
        """The indexed fields. They are the first columns, and the parts of the key follow."""
        self.records = [each for each in alternatives_of(shape.item).values() if isinstance(each, RecordShape)]
        self._fields_by_class: dict[type, set[str]] = {}
        self._has_whole = False
        value = either(shape.item, {name: self._path_into(each) for name, each in alternatives_of(shape.item).items()})
        key = _path_into_key(shape.key, len(self.names))
        columns = [self._column(at, shape.item, value) for at in range(len(self.names))]
        self._key_columns = range(len(columns), 1 + max(each.column for each in key.ends()))
        for number, at in enumerate(self._key_columns):
            columns.append(Column("the key" if len(self._key_columns) == 1 else f"key[{number}]", _ends_of(key, at)))
        self._plans = [[(self.names.index(name.removeprefix("-")), name[0] == "-") for name in by] for by in indexes]
        plans = [[*plan, *((at, False) for at in self._key_columns)] for plan in self._plans]
        self.orders = {
            by: Order(number, [(columns[at], descends) for at, descends in plans[number]])
            for number, by in enumerate(indexes)
        }
        self._plain_classes = {kind for kind, names in self._fields_by_class.items() if _stores_plainly(kind, names)}
        self._spelled = next((kind for kind in (str, UUID) if shape.key is SHAPES[kind]), None)
        self._decode_keys = codec.Codec(CollectionShape(list, shape.key)).decode
        self.reader = entries.Reader(key, value, plans, self._spelled is None)

    def _path_into(self, shape: Shape) -> Path:
        """Takes one type of the values, and notes which indexed fields it has."""
        fields: dict[str, Shape] = {}
        if isinstance(shape, RecordShape):
            fields = {name: each.shape for name, each in shape.fields.items()}
        elif isinstance(shape, DictShape) and shape.is_object and self.records:  # an object may also be a `TypedDict`
            fields = dict.fromkeys(self.names, shape.item)
        elif WHOLE in self.names:
            self._has_whole = True
            return path_to(shape, self.names.index(WHOLE))
        inner = {name: path_to(fields[name], at) for at, name in enumerate(self.names) if name in fields}
        for kind in shape.kinds:
            self._fields_by_class.setdefault(kind, set()).update(inner)
        return Path(Step.RECORD, shape, inner)

    def _column(self, at: int, item: Shape, value: Path) -> Column:
        name = self.names[at]
        known = {each: None for record in self.records for each in record.fields if each not in (EXTRA, FIELDS_SET)}
        if name not in known and not (name == WHOLE and self._has_whole):
            raise TypeError(
                f"an Index names {name!r}, but {item.name} has only {', '.join(known) or repr(WHOLE)}. To sort by a "
                f"nested or computed value, copy it into a field; see {_PAGE}"
            )
        column = Column(name, _ends_of(value, at))
        if not column.has_order:
            raise TypeError(
                f"an Index can't sort {name}, which is {column.type_name}: sort by a field with a single value, or "
                f"keep tags as the keys of another LargeDict; see {_PAGE}"
            )
        return column

    # ------------------------------------------------------------------ rows that are objects

    def can_change(self, value: object) -> bool:
        """Returns False if a value keeps its entries, whatever a command does with it."""
        return bool(self.names) and not isinstance(value, tuple) and parts.ordered_class(value) is None

    def can_change_unseen(self, row: Kept[Any]) -> bool:
        """Returns False if only code that takes the value from this row can change its entries.

        The caller must not refer to the value. Members may differ in the result, so it may decide only about time.
        """
        kind = type(row.value)
        if kind not in self._fields_by_class:  # a wrong class may compute a field in any way
            return bool(self.names)
        if not self.can_change(row.value):
            return False
        if kind not in self._plain_classes:
            return True
        try:
            for name in () if kind is dict else self._fields_by_class[kind]:
                object.__getattribute__(row.value, name)
        except AttributeError:  # `__getattr__` may compute it
            return True
        return is_held_elsewhere(row)

    def cells_of(self, value: object) -> list[object]:
        """Returns what a value has under the indexed names. `entries.differing` compares these."""
        return [_cell_of(value, name) for name in self.names]

    def entries_of(self, value: object, cells: list[object], ending: bytes) -> tuple[bytes, ...]:
        """Returns the entries of any value. Those of a valid one are those of its text."""
        fields = self._fields_by_class.get(type(value))
        if fields is not None:
            cells = [cell if name in fields else None for name, cell in zip(self.names, cells, strict=True)]
        elif self._has_whole:
            cells = [value if name == WHOLE else None for name in self.names]
        found = [parts.open_part(cell) for cell in cells]
        return tuple([b"".join([parts.closed(found[at], down) for at, down in plan]) + ending for plan in self._plans])

    def ending_of(self, text: bytes) -> bytes:
        """Takes the text of a key."""
        entry = self.reader.entries(text + b",null")[0]
        return entry.split(parts.END, len(self._plans[0]))[-1]

    def parts_of_key(self, key: object) -> bytes:
        """Takes any key. A part that it lacks is None."""
        cells = (*key, None) if isinstance(key, tuple) else (key, None)
        found = [cells[min(at, len(cells) - 1)] for at in range(len(self._key_columns))]
        return b"".join([parts.open_part(each) + parts.END for each in found])

    # ------------------------------------------------------------------ keys

    def keys_in(self, piece: bytes, odd_keys: dict[bytes, Any]) -> list[Any]:
        """Returns the keys of a piece. `odd_keys` has those of a wrong type, by what stands in place of their text."""
        if odd_keys:
            pairs = ((entry, entry.rpartition(parts.END)[2]) for entry in piece.split(b"\0")[:-1])
            return [odd_keys[end] if end in odd_keys else self.keys_in(entry + b"\0", {})[0] for entry, end in pairs]
        if self._spelled is str:
            return entries.spelled_keys(piece)
        if self._spelled is UUID:
            text = '["' + '","'.join(entries.spelled_keys(piece)) + '"]'
            return self._decode_keys(text, 1)  # type: ignore[no-any-return]
        return self._decode_keys(entries.key_texts(piece), self.row_format.depth + 1)  # type: ignore[no-any-return]


def _stores_plainly(kind: type, names: Iterable[str]) -> bool:
    """Returns whether reading these fields of an instance runs no code of the class, such as a property."""
    if kind is dict:
        return True
    attributes = (getattr_static(kind, name, None) for name in names)
    return isinstance(kind.__getattribute__, WrapperDescriptorType) and all(
        ismemberdescriptor(each) or not hasattr(type(each), "__get__") for each in attributes
    )


def _cell_of(value: object, name: str) -> object:
    try:
        return dict.get(value, name) if isinstance(value, dict) else getattr(value, name, None)
    except Exception as error:  # a property must not make a command fail here
        if is_local(error):
            raise
        return None


def _ends_of(path: Path, column: int) -> list[Path]:
    return [each for each in path.ends() if each.column == column]


def _path_into_key(shape: Shape, first: int) -> Path:
    """The items of a tuple get the columns from `first` on. Raises TypeError unless some type of key has an order.

    A `NamedTuple` has one only outside a union. Sorting it inside one would change the answers of stored commands.
    """
    paths = {}
    has_order = False
    for name, each in alternatives_of(shape).items():
        items = each.items if isinstance(each, TupleShape) and each.items else [each]
        inner: dict[Any, Path] = {at: path_to(item, first + at) for at, item in enumerate(items)}
        paths[name] = inner[0] if items[0] is each else Path(Step.TUPLE, each, inner)
        if name is None and isinstance(each, RecordShape) and issubclass(each.kind, tuple) and each.fields:
            inner = {field: path_to(it.shape, first + at) for at, (field, it) in enumerate(each.fields.items())}
            paths[name] = Path(Step.RECORD, each, inner)
        has_order |= all(Column("", list(path.ends())).has_order for path in inner.values())
    if not has_order:
        raise TypeError(
            f"an Index can't sort the key, which is {shape.name}: use a new LargeDict whose key is a single value, "
            f"such as a str, or a tuple of those; see {_PAGE}"
        )
    return either(shape, paths)
