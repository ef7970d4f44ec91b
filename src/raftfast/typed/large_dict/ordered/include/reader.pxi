# Follows the paths of `paths` through the text of a row, a part of entries_c.pyx.
#
# Ownership. A `Scan` owns its cells. They borrow nodes from the `Reader`, which never changes them, and point into a
# bytes object that the caller holds. Each call has its own `Scan`, so Python code may run at any time.
#
# Overflow. Each search stops at the zero byte that ends a row. `Reader.width` is above the column of each node and
# each plan. `put_part` reserves what payloads.pxi asks for, and the bytes that close a part. `Output.count` never
# exceeds the number of zero bytes, although a text that is no UTF-8 may add some.

cdef enum:
    MAX_KNOWN_TEXTS = 4096
    MAX_KNOWN_BYTES = 200

cdef int UNION = Step.UNION, TUPLE = Step.TUPLE, RECORD = Step.RECORD, NUMBER = Step.NUMBER, TEXT = Step.TEXT
cdef int BYTES = Step.BYTES, DATETIME = Step.DATETIME, TIME = Step.TIME


cdef inline Text skip_string(Text at) noexcept:
    """Takes the first quote of a string, and returns what follows the last one."""
    cdef Text end = <Text>strchrnul(<char*>at + 1, c'"')
    if end[-1] == c'\\':
        end = at + 1
        while end[0] and end[0] != c'"':
            end += 2 if end[0] == c'\\' and end[1] else 1
    return end + (end[0] != 0)


cdef inline Text skip_value(Text at) noexcept:
    cdef Py_ssize_t depth = 0
    if at[0] == c'"':
        return skip_string(at)
    while at[0]:
        if at[0] == c'"':
            at = skip_string(at)
            continue
        if at[0] in b"[{":
            depth += 1
        elif at[0] in b"]}":
            if not depth:
                break
            depth -= 1
        elif not depth and at[0] in b",:":
            break
        at += 1
    return at


cdef inline Text after(Text at, PyObject* head) noexcept:
    """Returns what follows the bytes `head` at the beginning of a text, or NULL if it begins otherwise."""
    cdef Py_ssize_t size = PyBytes_GET_SIZE(<object>head)
    return NULL if strncmp(<char*>at, PyBytes_AS_STRING(<object>head), size) else at + size


cdef struct Cell:
    PyObject* node  # NULL for None
    Text start
    Text end


@cython.final
@cython.internal
cdef class Node:
    """A `Path`."""

    cdef int step, column
    cdef uint8_t tag
    cdef list heads, inner
    """The text in front of each alternative or field, and the node of each."""
    cdef dict known
    """The open parts of some short texts that Python has read."""
    cdef object part_of_text

    def __cinit__(self, path):
        self.step, self.column, self.tag = path.step, path.column, path.tag[0]
        head = "[{}," if self.step == UNION else "{}:"
        self.heads = [<bytes?>packed(head.format(quoted(str(name)))) for name in path.inner]
        self.inner = [Node(each) for each in path.inner.values()]
        self.known = {}
        self.part_of_text = path.part_of_text

    cdef inline Text find(self, Text at, Cell* cells) noexcept:
        """Fills the cells of a value. Returns the end of that value if it has come across it, and else NULL."""
        cdef Text end
        if at[0] == c'n':
            return NULL
        if self.column < 0:
            self.find_inner(at, cells)
            return NULL
        end = skip_value(at)
        if end > at:
            cells[self.column] = Cell(<PyObject*>self, at, end)
        return end

    cdef void find_inner(self, Text at, Cell* cells) noexcept:
        cdef Py_ssize_t each
        cdef Text end
        if self.step == RECORD:
            self.find_fields(at, cells)
        elif self.step == TUPLE:
            for each in range(len(self.inner)):
                if at[0]:
                    at = (<Node>PyList_GET_ITEM(self.inner, each)).read(at + 1, cells)
        else:
            for each in range(len(self.inner)):
                if (end := after(at, PyList_GET_ITEM(self.heads, each))) != NULL:
                    (<Node>PyList_GET_ITEM(self.inner, each)).find(end, cells)
                    break

    cdef inline Text read(self, Text at, Cell* cells) noexcept:
        """Does what `find` does, and always returns the end."""
        cdef Text end = self.find(at, cells)
        return skip_value(at) if end == NULL else end

    cdef void find_fields(self, Text at, Cell* cells) noexcept:
        cdef Py_ssize_t each, left = len(self.inner)
        cdef Text value
        while left and at[0] in b"{," and at[1] == c'"':
            for each in range(len(self.inner)):
                if (value := after(at + 1, PyList_GET_ITEM(self.heads, each))) != NULL:
                    at = (<Node>PyList_GET_ITEM(self.inner, each)).read(value, cells)
                    left -= 1
                    break
            else:
                value = skip_string(at + 1)
                at = skip_value(value + (value[0] != 0))

    cdef inline uint8_t* put_usual(self, uint8_t* out, Text at, Text end) noexcept:
        """Writes the open part of a text, as the functions of payloads.pxi write a payload."""
        out[0] = self.tag
        if self.step == TEXT:
            return put_text(out + 1, at, end)
        if self.step == NUMBER:
            return put_number(out + 1, at, end)
        if self.step == DATETIME:
            return put_datetime(out + 1, at, end)
        if self.step == TIME:
            return put_time(out + 1, at, end, 1)
        return put_bytes(out + 1, at, end) if self.step == BYTES else NULL

    cdef bytes unusual_part(self, bytes text):
        part = self.known.get(text)
        if part is None:
            part = self.part_of_text(text)
            if len(text) <= MAX_KNOWN_BYTES and len(self.known) < MAX_KNOWN_TEXTS:
                self.known[text] = part
        return <bytes?>part


