# Translates the text of a dict from one form of its type to another, a part of codec_c.pyx. See `Codec.rows`.


cdef dict read_rows(_Node old, bytes data, _Node new, int depth):
    cdef Input source = Input(PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data), 0)
    cdef bint is_object = old.kind == OBJECT
    cdef bint is_open = True
    cdef Py_ssize_t count = 0
    cdef dict rows = {}
    cdef Output out
    expect(&source, b"{" if is_object else b"[")
    begin_output(&out, 0)
    try:
        while is_open:
            out.size = 0
            key = read_value(&source, old.key, depth)
            write_value(&out, new.key, key, depth)
            expect(&source, b":" if is_object else b",")
            put_char(&out, b":" if new.kind == OBJECT else b",")
            translate(&source, old.item, &out, new.item, depth)
            rows[key] = PyBytes_FromStringAndSize(out.data, out.size)
            count += 1
            is_open = has_more(&source, b"}" if is_object else b"]")
    finally:
        end_output(&out)
    if source.at != source.size or len(rows) != count:
        raise _Unusual
    return rows


cdef bint skip_layout(Input* source, const char* layout) noexcept:
    """Goes past a text with this layout, or part of it. `9` stands for a digit, and `f` for a hexadecimal one."""
    cdef char byte
    while layout[0]:
        byte = peek(source)
        if not (byte == layout[0] or (b"0" <= byte <= b"9" and layout[0] in b"9f") or b"a" <= byte < layout[0] == b"f"):
            return False
        source.at += 1
        layout += 1
    return True


cdef bint skip_usual_text(Input* source, object cls) except -1:
    """Goes past the content of a string, if writing its value would give it again. Creating values takes far longer."""
    cdef Py_ssize_t start = source.at
    if cls is datetime and skip_layout(source, "9999-99-99T99:99:99") and memcmp(source.data + start + 11, b"24", 2):
        datetime.fromisoformat(source.data[start : source.at].decode())  # raises for a day that does not exist
        if skip(source, ".000000", 7) or (peek(source) == b"." and not skip_layout(source, ".999999")):
            return False
        return peek(source) == b'"' or skip(source, "+00:00", 6)
    if cls is _decimal.Decimal and read_number(source, True) is not None:
        return source.at - start <= 8 or b"1" <= source.data[start] <= b"9"  # a tiny number gets an exponent
    return cls is UUID and skip_layout(source, "ffffffff-ffff-ffff-ffff-ffffffffffff")


cdef int translate(Input* source, _Node old, Output* out, _Node new, int depth) except -1:
    """Reads a value with `old`, and writes it with `new`. It creates no usual string, list or record for that."""
    cdef Kind kind = old.kind if old.kind == new.kind and depth > 0 else OTHER
    cdef Py_ssize_t start = source.at
    cdef Py_ssize_t size = out.size
    cdef uint64_t word, seen = 0
    cdef int count = 8
    if kind == OPTIONAL and peek(source) != b"n":
        return translate(source, old.item, out, new.item, depth)
    if kind == STR and skip_char(source, b'"'):
        while count == 8:
            word = peek_word(source)
            seen |= word
            count = plain_bytes(word)
            source.at += count
        if not seen & (0x80 * EACH_BYTE) and skip_char(source, b'"'):
            return put(out, source.data + start, source.at - start)
    elif kind == TEXT and skip_char(source, b'"') and skip_usual_text(source, old.cls) and skip_char(source, b'"'):
        return put(out, source.data + start, source.at - start)
    elif kind == LIST and skip_char(source, b"[") and peek(source) != b"]":
        put_char(out, b"[")
        translate(source, old.item, out, new.item, depth - 1)
        while has_more(source, b"]"):
            put_char(out, b",")
            translate(source, old.item, out, new.item, depth - 1)
        return put_char(out, b"]")
    elif kind == RECORD and old.translates and new.translates and old.cls is new.cls and skip_char(source, b"{"):
        if translate_fields(source, old, out, new, depth - 1):
            return 0
    source.at = start
    out.size = size
    return write_value(out, new, read_value(source, old, depth), depth)


cdef bint translate_fields(Input* source, _Node old, Output* out, _Node new, int depth) except -1:
    """Returns False if only the record itself can tell its new text."""
    cdef _Field before, after
    cdef Py_ssize_t at, size
    cdef bint is_open = not skip_char(source, b"}")
    put_char(out, b"{")
    for at in range(min(len(old.parts), len(new.parts))):
        before = <_Field>old.parts[at]
        after = <_Field>new.parts[at]
        size = out.size
        put_bytes(out, after.key)
        if is_open and skip_bytes(source, before.key):
            translate(source, before.node, out, after.node, depth)
            is_open = has_more(source, b"}")
        elif before.name == _records.FIELDS_SET:
            return False
        else:
            write_value(out, after.node, before.missing(), depth)
        put_char(out, b",")
        if after.rule == OMIT:
            out.size = size
    close_items(out, b"}")
    return not is_open
