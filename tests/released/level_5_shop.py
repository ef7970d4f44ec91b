"""The program whose data is in `0.18/level_5`. That data names this module and its classes, and has a digest of its
commands, so none of them may change.
"""

from collections import Counter, defaultdict, deque
from dataclasses import dataclass, field
from datetime import date
from enum import Flag, StrEnum
from pathlib import Path

from pydantic import SecretStr

import raftfast


class Status(StrEnum):
    PAID = "paid"


class Access(Flag):
    READ = 1
    WRITE = 2


class Sku(str):
    pass


class Cents(int):
    pass


class Weight(float):
    pass


class Digest(bytes):
    pass


class Tags(list):
    pass


@dataclass
class Order:
    status: str = ""
    items: dict[str, int] = field(default_factory=dict)
    tags: list[str] = field(default_factory=list)
    codes: set[str] = field(default_factory=set)
    token: SecretStr | None = None
    count: int = 0


@dataclass
class RushOrder(Order):
    hours: int = 0


@dataclass
class Visit:
    page: str

    def __post_init__(self) -> None:
        self.hits = 0
        self.draft = True


class Shop(raftfast.State):
    orders: dict[str, Order]
    archive: raftfast.LargeDict[str, Order]
    visits: dict[str, Visit]
    current: Order | None
    wrong_items: list[int]
    wrong_field: Order = field(default_factory=Order)
    notes: list[str]

    @raftfast.command
    def fill(self, key: str) -> None:
        """Makes each kind of detail, and each kind of value in a detail."""
        tags = Tags(["gift"])
        tags.owner = key
        order = self.orders[key] = Order(Status.PAID, Counter(tea=2), tags, {Sku("a-1")})
        self.current = order
        self.archive[key] = order
        self.archive[f"{key} alone"] = Order(items=defaultdict(int, tea=1))
        self.orders[f"{key} rush"] = RushOrder(Status.PAID, token=SecretStr("sesame"), hours=2)

        twice = [1]
        order.remarks = [
            (1, 2.5, None),
            {1},
            frozenset({2}),
            deque([3], maxlen=4),
            {date(2026, 1, 2): b"\xff"},
            [Sku("b"), Cents(5), Weight(0.5), Digest(b"d")],
            Access.READ | Access.WRITE,
            order.items,
            twice,
            twice,
            Tags(["old"]),
        ]
        order.remarks[-1].owner = "bob"

        visit = self.visits[key] = Visit("/")
        visit.hits += 3
        del visit.draft

        self.wrong_items.extend([1, key])
        self.wrong_field.count = key

    @raftfast.command
    def count(self) -> None:
        """Changes `orders` and `archive` only if the assignment in `fill` has kept the object."""
        self.current.count += 1

    @raftfast.command
    def note(self, text: str) -> None:
        self.notes.append(text)


def node_in(folder: Path) -> raftfast.Node:
    return raftfast.Node(folder, bus_port=0, state=Shop())
