"""The program whose data is in `0.19/level_6`. That data names this module and its classes, and has a digest of its
commands, so none of them may change.
"""

import collections
from collections import defaultdict
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cached_property, partial
from pathlib import Path

import attrs

import raftfast

LINKS = 80
FORKS = 14


class Town(StrEnum):
    BERN = "Bern"


class lazy(cached_property):
    pass


@dataclass
class Parcel:
    town: str
    grams: float = 0.0
    labels: list[str] = field(default_factory=list)


@dataclass
class Route:
    stops: list[str] = field(default_factory=list)

    @lazy
    def stop_count(self) -> int:
        return len(self.stops)


@dataclass
class Express(Parcel):
    hours: int = 0


@dataclass(eq=False)
class Link:
    number: int
    next: "Link | None" = None


@dataclass
class Fork:
    ways: "list[Fork]"


@attrs.define
class Account:
    name: str
    cents: int = attrs.field(default=0, validator=attrs.validators.ge(0))

    def __hash__(self) -> int:
        return hash(self.name)


class Counting(raftfast.State):
    notes: list[str]

    @raftfast.command
    def note(self, text: str) -> None:
        self.notes.append(text)


class Depot(Counting):
    parcels: raftfast.LargeDict[str, Parcel]
    by_town = raftfast.Index[str, Parcel]("parcels", "town", "-grams")
    routes: raftfast.LargeDict[str, Route]
    loaded: list[Parcel]
    newest: Parcel | None
    rings: dict[str, Link]
    forks: dict[str, Fork]
    sizes: dict[str, tuple[int, ...]]
    shelves: dict[str, dict[str, dict[str, int]]]
    accounts: dict[str, Account]
    bank: raftfast.LargeDict[str, Account]
    seen: list[str]

    @raftfast.command
    def fill(self, key: str) -> None:
        """Makes each form that level 6 adds to a snapshot."""
        self.parcels[f"{key} light"] = Parcel("Oslo", 1.5)
        self.parcels[f"{key} heavy"] = Parcel("Oslo", 900.0)
        self.loaded += [Parcel("Oslo", labels=["fragile"]), Express("Rome", hours=2)]
        self.parcels[key] = Parcel(Town.BERN, labels=self.loaded[-2].labels)
        self.newest = self.loaded[-1]

        route = self.routes[key] = self.routes[f"{key} back"] = Route()
        self.seen.append(f"{route.stop_count} stops")
        route.stops.append(key)

        first = last = Link(0)
        for number in range(1, LINKS):
            last.next = last = Link(number)
        last.next = self.rings[key] = first

        fork = Fork([])
        for _ in range(FORKS):
            fork = Fork([fork, fork])
        self.forks[key] = fork

        self.sizes[key] = collections.namedtuple("Size", "width height")(3, 4)
        self.shelves[key] = defaultdict(partial(defaultdict, int))
        self.accounts[key] = self.bank[key] = Account(key)

    @raftfast.command
    def look(self, key: str) -> None:
        """Stores what a command finds only from level 6."""
        self.accounts[key].cents += 100
        self.seen.append(f"{self.routes[key].stop_count} stops to {self.parcels[key].town!r}")
        self.seen += self.by_town.keys("Oslo", limit=1)

    @raftfast.command
    def note(self, text: str) -> None:
        try:
            super().note(text)
        except Exception as error:
            self.notes.append(f"{text}: {error}")


def node_in(folder: Path, kind: type[Depot] = Depot) -> raftfast.Node:
    return raftfast.Node(folder, bus_port=0, state=kind())
