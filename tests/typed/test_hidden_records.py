"""The garbage collector skips the flat records of a `State`, and still frees the cycles that a program can make."""

from __future__ import annotations

import enum
import gc
import weakref
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import cached_property
from typing import Any
from uuid import UUID

import pytest
from test_updates import agree, member

import raftfast
from raftfast.typed.router import OWN, Router
from raftfast.typed.values.encoding import form_of
from raftfast.version import since

pytestmark = pytest.mark.skipif(not raftfast.COMPILED, reason="only compiled code can hide an object")


class Color(enum.Enum):
    RED = "red"


@dataclass(frozen=True, slots=True)
class Place:
    city: str


@dataclass
class Flat:
    name: str
    color: Color = Color.RED
    when: datetime | None = datetime(2026, 1, 2, tzinfo=UTC)
    span: timedelta = timedelta(1)
    id: UUID = field(default_factory=lambda: UUID(int=7))
    place: Place = Place("Rome")
    pairs: tuple[tuple[int, str], ...] = ((1, "a"),)


@dataclass
class Link:
    next: Link | None = None


@dataclass
class Loose:
    value: Any = None


@dataclass
class Cached:
    name: str = ""

    @cached_property
    def view(self) -> list[Any]:
        return [self]


@dataclass
class Proud:
    name: str = ""

    def __post_init__(self) -> None:
        self.me = [self]


@dataclass
class Line:
    count: int = 0


@dataclass
class Order:
    lines: list[Line] = field(default_factory=list)

    def __post_init__(self) -> None:
        for line in self.lines:
            line.order = self


class Shop(raftfast.State):
    flats: list[Flat]
    orders: list[Order]

    @raftfast.command
    def add(self, flat: Flat) -> None:
        self.flats.append(flat)

    @raftfast.command
    def make_cycles(self, link: Link, loose: Loose, cached: Cached, proud: Proud, line: Line) -> None:
        link.next = link
        loose.value = loose
        assert cached.view
        Order([line])
        MADE.extend(map(weakref.ref, (link, loose, cached, proud, line)))


MADE: list[weakref.ref[Any]] = []


def shop_with(count: int) -> tuple[Router, Any]:
    router = member(Shop, [agree(Shop)])
    router.cluster_level = lambda: since.LATEST_VALUES
    shop = router.own
    shop.flats += (Flat(f"name {number}", pairs=((number, "a"),)) for number in range(count))
    return router, shop


def test_records_are_hidden_by_a_command_a_snapshot_and_a_restore() -> None:
    router, shop = shop_with(3000)
    own = Flat("own", pairs=())
    other = Router(Shop())
    Shop.add(shop, own)
    shop.apply(1, Shop.add.encode(own))
    assert [gc.is_tracked(flat) for flat in shop.flats[-2:]] == [True, False]
    gc.collect()  # it untracks the tuples, from the inside
    gc.collect()
    other.restore(router.snapshot())
    assert not any(map(gc.is_tracked, shop.flats))
    assert not any(map(gc.is_tracked, other.own.flats))
    gone = weakref.ref(other.own.flats.pop())
    assert gone() is None


def test_values_that_callers_get_are_not_hidden() -> None:
    form = form_of(Flat)
    assert gc.is_tracked(form.decode(form.write(Flat("a"))))


def test_cycles_that_hints_or_classes_allow_are_freed() -> None:
    router, _ = shop_with(0)
    MADE.clear()
    router.apply(1, OWN + Shop.make_cycles.encode(Link(), Loose(), Cached(), Proud(), Line()))
    gc.collect()
    assert [made() for made in MADE] == [None] * 5


@pytest.mark.parametrize("count", [1, 3000])
def test_snapshot_reveals_a_record_that_has_got_a_reference(count: int) -> None:
    router, shop = shop_with(count)
    shop.apply(1, Shop.add.encode(Flat("a")))
    assert not gc.is_tracked(shop.flats[-1])
    shop.flats[-1].me = [shop.flats[-1]]
    list(router.snapshot())
    gone = weakref.ref(shop.flats.pop())
    gc.collect()
    assert gone() is None
