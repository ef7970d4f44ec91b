"""`RaftLog`, the log in memory. The pure twin of `log_c`.

The log knows only the name of an entry's type. It uses no clock, no file and no network. Both twins have the same
surface, docstrings and errors, which tests/hot/test_twins_log.py checks.
"""

from array import array
from bisect import bisect_right
from collections.abc import Sequence
from itertools import pairwise
from typing import NoReturn, final

from raftfast.errors import Compacted, InvariantViolation, Unavailable
from raftfast.messages import RAW_TYPES as _RAW_TYPES

__all__ = ["RaftLog"]

_MAX = (1 << 64) - 1
_DEAD_SLOTS = 64
"""Number of dropped slots at the front that may stay, whatever the length of the log."""


@final
class RaftLog:
    """The log entries after the boundary, in memory. Each entry has a term and a line.

    The boundary is the last entry that was dropped from the front. A line is `<term> <TYPE>` or `<term> <TYPE> <data>`,
    as exact `bytes`, and its content is trusted. Indexes, terms and sizes are exact `int`, from 0 to 2**64 - 1. A
    method that raises an error has changed nothing.

    Raises: TypeError for a wrong type (including bool), OverflowError for a number that is out of range, ValueError for
    a term below the previous one, `Compacted` for an index at or below the boundary, `Unavailable` for an index after
    the end.

    Invariants, which `check()` verifies:

    1. The log holds every index from `boundary_index + 1` to `last_index`. `last_index` is at most 2**64 - 1.
    2. Terms never decrease, beginning with `boundary_term`. `last_term` is the term of the last entry, or
       `boundary_term` if the log is empty.
    3. `nbytes` is the sum of the lengths of the lines.
    4. The number of unused slots is at most the number of entries plus a constant.

    Source: PROTOCOL 5.1, 5.3 and 7.
    """

    __slots__ = ("_boundary_index", "_boundary_term", "_dead", "_lines", "_nbytes", "_terms")

    # Entry i is at position `_dead + i - boundary_index - 1` of both sequences. The `_dead` slots at the front belong
    # to dropped entries, whose lines are released already. The slots stay for a while, because removing them at each
    # trim would move all entries that remain.
    _lines: list[bytes]
    _terms: array[int]
    _dead: int
    _boundary_index: int
    _boundary_term: int
    _nbytes: int

    def __init__(self, boundary_index: int = 0, boundary_term: int = 0) -> None:
        self.reset(boundary_index, boundary_term)

    def __len__(self) -> int:
        return len(self._lines) - self._dead

    def __repr__(self) -> str:
        return (
            f"<RaftLog of {len(self)} entries: boundary {self._boundary_index} (term {self._boundary_term}), "
            f"last {self.last_index} (term {self.last_term}), {self._nbytes} bytes>"
        )

    def __sizeof__(self) -> int:
        """Returns the memory of the log itself in bytes. The lines are separate objects and are not included."""
        return object.__sizeof__(self) + self._lines.__sizeof__() + self._terms.__sizeof__()

    def __reduce__(self) -> NoReturn:
        raise TypeError("a RaftLog can't be pickled or copied")

    @property
    def boundary_index(self) -> int:
        """The index of the last entry that was dropped from the front; 0 if none was."""
        return self._boundary_index

    @property
    def boundary_term(self) -> int:
        """The term of the last entry that was dropped from the front; 0 if none was."""
        return self._boundary_term

    @property
    def first_index(self) -> int:
        """The index of the first entry, `boundary_index + 1`. If the log is empty, the next entry will get it."""
        return self._boundary_index + 1

    @property
    def last_index(self) -> int:
        """The index of the last entry, or `boundary_index` if the log is empty."""
        return self._boundary_index + len(self._lines) - self._dead

    @property
    def last_term(self) -> int:
        """The term of the last entry, or `boundary_term` if the log is empty."""
        return self._terms[-1] if self._terms else self._boundary_term

    @property
    def nbytes(self) -> int:
        """The sum of the lengths of all lines, in bytes."""
        return self._nbytes

    def append(self, term: int, line: bytes) -> int:
        """Appends an entry and returns its index.

        Raises: ValueError if `term` is below `last_term`, OverflowError if the index would exceed 2**64 - 1.
        Cost: O(1).
        """
        _number(term, "term")
        if type(line) is not bytes:
            raise _not_bytes(line, "line")
        if term < self.last_term:
            raise _term_error(term, self.last_term)
        self._check_capacity(1)
        self._lines.append(line)
        self._terms.append(term)
        self._nbytes += len(line)
        return self.last_index

    def extend(self, terms: Sequence[int], lines: Sequence[bytes]) -> int:
        """Appends the entries `(terms[i], lines[i])` and returns the last index. Appends all of them or none.

        Raises: as `append`; ValueError if there are not as many terms as lines.
        Cost: O(new entries).
        """
        terms, lines = _pair(terms, lines)
        _check_entries(terms, lines, self.last_term)
        self._check_capacity(len(terms))
        self._store(terms, lines)
        return self.last_index

    def line(self, index: int) -> bytes:
        """Returns the line of the entry at `index`. Cost: O(1)."""
        _number(index, "index")
        if not self._boundary_index < index <= self.last_index:
            raise self._outside(index)
        return self._lines[self._dead + index - self._boundary_index - 1]

    def term_at(self, index: int) -> int:
        """Returns the term of the entry at `index`, or `boundary_term` for the boundary. Cost: O(1)."""
        _number(index, "index")
        if index == self._boundary_index:
            return self._boundary_term
        if not self._boundary_index < index <= self.last_index:
            raise self._outside(index)
        return self._terms[self._dead + index - self._boundary_index - 1]

    def lines(self, lo: int, hi: int, max_bytes: int | None = None) -> list[bytes]:
        """Returns the lines from index `lo` up to, but not including, `hi`.

        `max_bytes` limits the sum of their lengths. The result then has as many lines as fit, but at least one if
        `lo < hi`.

        Raises: ValueError if `lo > hi`, `Compacted` if `lo` is at or below the boundary, `Unavailable` if `hi` is above
        `last_index + 1`. These rules also apply to an empty range.
        Cost: O(returned lines).
        """
        start, stop = self._span(lo, hi, max_bytes)
        return self._lines[start:stop]

    def entries(self, lo: int, hi: int, max_bytes: int | None = None) -> tuple[tuple[int, ...], tuple[bytes, ...]]:
        """Returns `(terms, lines)` of a range. Limits, errors and cost are those of `lines`."""
        start, stop = self._span(lo, hi, max_bytes)
        return tuple(self._terms[start:stop]), tuple(self._lines[start:stop])

    def cluster_lines(self, lo: int, hi: int) -> list[tuple[int, bytes]]:
        """Returns `(index, line)` of each entry in a range that concerns the cluster: every type except APP and BATCH.

        Limits and errors are those of `lines`.
        Cost: O(entries in the range), since each entry's type is checked.
        """
        start, stop = self._span(lo, hi, None)
        return [(lo + i, line) for i, line in enumerate(self._lines[start:stop]) if _is_of_cluster(line)]

    def truncate_from(self, index: int) -> int:
        """Drops the entry at `index` and all after it. Returns how many it dropped: 0 if `index` is after the end.

        Raises: `Compacted` if `index` is at or below the boundary.
        Cost: O(dropped entries).
        """
        _number(index, "index")
        if index <= self._boundary_index:
            raise self._outside(index)
        dropped = self.last_index - index + 1
        if dropped <= 0:
            return 0
        position = len(self._lines) - dropped
        self._nbytes -= sum(map(len, self._lines[position:]))
        del self._lines[position:]
        del self._terms[position:]
        self._drop_dead_slots()
        return dropped

    def trim_to(self, index: int) -> int:
        """Drops all entries up to and including `index`, which becomes the boundary. Returns how many it dropped.

        If `index` is already at or below the boundary, nothing changes and the result is 0.

        Raises: `Unavailable` if `index` is after the end.
        Cost: O(dropped entries), amortised.
        """
        _number(index, "index")
        if index > self.last_index:
            raise self._outside(index)
        dropped = index - self._boundary_index
        if dropped <= 0:
            return 0
        start = self._dead
        stop = self._dead + dropped
        self._nbytes -= sum(map(len, self._lines[start:stop]))
        self._lines[start:stop] = [b""] * dropped
        self._boundary_index = index
        self._boundary_term = self._terms[stop - 1]
        self._dead = stop
        self._drop_dead_slots()
        return dropped

    def reset(self, boundary_index: int, boundary_term: int) -> None:
        """Drops all entries and sets the boundary. Cost: O(dropped entries)."""
        _number(boundary_index, "boundary_index")
        _number(boundary_term, "boundary_term")
        self._boundary_index = boundary_index
        self._boundary_term = boundary_term
        self._lines = []
        self._terms = array("Q")
        self._dead = 0
        self._nbytes = 0

    def matches(self, index: int, term: int) -> bool:
        """Returns whether the log has an entry with this index and term. The boundary counts as an entry.

        Source: the consistency check of AppendEntries, PROTOCOL 5.1.
        """
        _number(index, "index")
        _number(term, "term")
        if index == self._boundary_index:
            return term == self._boundary_term
        if not self._boundary_index < index <= self.last_index:
            return False
        return self._terms[self._dead + index - self._boundary_index - 1] == term

    def merge(
        self, prev_index: int, terms: Sequence[int], lines: Sequence[bytes], commit_index: int
    ) -> tuple[int, int]:
        """Adds the entries of an AppendEntries message whose `prev_index` matched or is below the boundary.

        The first entry has the index `prev_index + 1`. Entries at or below the boundary, and entries that the log
        already has, are skipped. At the first entry whose term differs, the log drops its own entries from there on;
        the rest of the message is then appended. So a message that repeats a part of the log changes nothing.

        Returns `(first, dropped)`: the index of the first appended entry, or `last_index + 1` if none was appended, and
        the number of dropped entries.

        Raises: `InvariantViolation` if an entry at the boundary, or at or below `commit_index`, has a different term
        than in the log, or if an entry with the same index and term has different bytes; `Unavailable` if `prev_index`
        is after the end; otherwise as `extend`.
        Cost: O(entries in the message + dropped entries).
        Source: AppendEntries, steps 3 and 4 of the receiver; PROTOCOL 5.1.
        """
        _number(prev_index, "prev_index")
        terms, lines = _pair(terms, lines)
        _number(commit_index, "commit_index")
        if prev_index > self.last_index:
            raise self._outside(prev_index)
        _check_entries(terms, lines, 0 if prev_index < self._boundary_index else self.term_at(prev_index))
        if len(terms) > _MAX - prev_index:
            raise _overflow_error()
        held = self._agreement(prev_index, terms, lines, commit_index)
        if held == len(terms):
            return self.last_index + 1, 0
        first = prev_index + 1 + held
        dropped = self.truncate_from(first)
        self._store(terms[held:], lines[held:])
        return first, dropped

    def hint(self, prev_index: int, prev_term: int) -> int:
        """Returns the highest index at which two logs can still agree after a mismatch at `prev_index`.

        The result is at most `prev_index - 1` and at most `last_index`, but at least `boundary_index`. Entries with a
        term above `prev_term` are skipped.

        Cost: O(log entries).
        Source: PROTOCOL 5.3.
        """
        _number(prev_index, "prev_index")
        _number(prev_term, "prev_term")
        highest = min(prev_index - 1, self.last_index)
        if highest <= self._boundary_index:
            return self._boundary_index
        stop = self._dead + highest - self._boundary_index
        return self._boundary_index + bisect_right(self._terms, prev_term, self._dead, stop) - self._dead

    def check(self) -> None:
        """Verifies the numbered invariants of the class. Raises InvariantViolation with the number of a broken one.

        Cost: O(entries). For tests.
        """
        held = self._lines[self._dead :]
        terms = [self._boundary_term, *self._terms[self._dead :]]
        if len(self._terms) != len(self._lines) or not 0 <= self._dead <= len(self._lines) or self.last_index > _MAX:
            raise InvariantViolation("RaftLog 1: entries and indexes disagree")
        if self._dead and not held:
            raise InvariantViolation("RaftLog 4: an empty log has unused slots")
        if any(after < before for before, after in pairwise(terms)) or terms[-1] != self.last_term:
            raise InvariantViolation("RaftLog 2: a term is below the previous one")
        if any(type(line) is not bytes for line in held) or self._nbytes != sum(map(len, held)):
            raise InvariantViolation("RaftLog 3: nbytes is not the sum of the lines")
        if self._dead > len(held) + _DEAD_SLOTS or any(self._lines[: self._dead]):
            raise InvariantViolation("RaftLog 4: there are too many unused slots, or unused lines")

    def _outside(self, index: int) -> IndexError:
        if index <= self._boundary_index:
            return Compacted(f"index {index} is at or below the boundary, {self._boundary_index}")
        return Unavailable(f"index {index} is past the end, {self.last_index}")

    def _span(self, lo: int, hi: int, max_bytes: int | None) -> tuple[int, int]:
        """Returns the first position of the range and the position after its last. The range is cut to `max_bytes`."""
        _number(lo, "lo")
        _number(hi, "hi")
        if max_bytes is not None:
            _number(max_bytes, "max_bytes")
        if lo > hi:
            raise ValueError(f"the range from {lo} to {hi} is in reverse order")
        if lo <= self._boundary_index:
            raise self._outside(lo)
        if hi - 1 > self.last_index:
            raise self._outside(hi - 1)
        before_first = self._dead - self._boundary_index - 1
        start = before_first + lo
        stop = before_first + hi
        if max_bytes is not None:
            used = 0
            for position in range(start, stop):
                used += len(self._lines[position])
                if used > max_bytes and position > start:
                    return start, position
        return start, stop

    def _check_capacity(self, count: int) -> None:
        if count > _MAX - self.last_index:
            raise _overflow_error()

    def _store(self, terms: Sequence[int], lines: Sequence[bytes]) -> None:
        self._lines.extend(lines)
        self._terms.extend(terms)
        self._nbytes += sum(map(len, lines))

    def _agreement(self, prev_index: int, terms: Sequence[int], lines: Sequence[bytes], commit_index: int) -> int:
        """Returns how many entries, counted from the first, are already in the log or are not above the boundary."""
        start = 0
        if prev_index < self._boundary_index:
            start = self._boundary_index - prev_index
            if start > len(terms):
                return len(terms)
            if terms[start - 1] != self._boundary_term:
                raise InvariantViolation(
                    f"entry {self._boundary_index} is the boundary with term {self._boundary_term}, "
                    f"but the leader sent it with term {terms[start - 1]}"
                )
        stop = min(len(terms), self.last_index - prev_index)
        before = self._dead + prev_index - self._boundary_index
        for i in range(start, stop):
            index, term, ours = prev_index + 1 + i, terms[i], self._terms[before + i]
            if term != ours:
                if index <= commit_index:
                    raise InvariantViolation(
                        f"entry {index} is committed with term {ours}, but the leader sent it with term {term}"
                    )
                return i
            if self._lines[before + i] != lines[i]:
                raise InvariantViolation(f"entry {index} of term {term} has different bytes than the leader sent")
        return stop

    def _drop_dead_slots(self) -> None:
        """Removes the dropped slots at the front once they outnumber the entries. On average, trimming stays O(1)."""
        if self._dead == len(self._lines) or self._dead > len(self) + _DEAD_SLOTS:
            del self._lines[: self._dead]
            del self._terms[: self._dead]
            self._dead = 0


