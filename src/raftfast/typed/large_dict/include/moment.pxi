# Reads a page as it was at a moment, a part of rows_c.pyx.
#
# Ownership. A moment owns the keys and rows that commands have replaced since, and after a `clear` the whole old index.
# A `Seen` owns nothing.
#
# Overflow. Each array has `MAX_PLACES` items, and gets at most one for each place. Only `Rows.keep_row` writes
# `Moment.rows`, with the places of a page. `joined` counts the bytes first, and nothing changes before it copies them.

cdef enum:
    CACHE_LINE_BYTES = 64


@cython.final
cdef class Moment:
    cdef readonly dict rows
    """Pairs of a key and a row, by number and place."""
    cdef int64_t first_added
    """The number of the first page that was added since then, or `INT64_MAX`."""
    cdef Index cleared
    """The old index if `clear` was called after this moment, or else None. Later calls do not replace it."""
    cdef int64_t weight
    """The cost of freeing `rows`, in the unit of freeing.pxi."""
    cdef object __weakref__

    def __cinit__(self):
        self.rows = {}
        self.first_added = INT64_MAX

    def __dealloc__(self):
        if self.weight > FREED_AT_ONCE:  # a long loop has kept the rows of many commands
            free_later(_free_kept, self.rows)

    cdef inline bint is_past(self) except -1:
        return len(self.rows) or self.first_added != INT64_MAX or self.cleared is not None


def _free_kept(dict rows):
    cdef int64_t freed = 0
    while rows:
        _, pairs = rows.popitem()
        while pairs:
            count_freed(&freed, KEPT_WEIGHT + len(pairs.popitem()[1][1]))


cdef struct Seen:  # a row of a page as a moment has it
    PyObject* old  # the pair in the moment, or NULL for the cell `at`
    int at


cdef int rows_seen(Page page, dict olds, Seen* seen) except -1:
    """Puts the rows of a page that a moment has into `seen`, and returns their number. Either argument may be None.

    They are borrowed. So until it has read them, the caller must not run foreign code or create a container.
    """
    cdef PyObject* by_place[MAX_PLACES]
    cdef PyObject* place
    cdef PyObject* pair
    cdef Py_ssize_t position = 0
    cdef int each, at = 0, count = 0
    memset(by_place, 0, sizeof(by_place))
    while olds is not None and PyDict_Next(olds, &position, &place, &pair):
        by_place[<int><object>place] = pair
    for each in range(MAX_PLACES if olds is not None or page is None else page.places):
        seen[count] = Seen(by_place[each], at)
        if page is not None and at < page.length and page.cells[at].place == each:
            count += by_place[each] == NULL and page.cells[at].size not in (0, GONE)
            at += 1
        if by_place[each] != NULL:
            count += len((<tuple>by_place[each])[1]) != 0
    return count


cdef bytes joined(Page page, Seen* seen, int count, Py_ssize_t limit, int* taken):
    """Joins the first group of `page_texts` from one or more rows, and sets `taken` to its number of rows.

    Returns None if it meets a row that is not short.
    """
    cdef Py_ssize_t size = 0
    cdef const char* texts[MAX_PLACES]
    cdef Py_ssize_t sizes[MAX_PLACES]
    cdef int each
    for each in range(count):
        if seen[each].old == NULL and page.cells[seen[each].at].size != OUTSIDE:
            texts[each], sizes[each] = page.text(seen[each].at), page.cells[seen[each].at].size
        elif type(row := row_seen(page, seen[each])) is bytes and len(row) <= MAX_SHORT_BYTES:
            texts[each], sizes[each] = PyBytes_AS_STRING(row), PyBytes_GET_SIZE(row)
        else:
            return None
        if each and size + sizes[each] > limit:
            break
        size += sizes[each]
        taken[0] = each + 1
    cdef bytes text = PyBytes_FromStringAndSize(NULL, size + taken[0] - 1)
    cdef char* out = PyBytes_AS_STRING(text)
    for each in range(taken[0]):
        if each + PREFETCHED_ROWS < taken[0]:
            prefetch(texts[each + PREFETCHED_ROWS])
            prefetch(texts[each + PREFETCHED_ROWS] + CACHE_LINE_BYTES)
        if each:
            out[0] = b","
            out += 1
        memcpy(out, texts[each], sizes[each])
        out += sizes[each]
    return text


cdef inline object row_seen(Page page, Seen seen):
    return page.row(seen.at) if seen.old == NULL else (<tuple>seen.old)[1]
