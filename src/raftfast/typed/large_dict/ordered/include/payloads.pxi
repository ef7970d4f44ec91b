# Turns the JSON of single values into the payloads that `parts` defines, a part of entries_c.pyx.
#
# Each `put_` function takes a text that is not empty, and returns the end of what it has written. It returns NULL for
# an unusual text, which the caller then gives to Python.
#
# Ownership. Nothing here owns memory.
#
# Overflow. A function reads up to and including the byte at `end`, which exists because a zero byte follows each row.
# It writes at most twice the bytes of the text, and `PART_SLACK` more. No calculation with the bytes of a wrong text
# exceeds 63 bits.

cdef enum:
    PART_SLACK = 16
    MAX_DIGITS = 100
    MAX_SHORT_POWER = 100
    NEGATIVE = 4
    ZERO = 5
    POSITIVE = 6

cdef uint64_t EACH_BYTE = 0x0101010101010101

cdef uint8_t BASE64_DIGITS[256]
for _digit, _letter in enumerate("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"):
    BASE64_DIGITS[ord(_letter)] = _digit


cdef inline uint8_t* invert(uint8_t* start, uint8_t* end) noexcept:
    """Reverses the order of a payload, which gets one more byte."""
    while start < end:
        start[0] = 257 - start[0]
        start += 1
    end[0] = 255
    return end + 1


cdef inline bint is_digit(uint8_t byte) noexcept:
    return c'0' <= byte <= c'9'


cdef uint8_t* put_number(uint8_t* out, Text at, Text end) noexcept:
    """Reads a JSON number, `true`, `false`, or a `Decimal` in quotes."""
    cdef uint8_t digits[MAX_DIGITS + 1]
    cdef int each, count = 0, power = -1, exponent = 0
    cdef bint has_point = False
    cdef uint8_t* start = out
    if at[0] in b"tf":
        at = <Text>b"1" if at[0] == c't' else <Text>b"0"
        end = at + 1
    elif at[0] == c'"':
        at, end = at + 1, end - 1
    cdef bint is_negative = at[0] == c'-'
    at += is_negative
    if not 0 < end - at <= MAX_DIGITS or not is_digit(at[0]):
        return NULL
    while at < end and (is_digit(at[0]) or at[0] == c'.'):
        if at[0] == c'.':
            has_point = True
        elif count or at[0] != c'0':
            digits[count] = at[0] - c'0'
            count += 1
            power += not has_point
        else:
            power -= has_point
        at += 1
    if at < end:  # `e` or `E`, a sign, and up to three digits
        if not 3 <= end - at <= 5:
            return NULL
        for each in range(2, end - at):
            exponent = 10 * exponent + at[each] - c'0'
        power += -exponent if at[1] == c'-' else exponent
    while count and not digits[count - 1]:
        count -= 1
    if not count:
        out[0] = ZERO
        return out + 1
    if not -MAX_SHORT_POWER <= power <= MAX_SHORT_POWER:
        return NULL
    digits[count] = 0
    out[0], out[1] = NEGATIVE if is_negative else POSITIVE, 128 + power
    out += 2
    for each in range(0, count, 2):
        out[0] = 10 * digits[each] + digits[each + 1] + SHIFT
        out += 1
    return invert(start + 1, out) if is_negative else out


cdef inline int escaped(uint8_t letter) noexcept:
    """Returns the byte for which a letter stands after a backslash, or -1."""
    if letter in b'"\\':
        return letter
    if letter == c'n':
        return c'\n'
    if letter == c'r':
        return c'\r'
    if letter == c't':
        return c'\t'
    if letter == c'b':
        return c'\b'
    return c'\f' if letter == c'f' else -1


cdef uint8_t* put_text(uint8_t* out, Text at, Text end) noexcept:
    cdef int byte
    cdef uint64_t word, backslashes
    cdef Py_ssize_t again
    at, end = at + 1, end - 1
    cdef bint has_words = end - at >= 8
    while has_words and at < end:
        again = max(0, 8 - (end - at))  # the last word overlaps the one before
        memcpy(&word, at - again, 8)
        backslashes = word ^ EACH_BYTE * c'\\'
        if (backslashes - EACH_BYTE) & ~backslashes & EACH_BYTE << 7:
            break
        word += EACH_BYTE * SHIFT  # UTF-8 has no byte that would carry into the next
        memcpy(out - again, &word, 8)
        at, out = at + 8 - again, out + 8 - again
    while at < end:
        byte = at[0]
        if byte != c'\\':
            at += 1
        elif (byte := escaped(at[1])) >= 0:
            at += 2
        elif end - at >= 6 and not memcmp(at + 1, b"u00", 3) and at[4] in b"01":  # a control character
            byte = 16 * (at[4] - c'0') + (at[5] & 15) + (0 if is_digit(at[5]) else 9)
            at += 6
        else:
            return NULL
        out[0] = byte + SHIFT
        out += 1
    return out


cdef uint8_t* put_bytes(uint8_t* out, Text at, Text end) noexcept:
    """Reads Base64, and writes each byte as UTF-8 writes the character of that number."""
    cdef uint32_t bits
    cdef uint8_t byte
    cdef int each
    at += 1
    while end - at > 4:
        bits = 0
        for each in range(4):
            bits = bits << 6 | BASE64_DIGITS[at[each]]
        for each in range(3 - (at[3] == c'=') - (at[2] == c'=')):
            byte = bits >> (16 - 8 * each) & 255
            out[0] = byte + (byte >> 7) * ((0xC0 | byte >> 6) - byte) + SHIFT  # a branch would be unpredictable
            out[1] = (0x80 | byte & 63) + SHIFT
            out += 1 + (byte >> 7)
        at += 4
    return out


cdef inline int64_t two_digits(Text at) noexcept:
    return 10 * (at[0] & 15) + (at[1] & 15)


cdef uint8_t* put_time(uint8_t* out, Text at, Text end, int64_t days) noexcept:
    """Reads `"09:00:00.123456+01:00[…]"`, and skips its first byte. An offset raises the tag in front of `out`."""
    cdef int each
    if end - at < 10:
        return NULL
    cdef int64_t count = 1_000_000 * (
        86_400 * days + 3600 * two_digits(at + 1) + 60 * two_digits(at + 4) + two_digits(at + 7)
    )
    at += 9
    if at[0] == c'.' and end - at >= 8:
        count += 10_000 * two_digits(at + 1) + 100 * two_digits(at + 3) + two_digits(at + 5)
        at += 7
    if at[0] in b"+-":
        if end - at < 7 or at[6] == c':':  # the offset has seconds
            return NULL
        count += (60_000_000 if at[0] == c'-' else -60_000_000) * (60 * two_digits(at + 1) + two_digits(at + 4))
        out[-1] += 1
    for each in range(9):
        out[each] = (<uint64_t>count >> (56 - 7 * each) & 127) + SHIFT
    return out + 9


cdef uint8_t* put_datetime(uint8_t* out, Text at, Text end) noexcept:
    """Reads `"2026-03-28T09:00:00…"`."""
    if end - at < 21:
        return NULL
    # These years begin in March, so a leap day is their last. The year 0 has 306 days in front of the day 1.
    cdef int64_t month = two_digits(at + 6), year = 100 * two_digits(at + 1) + two_digits(at + 3) - (month <= 2)
    cdef int64_t days = 365 * year + year // 4 - year // 100 + year // 400 + (153 * ((month + 9) % 12) + 2) // 5
    return put_time(out, at + 11, end, days + two_digits(at + 9) - 306)