def _number(value: object, name: str) -> None:
    if type(value) is not int:
        raise TypeError(f"{name} must be an int, not {type(value).__name__}")
    if not 0 <= value <= _MAX:
        # The value is not shown, because Python refuses to print an int with thousands of digits.
        raise OverflowError(f"{name} must be from 0 to 2**64 - 1")


def _pair(terms: Sequence[int], lines: Sequence[bytes]) -> tuple[Sequence[int], Sequence[bytes]]:
    """Returns both as lists or tuples of equal length. Reads other sequences once: their content may change."""
    terms = terms if type(terms) in (list, tuple) else tuple(terms)
    lines = lines if type(lines) in (list, tuple) else tuple(lines)
    if len(terms) != len(lines):
        raise ValueError(f"there are {len(terms)} terms, but {len(lines)} lines")
    return terms, lines


def _check_entries(terms: Sequence[int], lines: Sequence[bytes], min_term: int) -> None:
    for i, term in enumerate(terms):
        if type(term) is not int or not 0 <= term <= _MAX:
            _number(term, f"terms[{i}]")
        if term < min_term:
            raise _term_error(term, min_term)
        min_term = term
    for i, line in enumerate(lines):
        if type(line) is not bytes:
            raise _not_bytes(line, f"lines[{i}]")


def _is_of_cluster(line: bytes) -> bool:
    """Returns whether the line has a second word, after its first blank, that is neither APP nor BATCH."""
    blank = line.find(b" ")
    word = line[blank + 1 : blank + 7].partition(b" ")[0]  # sliced first, because a line may hold megabytes
    return blank >= 0 and word not in _RAW_TYPES


def _not_bytes(value: object, name: str) -> TypeError:
    return TypeError(f"{name} must be bytes, not {type(value).__name__}")


def _term_error(term: int, min_term: int) -> ValueError:
    return ValueError(f"term {term} is below the previous term, {min_term}")


def _overflow_error() -> OverflowError:
    return OverflowError("the last index would exceed 2**64 - 1")
