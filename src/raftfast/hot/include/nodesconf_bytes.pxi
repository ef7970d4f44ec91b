# The bounded cursor that reads the bytes of `nodes.conf`.
#
# Included by nodesconf_c.pyx. The code here is plain C. It creates no Python objects except in `new_text` and
# `text_of`, and it does not know the rules of the file.

# --- the cursor ---------------------------------------------------------------------------------------------------

# All bytes of a file are read through a Cursor. `at` never passes `end`. Both point into a bytes object that the
# calling function keeps alive.
cdef struct Cursor:
    const unsigned char *at
    const unsigned char *end

cdef extern from *:
    """
    #define LAST_SLOT 16383u
    #define LAST_PORT 65535u
    """
    # Macros, so that these limits of `take_number` are constants at compile time.
    const uint64_t LAST_SLOT
    const uint64_t LAST_PORT

cdef enum:
    WORD = 1  # a character of a token; ASCII only, so that text needs no decoding
    FIELD = 2  # a character of an address field: no comma, no equals sign
    AUX = 4  # a byte of an aux field's name or value
    DATA = 8  # a byte of a token in an entry's data

    MAX_ASCII = 0x7F
    DELETE = 0x7F  # the only control character above the blank
    MAX_LINE_BYTES = 2 << 20
    MAX_IP_BYTES = 45
    MAX_HOSTNAME_BYTES = 255  # longer ones are read by the shared rules
    MAX_TYPES = 32
    MAX_AUX = 32  # aux fields of a line; lines with more are read by the shared rules
    MAX_RANGES = 8192  # there can't be more ranges if they are ascending and merged
    ID_BYTES = 40
    MAX_COLUMNS = 64
    MAX_COLUMN_BYTES = 80

cdef unsigned char KINDS[256]


cdef void fill_kinds() noexcept:
    cdef int byte
    for byte in range(256):
        KINDS[byte] = 0
        if byte <= c" " or byte == c'"' or byte == c"'":
            continue
        KINDS[byte] |= DATA
        if byte > MAX_ASCII:
            KINDS[byte] |= AUX
        if byte >= DELETE:
            continue
        KINDS[byte] |= WORD
        if byte != c"," and byte != c"=":
            KINDS[byte] |= FIELD
        if c"0" <= byte <= c"9" or c"a" <= byte <= c"z" or c"A" <= byte <= c"Z" or byte in b"-./:_`":
            KINDS[byte] |= AUX


fill_kinds()


cdef inline bint take_byte(Cursor *c, unsigned char byte) noexcept nogil:
    if c.at >= c.end or c.at[0] != byte:
        return False
    c.at += 1
    return True


cdef inline Py_ssize_t take_run(Cursor *c, unsigned char kind, Cursor *run) noexcept nogil:
    """Takes all bytes of `kind` into `run`. Returns how many."""
    run.at = c.at
    while c.at < c.end and KINDS[c.at[0]] & kind:
        c.at += 1
    run.end = c.at
    return run.end - run.at


cdef inline unsigned char is_not_in_ids(unsigned char byte) noexcept nogil:
    return (<unsigned char>(byte - c"a") > c"z" - c"a") & (<unsigned char>(byte - c"0") > 9)


cdef inline bint take_id(Cursor *c, Cursor *run) noexcept nogil:
    """Takes the 40 bytes of an id. The caller must check what follows, which may be a 41st character."""
    cdef const unsigned char *at = c.at
    cdef unsigned char wrong = 0
    cdef int place
    if c.end - at < ID_BYTES:
        return False
    # The loops have no early exit, so the compiler can check 16 bytes per step. The second loop checks some bytes
    # again.
    for place in range(32):
        wrong |= is_not_in_ids(at[place])
    for place in range(ID_BYTES - 16, ID_BYTES):
        wrong |= is_not_in_ids(at[place])
    run.at = at
    c.at = run.end = at + ID_BYTES
    return wrong == 0


