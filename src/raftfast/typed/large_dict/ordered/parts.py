"""Defines the order of values. Each becomes a *part*: a tag, a payload that sorts as the value does, and `END`.

A payload has no byte below 2. Commands depend on the order, and a cursor has an entry that may go to a member of
another release. So the bytes are fixed, and tests/vectors/index.json has examples.
"""

from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from types import NoneType
from typing import Any, Final
from uuid import UUID

from raftfast.errors import is_local

END: Final = b"\1"
HIGH: Final = b"\xff\xff"
"""Sorts after anything that can follow the same beginning of an entry."""

NUMBER: Final = b"A"
TEXT: Final = b"B"
NAIVE_DATETIME: Final = b"C"
AWARE_DATETIME: Final = b"D"
DATE: Final = b"E"
IDENTIFIER: Final = b"F"
BYTES: Final = b"G"
DURATION: Final = b"H"
NAIVE_TIME: Final = b"I"
AWARE_TIME: Final = b"J"
UNORDERED: Final = b"Y"
"""The tag of NaN, and of a type without an order. It has no payload."""
NONE: Final = b"Z"

RIVALS: Final = {
    NAIVE_DATETIME: AWARE_DATETIME,
    AWARE_DATETIME: NAIVE_DATETIME,
    NAIVE_TIME: AWARE_TIME,
    AWARE_TIME: NAIVE_TIME,
}
"""The tags whose values have the same class, but can't be compared."""

_MINUS_INFINITY, _NEGATIVE, _ZERO, _POSITIVE, _INFINITY = b"\3", b"\4", b"\5", b"\6", b"\7"
_MAX_SHORT_POWER = 100

_SHIFT = bytes((each + 3) % 256 for each in range(256))  # UTF-8 has no byte above 0xF4
_UNSHIFT = bytes((each - 3) % 256 for each in range(256))
_INVERT = bytes((257 - each) % 256 for each in range(256))

_DAY = 86_400_000_000


def _inverted(payload: bytes) -> bytes:
    """Reverses the order. The last byte puts a payload behind the longer ones that begin with it."""
    return payload.translate(_INVERT) + b"\xff"


def _text(value: str) -> bytes:
    return str.encode(value, "utf-8", "surrogatepass").translate(_SHIFT)


def text_in(payload: bytes) -> str:
    """Returns the `str` that has this payload."""
    return payload.translate(_UNSHIFT).decode("utf-8", "surrogatepass")


def _number(value: int | float | Decimal) -> bytes:
    """Writes the sign, the power of ten, and pairs of digits. A float has the digits that Python prints for it."""
    number = Decimal(float.__repr__(value) if isinstance(value, float) else value)
    if number.is_nan():
        return UNORDERED
    if number.is_infinite():
        return NUMBER + (_MINUS_INFINITY if number.is_signed() else _INFINITY)
    if not number:
        return NUMBER + _ZERO
    is_negative, digits, _ = number.as_tuple()
    power = number.adjusted()
    if abs(power) <= _MAX_SHORT_POWER:
        size = bytes([128 + power])
    else:
        size = b"%c%020d" % (3 if power < 0 else 254, 10**19 + power)  # the power of a `Decimal` has at most 19 digits
    pairs = zip(digits[::2], (*digits[1::2], 0), strict=False)
    size += bytes([10 * tens + ones + 3 for tens, ones in pairs]).rstrip(b"\3")
    return NUMBER + (_NEGATIVE + _inverted(size) if is_negative else _POSITIVE + size)


def _instant(value: datetime | time, days: int, naive: bytes) -> bytes:
    """Writes microseconds in nine bytes of seven bits. The first day is 1, so no offset makes them negative."""
    count = days * _DAY + (3600 * value.hour + 60 * value.minute + value.second) * 1_000_000 + value.microsecond
    offset = value.utcoffset()
    if offset:
        count -= offset // timedelta.resolution
    payload = bytes([(count >> shift & 127) + 3 for shift in range(56, -1, -7)])
    return (naive if offset is None else RIVALS[naive]) + payload


_WRITERS: dict[type, Callable[[Any], bytes]] = {
    NoneType: lambda value: NONE,
    str: lambda value: TEXT + _text(value),
    **dict.fromkeys((bool, int, float, Decimal), _number),
    datetime: lambda value: _instant(value, value.toordinal(), NAIVE_DATETIME),
    date: lambda value: DATE + _text(date.isoformat(value)),
    UUID: lambda value: IDENTIFIER + _text(UUID.__str__(value)),
    bytes: lambda value: BYTES + _text(bytes.decode(value, "latin-1")),
    timedelta: lambda value: DURATION + _number(value // timedelta.resolution)[1:],
    time: lambda value: _instant(value, 1, NAIVE_TIME),
}


def ordered_class(value: object) -> type | None:
    """Returns the class or base class that gives a value its order, or None."""
    kind = type(value)
    return kind if kind in _WRITERS else next(filter(_WRITERS.__contains__, kind.__mro__), None)


def open_part(value: object) -> bytes:
    """Returns the tag and the ascending payload of any value. A wrong value must not make a command fail."""
    if type(value) not in _WRITERS and isinstance(value, Enum):
        value = value.name if ordered_class(value.value) is None else value.value
    kind = ordered_class(value)
    try:
        return UNORDERED if kind is None else _WRITERS[kind](value)
    except Exception as error:  # from a subclass, or from a `tzinfo` of the program
        if is_local(error):
            raise
        return UNORDERED


def closed(part: bytes, descends: bool) -> bytes:
    """Completes an `open_part`. The tags keep their order, so None comes last in both directions."""
    return part[:1] + _inverted(part[1:]) + END if descends else part + END
