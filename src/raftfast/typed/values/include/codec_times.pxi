# Writes the usual dates, datetimes and timedeltas, a part of codec_c.pyx. `builtin_types` defines their texts.

cdef enum:
    DAY_SECONDS = 86400
    MAX_DAYS = 100000000  # their microseconds fit 63 bits

cdef object timezone = _datetime.timezone
cdef object date_from_text = _datetime.date.fromisoformat
cdef object ZoneInfo = _zoneinfo.ZoneInfo


cdef int put_padded(Output* out, char before, unsigned int number, int width) except -1:
    """Writes a character, and the last `width` digits of a number. `width` is at most 7."""
    cdef char text[8]
    cdef int at
    text[0] = before
    for at in range(width, 0, -1):
        text[at] = 48 + number % 10
        number //= 10
    return put(out, text, width + 1)


cdef inline int put_day(Output* out, object value) except -1:
    """Writes the opening quote, and the date of a date or datetime."""
    put_padded(out, b'"', date_year(value), 4)
    put_padded(out, b"-", date_month(value), 2)
    return put_padded(out, b"-", date_day(value), 2)


cdef int put_date(Output* out, object value) except -1:
    check_limit(out, 10)
    put_day(out, value)
    return put_char(out, b'"')


cdef bint put_datetime(Output* out, object value, bint has_zones) except -1:
    """Returns False and writes nothing for a time with `fold`, an unusual zone, or an offset with seconds."""
    cdef long long seconds = 0
    cdef bytes name = b""
    zone = value.tzinfo
    if datetime_fold(value):
        return False
    if zone is not None and zone is not UTC:
        if has_zones and type(zone) is ZoneInfo and type(key := zone.key) is str and key in KEPT_ZONES:
            name = packed(<str>key)  # it needs no escapes
        elif type(zone) is not timezone:
            return False
        offset = zone.utcoffset(value)
        if not PyDelta_Check(offset):
            return False
        seconds = seconds_of(offset)
        if seconds % 60 or timedelta_microseconds(offset) or not -DAY_SECONDS < seconds < DAY_SECONDS:
            return False
    cdef unsigned int microsecond = datetime_microsecond(value)
    cdef unsigned int minutes = max(seconds, -seconds) // 60
    check_limit(out, 19 + 7 * (microsecond > 0) + 6 * (zone is not None) + len(name) + 2 * (len(name) > 0))
    put_day(out, value)
    put_padded(out, b"T", datetime_hour(value), 2)
    put_padded(out, b":", datetime_minute(value), 2)
    put_padded(out, b":", datetime_second(value), 2)
    if microsecond:
        put_padded(out, b".", microsecond, 6)
    if zone is not None:
        put_padded(out, b"-" if seconds < 0 else b"+", minutes // 60, 2)
        put_padded(out, b":", minutes % 60, 2)
    if name:
        put_char(out, b"[")
        put_bytes(out, name)
        put_char(out, b"]")
    put_char(out, b'"')
    return True


cdef bint put_timedelta(Output* out, object value) except -1:
    """Returns False and writes nothing for a huge one."""
    cdef long long days = value.days
    if not -MAX_DAYS < days < MAX_DAYS:
        return False
    put_digits(out, (days * DAY_SECONDS + <long long>value.seconds) * 1000000 + <long long>value.microseconds, 0)
    return True