cdef inline bint take_eight(const unsigned char *at, uint64_t *number) noexcept nogil:
    """Reads eight digits at `at`. Returns False if one of the bytes is not a digit."""
    cdef uint64_t word = (
        <uint64_t>at[0] | <uint64_t>at[1] << 8 | <uint64_t>at[2] << 16 | <uint64_t>at[3] << 24
        | <uint64_t>at[4] << 32 | <uint64_t>at[5] << 40 | <uint64_t>at[6] << 48 | <uint64_t>at[7] << 56
    )
    # A digit is 0x30 to 0x39: its high half is 3, and stays 3 when 6 is added. For larger bytes the sum may carry into
    # the next byte, but then the high half of the byte that carried is already wrong.
    if (word & 0xF0F0F0F0F0F0F0F0U) != 0x3030303030303030U or (
        (word + 0x0606060606060606U) & 0xF0F0F0F0F0F0F0F0U
    ) != 0x3030303030303030U:
        return False
    # Combines neighbours: digits to pairs, pairs to fours, fours to eight. Each lane is wide enough for its result.
    word = (word & 0x0F0F0F0F0F0F0F0FU) * 2561 >> 8
    word = (word & 0x00FF00FF00FF00FFU) * 6553601 >> 16
    number[0] = (word & 0x0000FFFF0000FFFFU) * 42949672960001U >> 32
    return True


cdef inline bint take_number(Cursor *c, uint64_t most, uint64_t *number) noexcept nogil:
    """Takes a decimal number from 0 to `most` without leading zeros."""
    cdef const unsigned char *first = c.at
    cdef const unsigned char *at = first
    cdef const unsigned char *end = c.end
    cdef uint64_t value, eight
    cdef unsigned int digit
    if at == end:
        return False
    value = <unsigned char>(at[0] - c"0")
    if value > 9:
        return False
    at += 1
    # Fast path for times in milliseconds, which have thirteen digits.
    if most == UINT64_MAX and end - at >= 8 and take_eight(at, &eight):
        value = value * 100000000 + eight
        at += 8
    while at < end:
        digit = <unsigned char>(at[0] - c"0")
        if digit > 9:
            break
        value = value * 10 + digit
        at += 1
    c.at = at
    if at - first > 1:
        if first[0] == c"0":
            return False
        # Up to 19 digits fit in 64 bits. With 20 digits, the first one must be a 1. The sum may then have wrapped
        # around once, and in that case it is below 10**19, which no number of 20 digits is.
        if at - first > 19 and (at - first > 20 or first[0] != c"1" or value < <uint64_t>10000000000000000000U):
            return False
    if value > most:
        return False
    number[0] = value
    return True


cdef inline bint take_hex16(Cursor *c, uint64_t *number) noexcept nogil:
    cdef uint64_t value = 0
    cdef unsigned char byte
    cdef int place
    if c.end - c.at < 16:
        return False
    for place in range(16):
        byte = c.at[place]
        if c"0" <= byte <= c"9":
            byte -= c"0"
        elif c"a" <= byte <= c"f":
            byte -= c"a" - 10
        elif c"A" <= byte <= c"F":
            byte -= c"A" - 10
        else:
            return False
        value = value << 4 | byte
    c.at += 16
    number[0] = value
    return True


cdef inline bint take_text(Cursor *c, const char *text, Py_ssize_t size) noexcept nogil:
    """Takes exactly this text, if it comes next. The caller must check what follows."""
    if c.end - c.at < size or memcmp(c.at, text, size) != 0:
        return False
    c.at += size
    return True


cdef inline bint is_text(Cursor run, const char *text, Py_ssize_t size) noexcept nogil:
    return run.end - run.at == size and memcmp(run.at, text, size) == 0


cdef inline PyObject *new_text(Cursor run) except NULL:
    """Returns a new reference to a str with the bytes of the run, which must all be ASCII."""
    cdef PyObject *text
    if run.end - run.at <= 1:
        # CPython keeps these strings ready.
        return PyUnicode_FromStringAndSize(<const char *>run.at, run.end - run.at)
    text = PyUnicode_New(run.end - run.at, MAX_ASCII)
    memcpy(PyUnicode_DATA(text), run.at, run.end - run.at)
    return text


cdef inline object text_of(Cursor run):
    cdef PyObject *text = new_text(run)
    made = <object>text
    Py_DECREF(made)
    return made
