# Reads a UUID as `str` writes it, a part of codec_c.pyx.

cdef enum:
    UUID_BYTES = 16

cdef object UNKNOWN_SAFETY = _uuid.SafeUUID.unknown
cdef object int_from_bytes = int.from_bytes

# The value of each lowercase hexadecimal digit, and -1 for other bytes. Digits and letters mix at random in a UUID, so
# the processor would often mispredict a comparison.
cdef signed char HEX_VALUES[256]
HEX_VALUES = ["0123456789abcdef".find(chr(byte)) for byte in range(256)]


cdef inline bint read_uuid_bytes(Input* source, unsigned char* out) noexcept nogil:
    """Reads the opening quote and the digits into `out`. Returns False for any other spelling."""
    cdef int at, high, low
    if not skip_char(source, b'"'):
        return False
    for at in range(UUID_BYTES):
        if at in (4, 6, 8, 10) and not skip_char(source, b"-"):
            return False
        if source.size - source.at < 2:
            return False
        high = HEX_VALUES[<unsigned char>source.data[source.at]]
        low = HEX_VALUES[<unsigned char>source.data[source.at + 1]]
        if high < 0 or low < 0:
            return False
        out[at] = 16 * high + low
        source.at += 2
    return True


cdef object read_uuid(Input* source):
    """Reads a UUID in quotes. Otherwise stays, and returns None."""
    cdef Input rest = source[0]
    cdef unsigned char number[UUID_BYTES]
    if not (read_uuid_bytes(&rest, number) and skip_char(&rest, b'"')):
        return None
    source.at = rest.at
    value = empty_record(UUID)  # the constructor sets the same two attributes, but takes several times as long
    PyObject_GenericSetAttr(value, "int", int_from_bytes((<char*>number)[:UUID_BYTES]))
    PyObject_GenericSetAttr(value, "is_safe", UNKNOWN_SAFETY)
    return value
