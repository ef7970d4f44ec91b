"""The entries of a parsed `nodes.conf`."""

from collections.abc import Iterator, Sequence
from typing import overload

_Entry = tuple[int, int, bytes]


class LogEntries(Sequence[_Entry]):
    """Consecutive entries as triples of index, term and line. It is equal to a tuple of the same triples.

    The triples are made when they are read. Stored triples would need more memory than the lines of short commands.
    """

    __slots__ = ("_indexes", "_lines", "_terms")

    def __init__(self, first_index: int, terms: Sequence[int], lines: Sequence[bytes]) -> None:
        self._indexes = range(first_index, first_index + len(lines))
        self._terms = terms
        self._lines = lines

    def __len__(self) -> int:
        return len(self._lines)

    @overload
    def __getitem__(self, at: int) -> _Entry: ...

    @overload
    def __getitem__(self, at: slice) -> tuple[_Entry, ...]: ...

    def __getitem__(self, at: int | slice) -> _Entry | tuple[_Entry, ...]:
        if isinstance(at, slice):
            return tuple(zip(self._indexes[at], self._terms[at], self._lines[at], strict=True))
        return self._indexes[at], self._terms[at], self._lines[at]

    def __iter__(self) -> Iterator[_Entry]:
        return zip(self._indexes, self._terms, self._lines, strict=True)

    def __reversed__(self) -> Iterator[_Entry]:
        return zip(reversed(self._indexes), reversed(self._terms), reversed(self._lines), strict=True)

    def __eq__(self, other: object) -> bool:
        return tuple(self) == tuple(other) if isinstance(other, tuple | LogEntries) else NotImplemented

    def __repr__(self) -> str:
        return repr(tuple(self))
