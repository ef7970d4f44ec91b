"""Numbers as clients write them: integers, decimals for INCRBYFLOAT, and doubles for scores.

INCRBYFLOAT calculates with 64 binary digits, as Redis does on x86. The code uses integers for that, so that the result
does not depend on a member's processor or libraries.
"""

import re
from fractions import Fraction
from math import isfinite

from .replies import ReplyError

MAX_INT64 = (1 << 63) - 1

_DIGITS = 64
_PLACES = 17
_MAX_DIGITS = 1000
"""Most digits before the decimal point, and after it. It limits input and output, so a result can be added to again."""

_FORM = re.compile(rb"[+-]?(?=\.?[0-9])[0-9]{0,%d}\.?[0-9]{0,%d}(?:[eE]([+-]?[0-9]{1,5}))?" % ((_MAX_DIGITS,) * 2))
_DOUBLE = re.compile(rb"[+-]?(?:(?=\.?[0-9])[0-9]*+\.?[0-9]*+(?:e[+-]?[0-9]+)?|inf(?:inity)?)", re.IGNORECASE)
_INFINITE = re.compile(rb"[+-]?inf(inity)?", re.IGNORECASE)


def parse_int(raw: bytes) -> int | None:
    """Parses a signed 64-bit integer in its canonical form. Returns None for anything else.

    `int()` would also accept spaces, underscores, a plus sign, and digits that are not ASCII.
    """
    digits = raw[1:] if raw[:1] == b"-" else raw
    if not 0 < len(digits) <= 19 or not digits.isdigit() or (digits[0] == 48 and raw != b"0"):
        return None
    number = int(raw)
    return number if -MAX_INT64 - 1 <= number <= MAX_INT64 else None


def integer(raw: bytes, refusal: str = "ERR value is not an integer or out of range") -> int:
    """Parses an integer like `parse_int`. Raises ReplyError if it is invalid."""
    number = parse_int(raw)
    if number is None:
        raise ReplyError(refusal)
    return number


def floating(raw: bytes) -> Fraction | None:
    """Parses a decimal number and rounds it. Returns None for an infinite one. Raises ReplyError if it is invalid."""
    if _INFINITE.fullmatch(raw):
        return None
    form = _FORM.fullmatch(raw)
    if form is None or abs(int(form[1] or b"0")) >= _MAX_DIGITS:
        raise ReplyError("ERR value is not a valid float")
    return _rounded(Fraction(raw.decode("ascii")))


def _rounded(number: Fraction) -> Fraction:
    """Rounds to the nearest number with 64 binary digits, and to the even one if two are equally near."""
    excess = abs(number.numerator).bit_length() - number.denominator.bit_length()
    unit = Fraction(2) ** (excess - _DIGITS)
    while abs(number) >= unit * (1 << _DIGITS):
        unit *= 2
    return round(number / unit) * unit


def as_text(number: Fraction) -> bytes:
    """Formats a number with at most 17 decimal places, without trailing zeros. Raises ReplyError if it is too large."""
    units = round(_rounded(number) * 10**_PLACES)
    if abs(units) >= 10 ** (_MAX_DIGITS + _PLACES):
        raise ReplyError("ERR increment would produce NaN or Infinity")
    text = f"{abs(units):0{_PLACES + 1}}"
    text = f"{text[:-_PLACES]}.{text[-_PLACES:]}".rstrip("0").rstrip(".")
    return (f"-{text}" if units < 0 else text).encode()


def double_of(raw: bytes, refusal: str = "ERR value is not a valid float", *, may_overflow: bool = False) -> float:
    """Parses a 64-bit float. Raises ReplyError if it is invalid, too large or too small.

    With `may_overflow`, a number that is too large becomes infinite.
    """
    if _DOUBLE.fullmatch(raw):
        score = float(raw)
        digits = raw.lower().partition(b"e")[0].strip(b"+-.0")
        if b"n" in digits or ((may_overflow or isfinite(score)) and (score or not digits)):
            return score
    raise ReplyError(refusal)
