"""The public class `Index`."""

import operator
from typing import Any, Self

from raftfast.typed.large_dict.pages import RowPages
from raftfast.typed.values.shapes import packed

from .cursors import cursor_for, entry_in
from .layout import Order
from .ranges import Range
from .results import Items, Keys
from .upkeep import read


class Index[K = Any, V = Any]:  # without the defaults, mypy refuses an index that does not name its types
    """Sorts the rows of a `LargeDict` by some fields of their values, and then by their keys::

        class Shop(raftfast.State):
            orders: raftfast.LargeDict[str, Order]
            by_key = raftfast.Index[str, Order]("orders")
            by_customer = raftfast.Index[str, Order]("orders", "customer", "placed")

        rows, cursor = shop.by_customer.page("ann", gte=monday, reverse=True, after=cursor, limit=50)

    `"-score"` descends. `"value"` names a whole value that is no record. The types in brackets serve type checkers.
    Creating the state raises TypeError for a field that does not exist or has no order.

    **A query** takes by position the values that the first fields must have. The parts of the key count as further
    fields. `gt`, `gte`, `lt` and `lte` bound the next field, and `prefix` gives the beginning of a `str` there. None
    means no bound. A value that does not fit its field raises TypeError or ValueError.

    A query in a command sees the changes of that command. Other code, in any thread, sees one moment between commands.
    The index is derived from the rows and never stored, so any release may add or remove it.
    """

    __slots__ = ("_by", "_field", "_state")

    def __init__(self, field: str, /, *by: str) -> None:
        if not all(isinstance(each, str) for each in (field, *by)):
            raise TypeError(
                'an Index takes the names of a LargeDict and of fields, as in Index("orders", "due"). To sort by a '
                "computed value, copy it into a field"
            )
        self._field = field
        self._by = by
        self._state: object = None

    def __repr__(self) -> str:
        return f"Index({', '.join(map(repr, (self._field, *self._by)))})"

    def __get__(self, state: object, owner: object = None) -> Self:
        if state is None:
            return self
        bound = object.__new__(type(self))
        bound._field, bound._by, bound._state = self._field, self._by, state
        return bound

    def keys(
        self,
        *equal: Any,
        limit: int | None,
        gt: Any = None,
        gte: Any = None,
        lt: Any = None,
        lte: Any = None,
        prefix: str | None = None,
        reverse: bool = False,
        offset: int = 0,
    ) -> list[K]:
        """Returns up to `limit` keys in order, or all for None, after skipping `offset`. It decodes no value."""
        within = self._range(equal, gt, gte, lt, lte, prefix)
        return read(self._state, self._field, Keys, within, bool(reverse), *_window(offset, limit)).keys()

    def items(
        self,
        *equal: Any,
        limit: int | None,
        gt: Any = None,
        gte: Any = None,
        lt: Any = None,
        lte: Any = None,
        prefix: str | None = None,
        reverse: bool = False,
        offset: int = 0,
    ) -> list[tuple[K, V]]:
        """Returns what `keys` returns, each key with its value. That is live in a command, and a copy elsewhere."""
        within = self._range(equal, gt, gte, lt, lte, prefix)
        return read(self._state, self._field, Items, within, bool(reverse), *_window(offset, limit)).items()

    def page(
        self,
        *equal: Any,
        limit: int,
        after: str | None = None,
        gt: Any = None,
        gte: Any = None,
        lt: Any = None,
        lte: Any = None,
        prefix: str | None = None,
        reverse: bool = False,
    ) -> tuple[list[tuple[K, V]], str | None]:
        """Returns what `items` returns, and a cursor, or None on the last page. Pass it as `after` for the next page.

        None or an empty text gives the first page. A cursor fits into a URL, and works on each member and client, also
        if its row is gone. Whoever has it can read the key and the indexed fields of that row. Raises ValueError for a
        damaged cursor, and for one of another index, direction or fixed value.
        """
        reverse = bool(reverse)
        within = self._range(equal, gt, gte, lt, lte, prefix)
        query = packed(" ".join([self._field, *self._by])) + b"\0%d%b\0" % (reverse, within.fixed)
        if after is not None and after != "":
            within.go_past(entry_in(after, query, within.fixed), reverse)
        found = read(self._state, self._field, Items, within, reverse, 0, _at_least(1, "limit", limit))
        return found.items(), cursor_for(found.last, query) if found.last else None

    def count(
        self, *equal: Any, gt: Any = None, gte: Any = None, lt: Any = None, lte: Any = None, prefix: str | None = None
    ) -> int:
        """Returns the number of rows in a range. It visits none of them."""
        within = self._range(equal, gt, gte, lt, lte, prefix)
        return read(self._state, self._field, _count, within)

    def rank(self, key: K, /, *equal: Any) -> int:
        """Returns how many rows with these first fields come before a key. Raises KeyError if it is none of them."""
        order = self._order()
        fixed = Range(order, equal).fixed if equal else b""
        return read(self._state, self._field, _rank, key, order.number, fixed)

    def _order(self) -> Order:
        """Each query begins with this. It reads the field as other code does, so it waits for a current copy."""
        large = getattr(self._state, self._field, None)
        try:
            return large._pages.indexes.layout.orders[self._by]  # type: ignore[union-attr, no-any-return]
        except AttributeError, KeyError:
            raise TypeError(
                f"{self!r} must stand in the class of a State, and be used through a state, as in node.state.by_due"
            ) from None

    def _range(
        self, equal: tuple[object, ...], gt: object, gte: object, lt: object, lte: object, prefix: object
    ) -> Range:
        within = Range(self._order(), equal)
        for name, value in (("gt", gt), ("gte", gte), ("lt", lt), ("lte", lte)):
            if value is not None:
                within.bound(name, value)
        if prefix is not None:
            within.begin_with(prefix)
        return within


def _window(offset: int, limit: int | None) -> tuple[int, int | None]:
    return _at_least(0, "offset", offset), None if limit is None else _at_least(0, "limit", limit)


def _at_least(least: int, name: str, value: int) -> int:
    try:
        number = operator.index(value)
    except TypeError:
        raise TypeError(f"{name} must be int, not {type(value).__name__}") from None
    if number < least:
        raise ValueError(f"{name} must be at least {least}")
    return number


def _count(pages: RowPages[Any, Any], within: Range) -> int:
    return len(within.positions(pages.indexes.sorted[within.number]))


def _rank(pages: RowPages[Any, Any], key: object, number: int, fixed: bytes) -> int:
    entry = pages.indexes.entry_of(pages, key, number)
    if not (entry and entry.startswith(fixed)):
        raise KeyError(key)
    index = pages.indexes.sorted[number]
    return index.rank(entry) - (index.rank(fixed) if fixed else 0)  # type: ignore[no-any-return]
