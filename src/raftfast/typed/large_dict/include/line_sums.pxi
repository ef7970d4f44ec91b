# Sums up the lines of a text, a part of rows_c.pyx.
#
# Overflow. The sums are meant to wrap around. Each read lies before the end of its line.

cdef uint32_t CRC_POLYNOMIAL = 0xEDB88320U

cdef uint32_t crc_of_byte[8][256]
"""What a byte adds to the CRC if so many bytes follow it. With these, eight bytes take one step."""


cdef void fill_crc_of_byte() noexcept:
    cdef uint32_t crc
    cdef int byte, following, bit
    for byte in range(256):
        crc = byte
        for following in range(8):
            for bit in range(8):
                crc = (crc >> 1) ^ CRC_POLYNOMIAL if crc & 1 else crc >> 1
            crc_of_byte[following][byte] = crc


fill_crc_of_byte()


cdef inline uint32_t crc_between(const unsigned char* at, const unsigned char* end) noexcept:
    """Returns the CRC-32 of zlib."""
    cdef uint32_t crc = 0xFFFFFFFFU
    while end - at >= 8:
        crc = (
            crc_of_byte[7][at[0] ^ (crc & 255)]
            ^ crc_of_byte[6][at[1] ^ ((crc >> 8) & 255)]
            ^ crc_of_byte[5][at[2] ^ ((crc >> 16) & 255)]
            ^ crc_of_byte[4][at[3] ^ (crc >> 24)]
            ^ (crc_of_byte[3][at[4]] ^ crc_of_byte[2][at[5]] ^ crc_of_byte[1][at[6]] ^ crc_of_byte[0][at[7]])
        )
        at += 8
    while at < end:
        crc = crc_of_byte[0][at[0] ^ (crc & 255)] ^ (crc >> 8)
        at += 1
    return ~crc


def line_sums(bytes text not None):
    cdef const unsigned char* at = <const unsigned char*>PyBytes_AS_STRING(text)
    cdef const unsigned char* stop = at + PyBytes_GET_SIZE(text)
    cdef const unsigned char* end
    cdef uint64_t crc, count = 0, total = 0, running = 0
    while at < stop:
        end = <const unsigned char*>memchr(at, c"\n", stop - at)
        if end == NULL:
            end = stop
        crc = crc_between(at, end)
        count += 1
        total += crc * crc
        running += total
        at = end + 1
    return count, total, running
