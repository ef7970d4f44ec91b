# The lines of tables in a snapshot. A part of dispatch_c.pyx.
#
# A thread writes a snapshot while the event loop goes on. So the long work needs no GIL: it only reads the characters
# of strings, which never change, and a list holds these strings meanwhile.

cdef extern from "Python.h":
    int PyUnicode_KIND(object text)
    void* PyUnicode_DATA(object text)
    uint32_t PyUnicode_READ(int kind, const void* data, Py_ssize_t at) nogil

cdef enum:
    ROW_BYTES = 32  # what a line is assumed to take besides its strings. Its revision and marks take less than twice that
    MAX_CHAR_BYTES = 6
    MIN_BYTES_WITHOUT_GIL = 65536  # getting the GIL back may take 5 ms, which is too long for each small table


cdef struct Chars:
    const void* data
    Py_ssize_t length
    int kind


cdef struct Spelling:  # eight bytes, which are copied as one word
    char text[7]
    unsigned char size


cdef struct Row:
    Chars key
    Chars text
    int64_t rev
    const char* ttl
    Py_ssize_t ttl_size


cdef inline Chars chars_of(str text):
    return Chars(PyUnicode_DATA(text), len(text), PyUnicode_KIND(text))


cdef inline char* put(char* out, const char* data, Py_ssize_t size) noexcept nogil:
    memcpy(out, data, size)
    return out + size


cdef char* put_number(char* out, int64_t number) noexcept nogil:
    """Writes at most 20 bytes."""
    cdef char digits[20]
    cdef int at = 20
    cdef uint64_t rest = 0 - <uint64_t>number if number < 0 else <uint64_t>number
    while rest or at == 20:
        at -= 1
        digits[at] = 48 + rest % 10
        rest //= 10
    if number < 0:
        at -= 1
        digits[at] = b"-"
    return put(out, digits + at, 20 - at)


cdef char* put_char(char* out, uint32_t code) noexcept nogil:
    """Writes a character of a JSON string in UTF-8, and a surrogate as it is."""
    cdef int more
    if code >= 0x80:
        more = 1 if code < 0x800 else 2 if code < 0x10000 else 3
        out[0] = <char>((0xFF80 >> more) | (code >> 6 * more))
        while more:
            more -= 1
            out += 1
            out[0] = <char>(0x80 | ((code >> 6 * more) & 0x3F))
    elif code >= 0x20:
        if code == 34 or code == 92:
            out = put(out, "\\", 1)
        out[0] = <char>code
    elif 8 <= code <= 13 and code != 11:
        out = put(out, "\\", 1)
        out[0] = (<const char*>"btn fr")[code - 8]
    else:
        out = put(out, <const char*>"\\u000" if code < 16 else <const char*>"\\u001", 5)
        out[0] = (<const char*>"0123456789abcdef")[code & 15]
    return out + 1


cdef Spelling SPELLINGS[256]


cdef void fill_spellings() noexcept:
    cdef uint32_t code
    for code in range(256):
        SPELLINGS[code].size = put_char(SPELLINGS[code].text, code) - SPELLINGS[code].text


fill_spellings()


cdef char* put_chars(char* out, Chars chars) noexcept nogil:
    """Writes the inside of a JSON string. Needs `MAX_CHAR_BYTES` for each character, and two bytes more."""
    cdef Py_ssize_t at
    cdef const Spelling* spelling
    if chars.kind != 1:
        for at in range(chars.length):
            out = put_char(out, PyUnicode_READ(chars.kind, chars.data, at))
        return out
    # A stored value has a quote every few characters, and a branch for each would often be mispredicted.
    for at in range(chars.length):
        spelling = &SPELLINGS[(<const unsigned char*>chars.data)[at]]
        memcpy(out, spelling, sizeof(Spelling))
        out += spelling.size
    return out


