# cython: language_level=3, binding=True, boundscheck=False, wraparound=False, cdivision=True, auto_pickle=False
# cython: embedsignature=True, embedsignature.format=clinic, annotation_typing=False
"""`RaftLog`, the log in memory. The compiled twin of `log_py`.

The log knows only the name of an entry's type. It uses no clock, no file and no network. Both twins have the same
surface, docstrings and errors, which tests/hot/test_twins_log.py checks.
"""

# log_blocks.pxi describes the memory layout of the entries, and who owns which part.
#
# Garbage collection. The class holds no Python objects except exact `bytes`, behind pointers that Cython does not see.
# It can't be part of a reference cycle, so it does not take part in the cyclic garbage collector.
#
# Foreign code. Creating a list or a tuple runs none, because the collector starts only between Python instructions.
#
# Overflow. A number from the caller is compared with the difference of two numbers that are known to be in order.
# Nothing is added to it before it is known to be the index of an entry in the log. No number from the caller is used as
# the size of an allocation.

cimport cython
from cpython.bytes cimport PyBytes_CheckExact
from cpython.long cimport PyLong_CheckExact
from libc.stdint cimport UINT64_MAX
from libc.string cimport memchr, memcmp

from raftfast.errors import Compacted, InvariantViolation, Unavailable
from .log_py import _not_bytes, _overflow_error, _term_error

include "include/log_blocks.pxi"

__all__ = ["RaftLog"]

cdef extern from "Python.h":
    # Declared without Cython's error checks and reference counts: the callers check for errors and count references.
    unsigned long long PyLong_AsUnsignedLongLong(object value) noexcept
    PyObject *PyErr_Occurred() noexcept
    void PyErr_Clear() noexcept
    PyObject **PySequence_Fast_ITEMS(object value) noexcept
    Py_ssize_t PySequence_Fast_GET_SIZE(object value) noexcept
    char *bytes_data "PyBytes_AS_STRING"(PyObject *value) noexcept
    bint is_bytes "PyBytes_CheckExact"(PyObject *value) noexcept
    list PyList_New(Py_ssize_t size)
    tuple PyTuple_New(Py_ssize_t size)
    # Takes over the caller's reference to `value`.
    void PyTuple_SET_ITEM(tuple target, Py_ssize_t at, PyObject *value) noexcept