cdef inline int put_part(Output output, Cell cell, bint descends) except -1:
    cdef uint8_t* end
    cdef bytes part
    cdef uint8_t* out = output.reserve(PART_SLACK + (0 if cell.node == NULL else 2 * (cell.end - cell.start)))
    if cell.node == NULL:
        out[0], end = c'Z', out + 1
    elif (end := (<Node>cell.node).put_usual(out, cell.start, cell.end)) == NULL:
        part = (<Node>cell.node).unusual_part((<char*>cell.start)[: cell.end - cell.start])
        out = output.reserve(len(part) + PART_SLACK)
        memcpy(out, <char*>part, len(part))
        end = out + len(part)
    if descends:
        end = invert(out + 1, end)
    end[0] = END
    output.size = <char*>end + 1 - output.text.data
    return 0


@cython.final
@cython.internal
cdef class Scan:
    """What a `Reader` has found in one row."""

    cdef Cell* cells
    cdef Text key, key_end

    def __cinit__(self, Py_ssize_t width):
        if (cells := <Cell*>PyMem_RawMalloc(width * sizeof(Cell))) == NULL:
            raise MemoryError
        self.cells = cells

    def __dealloc__(self):
        PyMem_RawFree(self.cells)


@cython.final
cdef class Reader:
    cdef Node key, value
    cdef list plans
    """For each index the bytes of some C ints: twice a column, plus 1 if it descends."""
    cdef Py_ssize_t width
    cdef bint ends_with_key

    def __cinit__(self, key, value, plans, bint ends_with_key):
        self.key, self.value, self.ends_with_key = Node(key), Node(value), ends_with_key
        self.plans = [bytes(array("i", [2 * at + descends for at, descends in plan])) for plan in plans]
        columns = [each.column for each in (*key.ends(), *value.ends())]
        self.width = 1 + max(columns + [at for plan in plans for at, _ in plan])

    cdef inline void fill(self, Scan scan, Text row) noexcept:
        cdef Py_ssize_t each
        for each in range(self.width):
            scan.cells[each].node = NULL
        scan.key, scan.key_end = row, self.key.read(row, scan.cells)
        self.value.find(scan.key_end + (scan.key_end[0] != 0), scan.cells)

    cdef int put_entry(self, Output output, bytes plan, Scan scan) except -1:
        cdef Py_ssize_t size = scan.key_end - scan.key if self.ends_with_key else 0
        cdef int step
        for step in (<int*>PyBytes_AS_STRING(plan))[: PyBytes_GET_SIZE(plan) // sizeof(int)]:
            put_part(output, scan.cells[step >> 1], step & 1)
        cdef uint8_t* out = output.reserve(size + 1)
        memcpy(out, scan.key, size)
        out[size] = 0
        output.size += size + 1
        output.count += 1
        output.expect_more()
        return 0

    def entries(self, bytes row not None):
        cdef Scan scan = Scan.__new__(Scan, self.width)
        cdef Output output = Output.__new__(Output)
        cdef list found = []
        self.fill(scan, <Text>PyBytes_AS_STRING(row))
        for plan in self.plans:
            output.size = output.count = 0
            self.put_entry(output, <bytes>plan, scan)
            found.append(output.text.data[: output.size - 1])
        return tuple(found)

    def sorted_pieces(self, texts):
        cdef Scan scan = Scan.__new__(Scan, self.width)
        cdef list outputs = [Output.__new__(Output) for _ in self.plans]
        cdef Text row, last
        cdef bytes text
        cdef Py_ssize_t at
        for text in texts:
            row = <Text><char*>text
            last = row + len(text)
            while row < last:
                self.fill(scan, row)
                for at in range(len(outputs)):
                    self.put_entry(<Output>outputs[at], <bytes>self.plans[at], scan)
                row += strlen(<char*>row) + 1
        return [output.pieces() for output in outputs]
