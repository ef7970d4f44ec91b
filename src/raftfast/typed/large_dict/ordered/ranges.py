"""Turns the arguments of a query into a range of entries."""

from collections.abc import Sequence

from . import entries, parts
from .columns import Column
from .layout import Order
from .parts import END, HIGH


class Range:
    """The entries from `low` up to, but without, `high`."""

    __slots__ = ("_order", "_rival", "fixed", "high", "low", "number")

    def __init__(self, order: Order, equal: Sequence[object]) -> None:
        """Begins with the rows whose first columns have these values. Raises TypeError or ValueError."""
        self._order = order
        self._rival: tuple[bytes, Column] | None = None
        """The beginning of the entries that can't be compared with the bounds."""
        self.number = order.number
        self.fixed = b""
        for at, value in enumerate(equal):
            column, descends = self._column(at)
            self.fixed += parts.closed(column.part_of(value), descends)
        self.low, self.high = self.fixed, self.fixed + HIGH

    def _column(self, at: int) -> tuple[Column, bool]:
        if at >= len(self._order.columns):
            names = ", ".join(column.name for column, _ in self._order.columns)
            raise TypeError(f"the query has too many values, because the index sorts only by {names}")
        return self._order.columns[at]

    def _narrow(self, low: bytes, high: bytes) -> None:
        self.low, self.high = max(self.low, low), min(self.high, high)

    def bound(self, name: str, value: object) -> None:
        """Takes `gt`, `gte`, `lt` or `lte` for the next column. Raises TypeError or ValueError."""
        column, descends = self._column(self.fixed.count(END))
        part = column.part_of(value)
        tag = part[:1]
        if tag in (parts.UNORDERED, parts.NONE):
            raise ValueError(f"{name} can't be {value!r:.80}, which is in no range")
        if tag in parts.RIVALS:
            if self._rival is not None and self._rival[0] == self.fixed + tag:
                raise TypeError(f"the bounds of {column.name} must both be naive, or both have a time zone")
            self._rival = self.fixed + parts.RIVALS[tag], column
        typed = self.fixed + tag  # None, NaN and values of another type are in no range
        is_low = (name[0] == "g") != descends
        edge = self.fixed + parts.closed(part, descends) + (b"" if (name[-1] == "e") == is_low else HIGH)
        self._narrow(edge if is_low else typed, typed + HIGH if is_low else edge)

    def begin_with(self, prefix: object) -> None:
        """Takes the beginning of the next column. Raises TypeError."""
        column, descends = self._column(self.fixed.count(END))
        if not isinstance(prefix, str):
            raise TypeError(f"prefix must be str, not {type(prefix).__name__}")
        if not column.has_texts:
            raise TypeError(f"prefix needs a str, but {column.name} is {column.type_name}")
        start = self.fixed + parts.closed(parts.open_part(prefix), descends)[: -1 - descends]
        self._narrow(start, start + HIGH)

    def go_past(self, entry: bytes, reverse: bool) -> None:
        """Leaves out an entry, and those in front of it in this direction."""
        self._narrow(self.low if reverse else entry + END, entry if reverse else self.high)

    def positions(self, index: entries.SortedEntries) -> range:
        """Returns the positions of the entries. Raises TypeError if a row can't be compared with the bounds."""
        if self._rival is not None and index.rank(self._rival[0]) != index.rank(self._rival[0] + HIGH):
            raise TypeError(
                f"can't compare offset-naive and offset-aware times in {self._rival[1].name}: give a time zone to the "
                "bounds and to all rows, or to none"
            )
        return range(index.rank(self.low), index.rank(self.high))