@cython.final
cdef class RaftLog:
    """RaftLog(boundary_index=0, boundary_term=0)\n--\n\n\
The log entries after the boundary, in memory. Each entry has a term and a line.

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

    cdef uint64_t _boundary_index
    cdef uint64_t _boundary_term
    cdef Entries _entries

    # The allocator guarantees that all fields are 0 or NULL before `__init__`.

    def __init__(self, boundary_index: int = 0, boundary_term: int = 0) -> None:
        self.reset(boundary_index, boundary_term)

    def __dealloc__(self):
        free_all(&self._entries)

    def __len__(self) -> int:
        return <Py_ssize_t>self._entries.count

    def __repr__(self) -> str:
        return (
            f"<RaftLog of {self._entries.count} entries: boundary {self._boundary_index} (term {self._boundary_term}), "
            f"last {self._last_index()} (term {self._last_term()}), {self._entries.nbytes} bytes>"
        )

    def __sizeof__(self) -> int:
        """Returns the memory of the log itself in bytes. The lines are separate objects and are not included."""
        return object.__sizeof__(self) + size_of(&self._entries)

    def __reduce__(self):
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
        return _next(self._boundary_index)

    @property
    def last_index(self) -> int:
        """The index of the last entry, or `boundary_index` if the log is empty."""
        return self._last_index()

    @property
    def last_term(self) -> int:
        """The term of the last entry, or `boundary_term` if the log is empty."""
        return self._last_term()

    @property
    def nbytes(self) -> int:
        """The sum of the lengths of all lines, in bytes."""
        return self._entries.nbytes

    def append(self, term: int, line: bytes) -> int:
        """Appends an entry and returns its index.

        Raises: ValueError if `term` is below `last_term`, OverflowError if the index would exceed 2**64 - 1.
        Cost: O(1).
        """
        cdef uint64_t value
        cdef PyObject *item = <PyObject *>line
        _number(term, "term", &value)
        if not PyBytes_CheckExact(line):
            raise _not_bytes(line, "line")
        if value < self._last_term():
            raise _term_error(value, self._last_term())
        if self._last_index() == UINT64_MAX:
            raise _overflow_error()
        if not reserve(&self._entries, self._entries.count, &value, 1):
            raise MemoryError()
        put(&self._entries, &value, &item, 1)
        return self._last_index()

    def extend(self, terms: Sequence[int], lines: Sequence[bytes]) -> int:
        """Appends the entries `(terms[i], lines[i])` and returns the last index. Appends all of them or none.

        Raises: as `append`; ValueError if there are not as many terms as lines.
        Cost: O(new entries).
        """
        cdef object given_terms = _fast(terms)
        cdef object given_lines = _fast(lines)
        cdef size_t n = _pair(given_terms, given_lines)
        cdef uint64_t *values = _check_entries(given_terms, given_lines, n, self._last_term())
        try:
            if n > UINT64_MAX - self._last_index():
                raise _overflow_error()
            if not reserve(&self._entries, self._entries.count, values, n):
                raise MemoryError()
            put(&self._entries, values, PySequence_Fast_ITEMS(given_lines), n)
        finally:
            PyMem_Free(values)
        return self._last_index()

    def line(self, index: int) -> bytes:
        """Returns the line of the entry at `index`. Cost: O(1)."""
        cdef uint64_t at
        _number(index, "index", &at)
        if not self._holds(at):
            raise self._outside(at)
        return <bytes>line_of(&self._entries, self._at(at))

    def term_at(self, index: int) -> int:
        """Returns the term of the entry at `index`, or `boundary_term` for the boundary. Cost: O(1)."""
        cdef uint64_t at
        _number(index, "index", &at)
        if at == self._boundary_index:
            return self._boundary_term
        if not self._holds(at):
            raise self._outside(at)
        return term_of(&self._entries, self._at(at))

    def lines(self, lo: int, hi: int, max_bytes: int | None = None) -> list[bytes]:
        """Returns the lines from index `lo` up to, but not including, `hi`.

        `max_bytes` limits the sum of their lengths. The result then has as many lines as fit, but at least one if
        `lo < hi`.

        Raises: ValueError if `lo > hi`, `Compacted` if `lo` is at or below the boundary, `Unavailable` if `hi` is above
        `last_index + 1`. These rules also apply to an empty range.
        Cost: O(returned lines).
        """
        cdef size_t start, n
        cdef list found
        n = self._span(lo, hi, max_bytes, &start)
        found = PyList_New(n)
        copy_references(&self._entries, start, n, PySequence_Fast_ITEMS(found))
        return found

    def entries(self, lo: int, hi: int, max_bytes: int | None = None) -> tuple[tuple[int, ...], tuple[bytes, ...]]:
        """Returns `(terms, lines)` of a range. Limits, errors and cost are those of `lines`."""
        cdef size_t start, i, n
        cdef uint64_t value, before = 0
        cdef tuple terms, lines
        cdef object term = 0
        n = self._span(lo, hi, max_bytes, &start)
        terms = PyTuple_New(n)
        lines = PyTuple_New(n)
        for i in range(n):
            value = term_of(&self._entries, start + i)
            if value != before:
                term = value
                before = value
            Py_INCREF(<PyObject *>term)
            PyTuple_SET_ITEM(terms, i, <PyObject *>term)
        copy_references(&self._entries, start, n, PySequence_Fast_ITEMS(lines))
        return terms, lines

    def cluster_lines(self, lo: int, hi: int) -> list[tuple[int, bytes]]:
        """Returns `(index, line)` of each entry in a range that concerns the cluster: every type except APP and BATCH.

        Limits and errors are those of `lines`.
        Cost: O(entries in the range), since each entry's type is checked.
        """
        cdef size_t start, i, n
        cdef uint64_t first
        cdef list found = []
        n = self._span(lo, hi, None, &start)
        first = self._boundary_index + 1 + start
        for i in range(n):
            if _is_of_cluster(line_of(&self._entries, start + i)):
                found.append((first + i, <bytes>line_of(&self._entries, start + i)))
        return found

    def truncate_from(self, index: int) -> int:
        """Drops the entry at `index` and all after it. Returns how many it dropped: 0 if `index` is after the end.

        Raises: `Compacted` if `index` is at or below the boundary.
        Cost: O(dropped entries).
        """
        cdef uint64_t at
        cdef size_t dropped
        _number(index, "index", &at)
        if at <= self._boundary_index:
            raise self._outside(at)
        if at > self._last_index():
            return 0
        dropped = self._last_index() - at + 1
        drop_last(&self._entries, dropped)
        give_back(&self._entries)
        return dropped

    def trim_to(self, index: int) -> int:
        """Drops all entries up to and including `index`, which becomes the boundary. Returns how many it dropped.

        If `index` is already at or below the boundary, nothing changes and the result is 0.

        Raises: `Unavailable` if `index` is after the end.
        Cost: O(dropped entries), amortised.
        """
        cdef uint64_t at
        cdef size_t dropped
        _number(index, "index", &at)
        if at > self._last_index():
            raise self._outside(at)
        if at <= self._boundary_index:
            return 0
        dropped = at - self._boundary_index
        self._boundary_term = term_of(&self._entries, dropped - 1)
        self._boundary_index = at
        drop_first(&self._entries, dropped)
        give_back(&self._entries)
        return dropped

    def reset(self, boundary_index: int, boundary_term: int) -> None:
        """Drops all entries and sets the boundary. Cost: O(dropped entries)."""
        cdef uint64_t index, term
        _number(boundary_index, "boundary_index", &index)
        _number(boundary_term, "boundary_term", &term)
        drop_last(&self._entries, self._entries.count)
        give_back(&self._entries)
        self._boundary_index = index
        self._boundary_term = term

    def matches(self, index: int, term: int) -> bool:
        """Returns whether the log has an entry with this index and term. The boundary counts as an entry.

        Source: the consistency check of AppendEntries, PROTOCOL 5.1.
        """
        cdef uint64_t at, value
        _number(index, "index", &at)
        _number(term, "term", &value)
        if at == self._boundary_index:
            return value == self._boundary_term
        return self._holds(at) and term_of(&self._entries, self._at(at)) == value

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
        cdef uint64_t prev, commit, first
        cdef uint64_t *values
        cdef size_t n, held, kept, dropped
        cdef object given_terms, given_lines
        _number(prev_index, "prev_index", &prev)
        given_terms = _fast(terms)
        given_lines = _fast(lines)
        n = _pair(given_terms, given_lines)
        _number(commit_index, "commit_index", &commit)
        if prev > self._last_index():
            raise self._outside(prev)
        values = _check_entries(given_terms, given_lines, n, self._term_before(prev))
        try:
            if n > UINT64_MAX - prev:
                raise _overflow_error()
            held = self._agreement(prev, values, PySequence_Fast_ITEMS(given_lines), n, commit)
            if held == n:
                return _next(self._last_index()), 0
            # Can't overflow: prev + n is a valid index and `first` is not above it. `first` is also above the boundary.
            first = prev + 1 + held
            kept = self._at(first)
            dropped = self._entries.count - kept
            if not reserve(&self._entries, kept, values + held, n - held):
                raise MemoryError()
            drop_last(&self._entries, dropped)
            put(&self._entries, values + held, PySequence_Fast_ITEMS(given_lines) + held, n - held)
            give_back(&self._entries)
        finally:
            PyMem_Free(values)
        return first, dropped

    def hint(self, prev_index: int, prev_term: int) -> int:
        """Returns the highest index at which two logs can still agree after a mismatch at `prev_index`.

        The result is at most `prev_index - 1` and at most `last_index`, but at least `boundary_index`. Entries with a
        term above `prev_term` are skipped.

        Cost: O(log entries).
        Source: PROTOCOL 5.3.
        """
        cdef uint64_t prev, term
        cdef size_t lo = 0
        cdef size_t hi, middle
        _number(prev_index, "prev_index", &prev)
        _number(prev_term, "prev_term", &term)
        # prev - 1 would wrap around at 0, which this comparison excludes.
        if prev <= self._boundary_index:
            return self._boundary_index
        hi = min(prev - 1 - self._boundary_index, <uint64_t>self._entries.count)
        # The terms of entries below `lo` are low enough. Entries from `hi` on have higher terms, or are not asked for.
        while lo < hi:
            middle = lo + (hi - lo) // 2
            if term_of(&self._entries, middle) <= term:
                lo = middle + 1
            else:
                hi = middle
        return self._boundary_index + lo

    def check(self) -> None:
        """Verifies the numbered invariants of the class. Raises InvariantViolation with the number of a broken one.

        Cost: O(entries). For tests.
        """
        cdef Entries *entries = &self._entries
        cdef size_t i
        cdef uint64_t before = self._boundary_term
        cdef uint64_t total = 0
        if entries.count > UINT64_MAX - self._boundary_index:
            raise InvariantViolation("RaftLog 1: entries and indexes disagree")
        if entries.offset >= <size_t>(BLOCK if entries.count else 1):
            raise InvariantViolation("RaftLog 1: entries and indexes disagree")
        if entries.blocks != blocks_needed(entries) or entries.ring_size > max(<size_t>MIN_RING, entries.blocks * 4):
            raise InvariantViolation("RaftLog 4: there are too many unused slots, or unused lines")
        for i in range(entries.count):
            if term_of(entries, i) < before:
                raise InvariantViolation("RaftLog 2: a term is below the previous one")
            before = term_of(entries, i)
            if not is_bytes(line_of(entries, i)):
                raise InvariantViolation("RaftLog 3: nbytes is not the sum of the lines")
            total += bytes_size(line_of(entries, i))
        if total != entries.nbytes:
            raise InvariantViolation("RaftLog 3: nbytes is not the sum of the lines")

    cdef inline uint64_t _last_index(self) noexcept:
        return self._boundary_index + self._entries.count

    cdef inline uint64_t _last_term(self) noexcept:
        return term_of(&self._entries, self._entries.count - 1) if self._entries.count else self._boundary_term

    cdef inline bint _holds(self, uint64_t index) noexcept:
        # For an index at or below the boundary the difference wraps around to a number that is larger than any count.
        return index - self._boundary_index - 1 < self._entries.count

    cdef inline size_t _at(self, uint64_t index) noexcept:
        """Returns the position of an index. The index must be in the log, or be the next one."""
        return index - self._boundary_index - 1

    cdef uint64_t _term_before(self, uint64_t prev) noexcept:
        """Returns the lowest term that the entry after `prev` may have. `prev` must not be after the end."""
        if prev < self._boundary_index:
            return 0
        return self._boundary_term if prev == self._boundary_index else term_of(&self._entries, self._at(prev))

    cdef object _outside(self, uint64_t index):
        if index <= self._boundary_index:
            return Compacted(f"index {index} is at or below the boundary, {self._boundary_index}")
        return Unavailable(f"index {index} is past the end, {self._last_index()}")

    cdef Py_ssize_t _span(self, object lo, object hi, object max_bytes, size_t *start) except -1:
        """Returns how many entries of the range fit into `max_bytes`. Stores the position of the first in `start`."""
        cdef uint64_t first, end, bound = UINT64_MAX
        cdef uint64_t used = 0
        cdef uint64_t size
        cdef size_t i, n
        _number(lo, "lo", &first)
        _number(hi, "hi", &end)
        if max_bytes is not None:
            _number(max_bytes, "max_bytes", &bound)
        if first > end:
            raise ValueError(f"the range from {first} to {end} is in reverse order")
        if first <= self._boundary_index:
            raise self._outside(first)
        # `first` is at least 1 here and `end` is not below it, so end - 1 can't wrap around.
        if end - 1 > self._last_index():
            raise self._outside(end - 1)
        start[0] = self._at(first)
        n = end - first
        if bound >= self._entries.nbytes:
            return n
        for i in range(n):
            size = bytes_size(line_of(&self._entries, start[0] + i))
            if size > bound - used and i > 0:
                return i
            used += min(size, bound - used)
        return n

    cdef Py_ssize_t _agreement(
        self, uint64_t prev, uint64_t *values, PyObject **lines, size_t n, uint64_t commit
    ) except -1:
        """Returns how many entries, counted from the first, are already in the log or are not above the boundary."""
        cdef size_t i
        cdef size_t start = 0
        # `prev` is not after the end, so the difference can't wrap around. The sums below are indexes in the log, so
        # they can't overflow.
        cdef size_t stop = min(<uint64_t>n, self._last_index() - prev)
        cdef uint64_t index, ours
        if prev < self._boundary_index:
            if self._boundary_index - prev > n:
                return n
            start = self._boundary_index - prev
            if values[start - 1] != self._boundary_term:
                raise InvariantViolation(
                    f"entry {self._boundary_index} is the boundary with term {self._boundary_term}, "
                    f"but the leader sent it with term {values[start - 1]}"
                )
        for i in range(start, stop):
            index = prev + 1 + i
            ours = term_of(&self._entries, self._at(index))
            if values[i] != ours:
                if index <= commit:
                    raise InvariantViolation(
                        f"entry {index} is committed with term {ours}, but the leader sent it with term {values[i]}"
                    )
                return i
            if not _same_bytes(line_of(&self._entries, self._at(index)), lines[i]):
                raise InvariantViolation(f"entry {index} of term {ours} has different bytes than the leader sent")
        return stop


cdef inline bint _same_bytes(PyObject *a, PyObject *b) noexcept:
    return a == b or (bytes_size(a) == bytes_size(b) and memcmp(bytes_data(a), bytes_data(b), bytes_size(a)) == 0)


cdef inline bint _is_of_cluster(PyObject *line) noexcept:
    """Returns whether the line has a second word, after its first blank, that is neither APP nor BATCH."""
    cdef char *data = bytes_data(line)
    cdef char *word = <char *>memchr(data, c' ', bytes_size(line))
    cdef Py_ssize_t left
    if word == NULL:
        return False
    word += 1
    left = bytes_size(line) - (word - data)
    return not (_is_word(word, left, "APP", 3) or _is_word(word, left, "BATCH", 5))


cdef inline bint _is_word(char *word, Py_ssize_t left, const char *name, Py_ssize_t size) noexcept:
    return size <= left and memcmp(word, name, size) == 0 and (size == left or word[size] == c' ')


cdef inline int _number(object value, str name, uint64_t *result) except -1:
    if not PyLong_CheckExact(value):
        raise TypeError(f"{name} must be an int, not {type(value).__name__}")
    result[0] = PyLong_AsUnsignedLongLong(value)
    if result[0] == UINT64_MAX and PyErr_Occurred() != NULL:
        PyErr_Clear()
        # The value is not shown, because Python refuses to print an int with thousands of digits.
        raise OverflowError(f"{name} must be from 0 to 2**64 - 1")
    return 0


cdef inline object _fast(object sequence):
    """Returns the sequence as a list or a tuple. Other sequences are read once, since their content may change."""
    return sequence if type(sequence) is list or type(sequence) is tuple else tuple(sequence)


cdef Py_ssize_t _pair(object terms, object lines) except -1:
    if PySequence_Fast_GET_SIZE(terms) != PySequence_Fast_GET_SIZE(lines):
        raise ValueError(f"there are {len(terms)} terms, but {len(lines)} lines")
    return PySequence_Fast_GET_SIZE(terms)


cdef uint64_t *_check_entries(object terms, object lines, size_t n, uint64_t min_term) except NULL:
    """Returns the terms as numbers, in memory that the caller must free. Runs no foreign code unless it raises."""
    cdef PyObject **items = PySequence_Fast_ITEMS(terms)
    cdef size_t i
    # The size can't overflow, since `n` is the length of a list in memory. Adding one makes sure that the result is
    # NULL only if the allocation fails.
    cdef uint64_t *values = <uint64_t *>PyMem_Malloc((n + 1) * sizeof(uint64_t))
    if values == NULL:
        raise MemoryError()
    try:
        for i in range(n):
            _term_item(<object>items[i], i, &values[i])
            if values[i] < min_term:
                raise _term_error(values[i], min_term)
            min_term = values[i]
        items = PySequence_Fast_ITEMS(lines)
        for i in range(n):
            if not is_bytes(items[i]):
                raise _not_bytes(<object>items[i], f"lines[{i}]")
    except BaseException:
        PyMem_Free(values)
        raise
    return values


cdef inline int _term_item(object term, size_t i, uint64_t *result) except -1:
    if PyLong_CheckExact(term):
        result[0] = PyLong_AsUnsignedLongLong(term)
        if result[0] != UINT64_MAX or PyErr_Occurred() == NULL:
            return 0
        PyErr_Clear()
    # Raises the error. The argument's name is built only here, to keep the usual case fast.
    return _number(term, f"terms[{i}]", result)


cdef object _next(uint64_t index):
    """Returns index + 1 as a Python int, because it may be 2**64."""
    return <object>index + 1
