# Handles the texts of times that name a zone, a part of codec_c.pyx: `"2026-03-28T09:00:00+01:00[Europe/Berlin]"`.
#
# The offset comes from the writer's database, so a restore asks this machine's zone about each time. Python does not
# tell when a zone changes, so no answer holds for any other time. Asking needs the GIL, which the check of rows has
# released. That check therefore only notes the times, and `first_wrong_time` asks about all of them afterwards.

cdef enum:
    MAX_ZONE_BYTES = 100  # `zone_named` takes no name that is so long
    OFFSET_BYTES = 6  # as in `+01:00`
    MIN_ZONED_BYTES = 28  # from the opening quote to the closing bracket, if the name is empty
    ZONE_SLOT_BITS = 8


cdef struct ZonedTime:  # points into the text, which has passed `skip_date` and `skip_time`
    const char* quote
    const char* name
    int name_size
    bint fold


cdef struct ZonedTimes:
    ZonedTime* items
    Py_ssize_t count
    Py_ssize_t room


cdef inline bint skip_zone(Input* source, ZonedTime* time) noexcept nogil:
    """Goes past a name in brackets and a fold, from the opening bracket on. Fills all of `time` but its `quote`."""
    time.name = source.data + source.at + 1
    cdef const char* end = <const char*>memchr(time.name, c"]", min(source.size - source.at - 1, MAX_ZONE_BYTES))
    if end == NULL:
        return False
    time.name_size = end - time.name
    source.at = end + 1 - source.data
    time.fold = skip(source, "[fold=1]", 8)
    return True


cdef inline bint note_zone(Input* source, const char* quote) noexcept nogil:
    """Goes past the zone of the time that begins at `quote`, and leaves it to `first_wrong_time`."""
    cdef ZonedTimes* times = <ZonedTimes*>source.restored
    if times == NULL or times.count == times.room or source.data[source.at - OFFSET_BYTES] not in b"+-":
        return False
    if not skip_zone(source, &times.items[times.count]):
        return False
    times.items[times.count].quote = quote
    times.count += 1
    return True


cdef inline int two_digits(const char* text) noexcept:
    return 10 * (text[0] - ord("0")) + (text[1] - ord("0"))


cdef inline object datetime_of(ZonedTime* time, int microsecond, object zone):
    cdef const char* text = time.quote + 1
    return datetime_new(
        100 * two_digits(text) + two_digits(text + 2),
        two_digits(text + 5),
        two_digits(text + 8),
        two_digits(text + 11),
        two_digits(text + 14),
        two_digits(text + 17),
        microsecond,
        zone,
        time.fold,
    )


cdef inline long long seconds_of(object span) noexcept:
    return <long long>timedelta_days(span) * DAY_SECONDS + timedelta_seconds(span)


cdef inline str name_of(ZonedTime* time):
    return time.name[: time.name_size].decode("latin-1")


cdef const char* first_wrong_time(ZonedTimes* times) except? NULL:
    """Returns the first time whose zone this machine lacks, or which has another offset here. NULL if there is none."""
    cdef ZonedTime* named[1 << ZONE_SLOT_BITS]  # for each slot, a time with the name of the zone in `methods`
    cdef list methods = [None] * (1 << ZONE_SLOT_BITS if times.count else 0)
    cdef ZonedTime* time
    cdef const char* stored
    cdef Py_ssize_t at, slot
    cdef int seconds
    for at in range(times.count):
        time = &times.items[at]
        slot = (word_at(time.name + time.name_size - 8) * 0x9E3779B97F4A7C15ULL) >> (64 - ZONE_SLOT_BITS)
        if not (
            methods[slot] is not None
            and named[slot].name_size == time.name_size
            and is_same(named[slot].name, time.name, time.name_size)
        ):
            name = name_of(time)
            if (zone := KEPT_ZONES.get(name) or _builtin_types.zone_named(name)) is None:
                return time.quote
            methods[slot], named[slot] = zone.utcoffset, time
        offset = methods[slot](datetime_of(time, 0, None))  # zones change at whole seconds
        stored = time.name - 1 - OFFSET_BYTES
        seconds = (60 if stored[0] == b"+" else -60) * (60 * two_digits(stored + 1) + two_digits(stored + 4))
        if not PyDelta_Check(offset) or seconds_of(offset) != seconds:
            return time.quote
    return NULL


cdef object read_zoned(Input* source):
    """Reads a datetime in quotes, with the name of a zone that was used before. Otherwise stays, and returns None."""
    cdef Input rest = source[0]
    cdef ZonedTime time
    time.quote = source.data + source.at
    if not (skip_date(&rest) and skip_time(&rest) and peek(&rest) == b"[" and skip_zone(&rest, &time)):
        return None
    name = name_of(&time)
    if (zone := KEPT_ZONES.get(name)) is None or not skip_char(&rest, b'"'):
        return None
    try:
        if ZoneInfo(name) is not zone:  # the program has cleared the cache. Arithmetic compares zones by identity
            return None
    except (KeyError, OSError):  # its file is gone too, which the shape reports
        return None
    source.at += len('"2026-03-28T09:00:00')
    cdef int microsecond = max(read_padded(source, b".", 6), 0)
    source.at = rest.at
    return datetime_of(&time, microsecond, zone)


cdef bint IS_IN_NAMES[256]  # of zones
IS_IN_NAMES = [byte < 128 and chr(byte).isalnum() or chr(byte) in "_+-/" for byte in range(256)]


cdef inline bint is_digit(char byte) noexcept:
    return b"0" <= byte <= b"9"


cdef inline const char* offset_before(const char* first, const char* bracket, const char* stop) noexcept:
    """Returns the sign of the offset in front of a bracket if a zone begins there, or else NULL."""
    cdef const char* at = bracket
    while at > first and (b"0" <= (at - 1)[0] <= b":" or (at - 1)[0] == b"."):
        at -= 1
    if at == first or bracket - at < OFFSET_BYTES - 1 or (at - 1)[0] not in b"+-" or at[2] != b":":
        return NULL
    if not (is_digit(at[0]) and is_digit(at[1]) and is_digit(at[3]) and is_digit(at[4])):
        return NULL
    cdef const char* end = bracket + 1
    while end < stop and IS_IN_NAMES[<unsigned char>end[0]]:
        end += 1
    cdef Input rest = Input(end, stop - end, 0, NULL)
    return at - 1 if end > bracket + 1 and (skip(&rest, ']"', 2) or skip(&rest, '][fold=1]"', 10)) else NULL


def without_offsets(bytes text not None):
    cdef const char* copied = PyBytes_AS_STRING(text)
    cdef const char* stop = copied + PyBytes_GET_SIZE(text)
    cdef const char* at = copied
    cdef const char* sign
    cdef Output out
    begin_output(&out, 0)
    try:
        while (at := <const char*>memchr(at, c"[", stop - at)) != NULL:
            if (sign := offset_before(copied, at, stop)) != NULL:
                if stop - copied > out.capacity - out.size:
                    grow(&out, stop - copied)
                put(&out, copied, sign - copied)
                copied = at
            at += 1
        if copied == PyBytes_AS_STRING(text):
            return text
        put(&out, copied, stop - copied)
        return PyBytes_FromStringAndSize(out.data, out.size)
    finally:
        end_output(&out)
