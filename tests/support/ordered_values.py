"""Values of each type that an `Index` sorts, and their order as plain Python computes it."""

from __future__ import annotations

import enum
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import PurePosixPath
from random import Random
from typing import Any, Literal
from uuid import UUID
from zoneinfo import ZoneInfo


class Level(enum.Enum):
    LOW = 1
    MIDDLE = 20
    HIGH = 300


class Color(enum.StrEnum):
    RED = "r"
    BLUE = "b"


class Access(enum.Flag):
    READ = 1
    WRITE = 2
    RUN = 4


OFFSETS = [UTC, timezone(timedelta(hours=5, minutes=30)), timezone(-timedelta(hours=23, minutes=59, seconds=7))]
BERLIN = ZoneInfo("Europe/Berlin")


def text(rng: Random) -> str:
    return "".join(rng.choices('aab \0\1\2\n\r\t\b\f\x1f\x7f"\\/,:]}éÿ€\ud800\uffff😀', k=rng.randrange(4)))


def integer(rng: Random) -> int:
    return rng.choice([-1, 1]) * (
        rng.randrange(12) * 10 ** rng.choice([0, 0, 1, 2, 17, 99, 100, 130]) + rng.randrange(2)
    )


def real(rng: Random) -> float:
    usual = rng.randrange(-30, 30) * 10.0 ** rng.choice([0, -1, -7, 16, 100, -101, 300])
    return rng.choice([usual, usual, rng.random(), -0.0, 5e-324, float("inf"), float("-inf"), float("nan"), 3])


def decimal(rng: Random) -> Decimal:
    usual = f"{rng.randrange(-120, 120)}E{rng.choice([0, -1, -2, -9, 3, 98, -102, 4000, -4000])}"
    return Decimal(rng.choice([usual, usual, usual, "1.50", "-0.00", "NaN", "-Infinity"]))


def naive(rng: Random) -> datetime:
    day = rng.choice([date(1, 1, 1), date(1900, 3, 1), date(2024, 2, 29), date(2026, 10, 25), date(9999, 12, 31)])
    return datetime.combine(day, clock(rng))


def clock(rng: Random) -> time:
    return time(rng.choice([0, 2, 23]), rng.choice([0, 30]), rng.choice([0, 59]), rng.choice([0, 0, 1, 999_999]))


def aware(rng: Random) -> datetime:
    return naive(rng).replace(tzinfo=rng.choice([*OFFSETS, BERLIN, BERLIN]), fold=rng.randrange(2))


TYPES: dict[str, tuple[Any, Callable[[Random], Any]]] = {
    "str": (str, text),
    "bytes": (bytes, lambda rng: bytes(rng.choices(b"\0\1a\x7f\x80\xfc\xff", k=rng.randrange(6)))),
    "bool": (bool, lambda rng: rng.random() < 0.5),
    "int": (int, integer),
    "float": (float, real),
    "Decimal": (Decimal, decimal),
    "UUID": (UUID, lambda rng: UUID(int=rng.randrange(16) << 4 * rng.choice([0, 12, 31]))),
    "date": (date, lambda rng: naive(rng).date()),
    "naive datetime": (datetime, naive),
    "aware datetime": (datetime, aware),
    "naive time": (time, lambda rng: clock(rng).replace(tzinfo=rng.choice([None, BERLIN]))),
    "aware time": (time, lambda rng: clock(rng).replace(tzinfo=rng.choice(OFFSETS))),
    "timedelta": (timedelta, lambda rng: timedelta(rng.choice([0, -1, 999_999]), microseconds=rng.randrange(-2, 3))),
    "enum": (Level, lambda rng: rng.choice(list(Level))),
    "StrEnum": (Color, lambda rng: rng.choice(list(Color))),
    "Flag": (Access, lambda rng: Access(rng.randrange(8))),
    "Literal": (Literal["b", "a", "ab"], lambda rng: rng.choice(["b", "a", "ab"])),
    "union": (
        int | Decimal | str | list[int] | PurePosixPath,
        lambda rng: rng.choice([integer(rng), decimal(rng), text(rng), [1], PurePosixPath("a")]),
    ),
}
"""By name, a hint and a function that draws a value."""

UNORDERED, NONE = 98, 99


def place_of(value: Any) -> tuple[int, Any]:
    """Returns the rank of a value's type, and what Python compares within that type."""
    if isinstance(value, enum.Enum):
        value = value.value
    if value is None:
        return NONE, 0
    if value != value or isinstance(value, list | PurePosixPath):
        return UNORDERED, 0
    if isinstance(value, int | float | Decimal):
        return 0, Decimal(repr(value)) if isinstance(value, float) else value
    if isinstance(value, datetime) and value.tzinfo is not None:
        return 2, value.replace(tzinfo=None) - datetime.min - value.utcoffset()
    return 1 if isinstance(value, str) else 2, value


class Descending:
    def __init__(self, value: Any) -> None:
        self.value = value

    def __eq__(self, other: Any) -> bool:
        return bool(self.value == other.value)

    def __lt__(self, other: Descending) -> bool:
        return bool(other.value < self.value)


def sort_key(value: Any, descends: bool = False) -> tuple[int, Any]:
    rank, inner = place_of(value)
    return rank, Descending(inner) if descends else inner
