"""The programs whose data is in `0.20/level_7`. That data names this module and its classes, and has a digest of their
commands, so none of them may change.
"""

from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic

import raftfast

PRICES = {"stalls": 40, "box": 90}
HOUSE_RULES = ["no phones"]


class Booking(pydantic.BaseModel, extra="allow"):
    area: str
    starts: datetime
    seats: int = 1
    note: str = ""


class BoxOffice(raftfast.State, atomic=True):
    bookings: raftfast.LargeDict[str, Booking]
    by_area = raftfast.Index[str, Booking]("bookings", "area", "starts")
    history: list[Booking]
    revenue: int = 0
    letters = raftfast.Outbox("letters", str)

    @raftfast.command
    def book(self, key: str, booking: Booking) -> None:
        """Raises KeyError for an area without a price, after it has changed all other fields."""
        self.bookings[key] = booking
        self.history.append(booking.model_copy())
        self.letters.put(f"ticket {key}")
        self.letters.put(f"bill {key}", key=key)
        self.revenue += PRICES[booking.area]


def bookings_of(key: str) -> dict[str, Booking]:
    """Both times are in the hour that occurs twice, and the box has the earlier one."""
    starts = datetime(2025, 10, 26, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))
    return {
        f"{key} stalls": Booking(area="stalls", starts=starts.replace(fold=1), note=""),
        f"{key} box": Booking(area="box", starts=starts, seats=2, guest="Ada"),
    }


@dataclass
class Prop:
    labels: list[str]


@attrs.define
class Lamp:
    watts: int


class Cue(msgspec.Struct):
    line: int


@dataclass
class Curtain:
    metres: int

    def __post_init__(self) -> None:
        self.metres += 1


class Stage(raftfast.State):
    rules: dict[str, list[str]]
    casts: dict[str, dict[str, int]]
    props: raftfast.LargeDict[str, Prop]
    things: dict[str, Any]

    @raftfast.command
    def fill(self, key: str) -> None:
        """Makes each detail that level 7 adds. No hint names the records among the things."""
        self.rules[key] = HOUSE_RULES
        self.casts[key] = frozendict(actors=3)
        prop = self.props[key] = Prop([])
        self.things[key] = [Lamp(60), Cue(7), Curtain(4), frozendict({1: HOUSE_RULES}), PRICES, prop]

    @raftfast.command
    def label(self, key: str) -> None:
        """Changes a row through a field whose hint lacks its class."""
        self.things[key][-1].labels.append(key)


def node_in(folder: Path, kind: type[raftfast.State]) -> raftfast.Node:
    return raftfast.Node(folder, bus_port=0, state=kind())
