# The log lines and seals of `nodes.conf`. Included by nodesconf_c.pyx and disk_c.pyx. The code here is plain C.

include "crc64.pxi"


cdef Py_ssize_t put_decimal(char *to, uint64_t number) noexcept nogil:
    """Writes at most 20 digits and returns how many. If `to` is NULL, it only counts them."""
    cdef char digits[20]
    cdef Py_ssize_t count = 0, place
    while True:
        digits[19 - count] = <char>(0x30 + number % 10)
        count += 1
        number //= 10
        if number == 0:
            break
    if to != NULL:
        memcpy(to, &digits[20 - count], count)
    return count


cdef void put_hex16(char *to, uint64_t number) noexcept nogil:
    cdef int place
    for place in range(15, -1, -1):
        to[place] = b"0123456789abcdef"[number & 15]
        number >>= 4


cdef enum:
    LOG_LINE_BYTES = 23  # the size of a log line without the digits of its index and the entry's line
    SEAL_BYTES = 40


cdef Py_ssize_t put_log_line(char *to, uint64_t index, const char *line, Py_ssize_t size) noexcept nogil:
    """Writes `log <checksum> <index> <line>` and a line end (NODESCONF 1.7). Returns the number of bytes."""
    cdef char *payload = to + 21
    cdef Py_ssize_t length = put_decimal(payload, index)
    payload[length] = c" "
    memcpy(payload + length + 1, line, size)
    length += 1 + size
    memcpy(to, b"log ", 4)
    put_hex16(to + 4, crc_of(<const unsigned char *>payload, length, 0))
    to[20] = c" "
    payload[length] = c"\n"
    return 22 + length


cdef void put_seal(char *to, uint64_t start, bint extends, uint64_t salt) noexcept nogil:
    """Writes the SEAL_BYTES that `nodesconf_filled.seal` returns."""
    memcpy(to, b"end ", 4)
    put_hex16(to + 4, start)
    memcpy(to + 20, b" 1 " if extends else b" 0 ", 3)
    put_hex16(to + 23, crc_of(<const unsigned char *>to + 4, 18, salt))
    to[39] = c"\n"
