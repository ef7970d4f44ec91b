"""The definitions that both twins of `walk` use."""

from datetime import timezone
from enum import IntEnum
from typing import Any
from zoneinfo import ZoneInfo

type Path = tuple[Any, ...]
"""The steps to a value: the name of a field, an index, or a key. A key that is no `str` or `int` is `(position,)`."""

type Ranges = dict[int, tuple[Any, Any, list[tuple[int, int, int]]]]
"""By the `id` of a list, tuple or dict: it, its shape, and in order the only items that may have details.

Each range has a start, a stop, and the number of items in front of it that the text leaves out.
"""

SCALARS = frozenset((type(None), bool, int, float, str))

MAX_DEPTH = 130
"""No deeper value can be written."""

SAFE_DEPTH = 30
"""A value of this depth is not too deep to be written, although a union or a deque takes several levels of JSON."""

SWOLLEN_HEIGHT = 8
SWOLLEN_PARTS = 4096
"""A `Survey` asks whether a value is swollen if it has more levels and more parts. Changing them changes digests."""

GROWTH_BETWEEN_TESTS = 8
"""It asks again about an outer value only if that has so many times the parts."""

MAX_PARTS = 1 << 40
"""No text has more parts."""


class Kind(IntEnum):
    """The kinds of outlines. The values of those from `CLOSED` on may have an identity that matters."""

    OPTIONAL = 0
    UNION = 1
    SINGLE = 2
    TIME = 3
    CHOICE = 4
    CLOSED = 5
    """A type of `store_as`, whose functions answer for what is inside."""
    ITEMS = 6
    FIXED = 7
    SET = 8
    DICT = 9
    KEYED = 10
    """A `TypedDict`."""
    RECORD = 11


def has_usual_zone(value: Any) -> bool:
    """Returns whether the time zone of a `datetime` or `time` is read as one of the same class."""
    zone = value.tzinfo
    return zone is None or type(zone) is timezone or (type(zone) is ZoneInfo and zone.key is not None)


def is_same(first: Any, second: Any) -> bool:
    """Returns whether two scalars or descriptions are stored alike. `==` confuses 0.0 with -0.0, and 1 with True."""
    kind = type(first)
    return kind is type(second) and (first == second if kind in (str, int) else repr(first) == repr(second))


def give_way() -> None:
    """Does nothing. Compiled code calls it, because another thread can get the GIL only in a function of Python."""
