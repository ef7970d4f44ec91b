# The escapes of line ends and backslashes in commands (PROTOCOL 2). Included by batch_c.pyx.
#
# Most blocks of a command have nothing to escape. So the loops look at a block at a time, which takes a few vector
# instructions, and go byte by byte only through blocks that need it.

cdef enum:
    BLOCK_BYTES = 16


cdef Py_ssize_t escapes_in(const char *data, Py_ssize_t size) noexcept nogil:
    """Returns how many bytes of `data` need an escape, which takes one more byte each."""
    cdef Py_ssize_t i, found = 0
    for i in range(size):
        found += (data[i] == 10) | (data[i] == 92)
    return found


cdef inline bint is_plain_block(const char *at) noexcept nogil:
    cdef unsigned char found = 0  # a wider sum would need more instructions
    cdef int i
    for i in range(BLOCK_BYTES):
        found += <unsigned char>((at[i] == 10) | (at[i] == 92))
    return found == 0


cdef inline const char *copy_plain_blocks(char **to, const char *at, const char *end) noexcept nogil:
    """Copies blocks from `at` while they have neither line ends nor backslashes. Returns where it has stopped."""
    while end - at >= BLOCK_BYTES and is_plain_block(at):
        memcpy(to[0], at, BLOCK_BYTES)
        to[0] += BLOCK_BYTES
        at += BLOCK_BYTES
    return at


cdef char *put_escaped(char *to, const char *at, Py_ssize_t size) noexcept nogil:
    """Writes `size` bytes with escapes. Returns the position after them."""
    cdef const char *end = at + size
    cdef Py_ssize_t _
    while at != end:
        at = copy_plain_blocks(&to, at, end)
        for _ in range(min(end - at, <Py_ssize_t>BLOCK_BYTES)):
            if at[0] == 10 or at[0] == 92:
                to[0] = 92
                to[1] = 92 if at[0] == 92 else 110
                to += 2
            else:
                to[0] = at[0]
                to += 1
            at += 1
    return to


cdef bytes unescaped(const char *at, const char *end):
    """Returns the bytes with their escapes undone. Raises EntryError if an escape is invalid."""
    cdef const char *block_end
    cdef bytes data
    cdef char *to
    if memchr(at, 10, end - at) != NULL:
        raise EntryError("an entry's line contains a newline")
    if memchr(at, 92, end - at) == NULL:
        return PyBytes_FromStringAndSize(at, end - at)
    data = PyBytes_FromStringAndSize(NULL, end - at)
    to = PyBytes_AS_STRING(data)
    while at != end:
        at = copy_plain_blocks(&to, at, end)
        block_end = at + min(end - at, <Py_ssize_t>BLOCK_BYTES)
        while at < block_end:
            if at[0] == 92:
                at += 1
                if at == end or (at[0] != 92 and at[0] != 110):
                    raise EntryError("an entry has a backslash that is not followed by n or another backslash")
                to[0] = 92 if at[0] == 92 else 10
            else:
                to[0] = at[0]
            to += 1
            at += 1
    return PyBytes_FromStringAndSize(PyBytes_AS_STRING(data), to - PyBytes_AS_STRING(data))
