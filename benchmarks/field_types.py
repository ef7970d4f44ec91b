"""Users with the types of real records, for the limits in docs/reference/sizes.md."""

from collections import deque
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import partial
from ipaddress import IPv4Address

import pydantic

from bookings import ZONES
from workers.service_process import User, user


@dataclass
class CheckedUser(User):
    def __post_init__(self) -> None:
        if self.age < 0:
            raise ValueError("an age can't be negative")


@dataclass
class DequeUser(User):
    recent: deque[int] = field(default_factory=lambda: deque([1, 2], maxlen=10))


@dataclass(slots=True)
class TimedUser:
    __annotations__ = User.__annotations__ | {"seen": datetime, "idle": timedelta}


def timed_user(number: int, kind: type) -> tuple[str, TimedUser]:
    seen = datetime.fromtimestamp(1_700_000_000 + number, ZONES[number % len(ZONES)])
    return user(number, partial(kind, seen=seen, idle=timedelta(seconds=number)))


@dataclass
class AddressUser(User):
    address: IPv4Address = field(default_factory=lambda: IPv4Address("192.0.2.1"))


@dataclass
class UrlUser(User):
    page: pydantic.AnyUrl = field(default_factory=lambda: pydantic.AnyUrl("https://example.com/jane"))