cdef char* put_rows(char* out, Chars name, const Row* rows, Py_ssize_t count) noexcept nogil:
    cdef Py_ssize_t at
    for at in range(count):
        out = put_chars(put(out, '["', 2), name)
        out = put_chars(put(out, '","', 3), rows[at].key)
        out = put_number(put(out, '",', 2), rows[at].rev)
        out = put_chars(put(out, ',"', 2), rows[at].text)
        out = put(put(out, '",', 2), rows[at].ttl, rows[at].ttl_size)
        out = put(out, "]\n", 2)
    return out


def item_lines(str name not None, items, seconds, Py_ssize_t size):
    """Returns lines of a table in a snapshot: about `size` characters. The `Codec` `seconds` writes times to live."""
    cdef list held = []
    cdef Item item
    cdef bytes ttl_text = None
    cdef Py_ssize_t count = 0, length = 0, ttl_bytes = 0, at
    ttl = None
    for item in items:
        if item is None or item.key is None or item.text is None:
            raise TypeError("a table must hold strings and items")
        if ttl_text is None or not (item.ttl is ttl or (item.ttl and type(item.ttl) is type(ttl) and item.ttl == ttl)):
            ttl = item.ttl
            ttl_text = seconds.encode(ttl, 1)
        held.append(item.key)
        held.append(item.text)
        held.append(item)
        held.append(ttl_text)
        count += 1
        ttl_bytes += len(ttl_text)
        length += len(name) + len(item.key) + len(item.text)
        if length + count * ROW_BYTES >= size:
            break
    cdef Row* rows = <Row*>PyMem_Malloc(count * (sizeof(Row) + 2 * ROW_BYTES) + MAX_CHAR_BYTES * length + ttl_bytes)
    if rows == NULL:
        raise MemoryError
    cdef char* begin = <char*>(rows + count)
    cdef char* end
    cdef Chars of_name = chars_of(name)
    try:
        for at in range(count):
            ttl_text = <bytes>held[4 * at + 3]
            rows[at].key = chars_of(<str>held[4 * at])
            rows[at].text = chars_of(<str>held[4 * at + 1])
            rows[at].rev = (<Item>held[4 * at + 2]).rev
            rows[at].ttl = PyBytes_AS_STRING(ttl_text)
            rows[at].ttl_size = PyBytes_GET_SIZE(ttl_text)
        if length < MIN_BYTES_WITHOUT_GIL:
            end = put_rows(begin, of_name, rows, count)
        else:
            with nogil:
                end = put_rows(begin, of_name, rows, count)
        return PyBytes_FromStringAndSize(begin, end - begin)
    finally:
        PyMem_Free(rows)


cdef bint load_usual(TableSet rows, bytes lines, double now) except -1:
    """Places the rows of lines. Stops and returns False at one that is not as `item_lines` usually writes it."""
    cdef Input source = Input(PyBytes_AS_STRING(lines), PyBytes_GET_SIZE(lines), 0)
    cdef Py_ssize_t head_at = 0, head_size = 0
    cdef str name = None, key, text
    while True:
        if name is None or not skip(&source, source.data + head_at, head_size):
            head_at = source.at
            if not skip_char(&source, b"[") or (name := read_text(&source)) is None:
                return False
            head_size = source.at - head_at
        if not skip_char(&source, b",") or (key := read_text(&source)) is None:
            return False
        if not skip_char(&source, b",") or (rev := read_number(&source, False)) is None:
            return False
        if not skip_char(&source, b",") or (text := read_text(&source)) is None:
            return False
        if (ttl := read_ttl(&source)) is None:
            return False
        if not (source.at == source.size or peek(&source) == b"\n"):
            return False
        rows._place(name, key, new_item(rev, text, ttl, now + ttl if ttl else 0.0))
        if not skip_char(&source, b"\n"):
            return True


cdef object read_ttl(Input* source):
    """Reads a number between a comma and a closing bracket. Returns None if there is none."""
    if skip(source, ",0.0]", 5):
        return NO_TTL
    ttl = read_number(source, True) if skip_char(source, b",") else None
    return ttl if skip_char(source, b"]") else None
