# Reads the strings and numbers of JSON in the forms that raftfast writes. A part of codec_c.pyx and dispatch_c.pyx.
#
# Bounds. The text is that of a bytes or str object, which the caller holds. Every access is checked against `size`.

from cpython.conversion cimport PyOS_string_to_double
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from cpython.unicode cimport PyUnicode_DecodeUTF8
from libc.string cimport memcmp, memcpy


cdef struct Input:
    const char* data
    Py_ssize_t size
    Py_ssize_t at


cdef inline char peek(Input* source) noexcept:
    """Returns the next byte, or 0 at the end."""
    return source.data[source.at] if source.at < source.size else 0


cdef inline bint skip(Input* source, const char* text, Py_ssize_t size) noexcept:
    """Goes past a text if it comes next."""
    if size > source.size - source.at or memcmp(source.data + source.at, text, size) != 0:
        return False
    source.at += size
    return True


cdef inline bint skip_bytes(Input* source, bytes text) noexcept:
    return skip(source, PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))


cdef inline bint skip_char(Input* source, char byte) noexcept:
    if peek(source) != byte:
        return False
    source.at += 1
    return True


cdef inline int read_escape(Input* source) noexcept:
    """Reads what follows a backslash. Returns the byte for which it stands, or -1 if it is unusual or wrong."""
    cdef char letter = peek(source)
    cdef int high, low
    if skip_char(source, b'"') or skip_char(source, b"\\"):
        return letter
    if letter == b"n" or letter == b"r" or letter == b"t" or letter == b"b" or letter == b"f":
        source.at += 1
        return 10 if letter == b"n" else 13 if letter == b"r" else 9 if letter == b"t" else 8 if letter == b"b" else 12
    high = 0 if skip(source, "u000", 4) else 16 if skip(source, "u001", 4) else -1
    letter = peek(source)
    low = letter - 48 if b"0" <= letter <= b"9" else letter - 87 if b"a" <= letter <= b"f" else -1
    if high < 0 or low < 0:
        return -1
    source.at += 1
    return high + low


cdef str read_text(Input* source):
    """Reads a string with the usual escapes. Otherwise stays, and returns None."""
    cdef Input rest = source[0]
    cdef char short_text[512]
    cdef char* plain = short_text
    cdef Py_ssize_t start = source.at + 1, size = 0
    cdef unsigned char byte
    if not skip_char(&rest, b'"'):
        return None
    while (byte := peek(&rest)) != b'"':
        rest.at += 1
        size += 1
        if byte < 0x20 or (byte == b"\\" and read_escape(&rest) < 0):
            return None
    cdef Py_ssize_t end = rest.at
    cdef const char* data = source.data + start
    if size < end - start:
        if size > <Py_ssize_t>sizeof(short_text) and (plain := <char*>PyMem_Malloc(size)) == NULL:
            raise MemoryError
        data = plain
        rest.at = start
        size = 0
        while rest.at < end:
            byte = rest.data[rest.at]
            rest.at += 1
            plain[size] = read_escape(&rest) if byte == b"\\" else byte
            size += 1
    try:
        text = PyUnicode_DecodeUTF8(data, size, "surrogatepass")
    except UnicodeDecodeError:
        return None
    finally:
        if plain != short_text:
            PyMem_Free(plain)
    source.at = end + 1
    return text


cdef object read_number(Input* source, bint takes_float):
    """Reads an int or a float of the usual length, without an exponent. Otherwise stays, and returns None."""
    cdef Input rest = source[0]
    cdef bint is_negative = skip_char(&rest, b"-")
    cdef bint begins_with_zero = peek(&rest) == b"0"
    cdef unsigned long long number = 0  # wraps around if there are too many digits, and is not used then
    cdef int digits = 0, decimals = 0
    cdef double divisor = 1
    cdef char text[32]
    while b"0" <= peek(&rest) <= b"9" and digits < 19:
        number = 10 * number + (rest.data[rest.at] - 48)
        rest.at += 1
        digits += 1
    if digits == 0 or digits == 19 or (begins_with_zero and digits > 1):
        return None
    if skip_char(&rest, b"."):
        while b"0" <= peek(&rest) <= b"9" and digits + decimals < 28:
            number = 10 * number + (rest.data[rest.at] - 48)
            rest.at += 1
            decimals += 1
            divisor *= 10
        if decimals == 0 or digits + decimals == 28 or not takes_float:
            return None
    if peek(&rest) == b"e" or peek(&rest) == b"E":
        return None
    cdef Py_ssize_t start = source.at
    source.at = rest.at
    if decimals == 0:
        return -<long long>number if is_negative else <long long>number
    if digits + decimals <= 15:  # both are exact as floats, so their quotient is rounded correctly
        return -(<double>number / divisor) if is_negative else <double>number / divisor
    memcpy(text, rest.data + start, rest.at - start)
    text[rest.at - start] = 0
    return PyOS_string_to_double(text, NULL, NULL)
