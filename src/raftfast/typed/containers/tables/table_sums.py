"""The sums of large tables for a digest. A page is read again only after a change."""

from collections.abc import Callable, Generator, Iterator
from typing import NamedTuple

from raftfast.typed.large_dict.sums import Sums, joined, sums_of

from . import table_set

MIN_SUMMED_ITEMS = 2048
"""A smaller table has no pages. Changing it changes digests."""

_PAGES_PER_GROUP = 32


class _Group(NamedTuple):
    """Consecutive pages, so that a digest need not visit each of them."""

    stamps: list[object]
    of_pages: list[Sums]
    total: Sums


type KnownSums = dict[int, _Group]
"""What earlier digests have found out about a table, by the number of each group's first page."""


class SummedTable:
    """A table other than a queue, as it is now. Later changes have no effect on it."""

    def __init__(self, rows: table_set.TableSet, name: str, known: KnownSums) -> None:
        """`sums` updates `known`."""
        self._pages = rows.pages(name)
        self._stamps = rows.stamps(name)
        self._known = known

    def sums(self, lines_of: Callable[[Iterator[table_set.Item]], Iterator[bytes]]) -> Generator[bytes, None, Sums]:
        """Does what `sums_of` does for the lines of all items."""
        totals = []
        for start in range(0, len(self._pages), _PAGES_PER_GROUP):
            stamps = self._stamps[start : start + _PAGES_PER_GROUP]
            group = self._known.get(start)
            if group is None or group.stamps != stamps:
                known = {} if group is None else dict(zip(group.stamps, group.of_pages, strict=True))
                of_pages = []
                for stamp, page in zip(stamps, self._pages[start : start + _PAGES_PER_GROUP], strict=True):
                    of_pages.append(known.get(stamp) or (yield from sums_of(lines_of(table_set.page_items([page])))))
                group = self._known[start] = _Group(stamps, of_pages, joined(of_pages))
            totals.append(group.total)
        return joined(totals)
