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
from raftfast.typed.large_dict.form import LargeForm
from raftfast.typed.machine.router import OWN, Router
from raftfast.typed.values.encoding import form_of
from raftfast.version import since

pytestmark = [
    pytest.mark.medium,
    pytest.mark.skipif(not raftfast.COMPILED, reason="only compiled code can hide an object"),
]


class Color(enum.Enum):
    RED = "red"


@dataclass(slots=True)
class Place:
    city: str


@dataclass(frozen=True)
class Flat:
    name: str
    color: Color = Color.RED
    when: datetime | None = datetime(2026, 1, 2, tzinfo=UTC)
    span: timedelta = timedelta(1)
    id: UUID = field(default_factory=lambda: UUID(int=7))
    place: Place = field(default_factory=lambda: Place("Rome"))
    pairs: tuple[tuple[int, str], ...] = ((1, "a"),)


@dataclass
class Link:
    next: Link | None = None


@dataclass
class Loose:
    value: Any = None


@dataclass(frozen=True)
class Cached:
    name: str = ""

    @cached_property
    def view(self) -> list[Any]:
        return [self]


@dataclass(frozen=True)
class Proud:
    name: str = ""

    def __post_init__(self) -> None:
        object.__setattr__(self, "me", [self])


@dataclass(frozen=True)
class Line:
    count: int = 0


@dataclass
class Order:
    lines: list[Line] = field(default_factory=list)

    def __post_init__(self) -> None:
        for line in self.lines:
            object.__setattr__(line, "order", self)


@dataclass
class Plain:
    name: str = ""


@dataclass(frozen=True)
class Lazy:
    name: str = ""

    def fill_cache(self) -> None:
        object.__setattr__(self, "cache", [self])


class WithCache:
    __slots__ = ("__weakref__", "cache")


@dataclass(slots=True)
class Roomy(WithCache):
    name: str = ""


@dataclass(slots=True, weakref_slot=True)
class Owner:
    part: Plain | None = None

    def adopt(self) -> None:
        self.part = Plain()
        self.part.cache = self


class Shop(raftfast.State):
    flats: list[Flat]
    neighbours: list[tuple[Flat, Order]]
    """`Order` must expose only the records inside it."""


def shop_with(count: int) -> tuple[Router, Any]:
    router = member(Shop, [agree(Shop)])
    router.cluster_level = lambda: since.LATEST_VALUES
    shop = router.own
    shop.flats += (Flat(f"name {number}", pairs=((number, "a"),)) for number in range(count))
    return router, shop


def test_records_are_hidden_by_a_snapshot_and_a_restore() -> None:
    router, shop = shop_with(3000)
    other = Router(Shop())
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


CYCLES = {
    Link: lambda record: setattr(record, "next", record),
    Loose: lambda record: setattr(record, "value", record),
    Cached: lambda record: record.view,
    Proud: lambda record: None,
    Line: lambda record: Order([record]),
    Plain: lambda record: setattr(record, "cache", [record]),
    Lazy: Lazy.fill_cache,
    Owner: Owner.adopt,
    Roomy: lambda record: setattr(record, "cache", [record]),
}


@pytest.mark.parametrize("last_step", ["command", "snapshot", "restore"])
@pytest.mark.parametrize("kind", CYCLES)
def test_cycles_that_hints_or_classes_allow_are_freed(kind: type, last_step: str) -> None:
    def fill(self: Any, records: Any) -> None:
        self.records.extend(records)

    fill.__annotations__["records"] = list[kind]
    hints = {"records": list[kind], "orders": list[Order]}
    state = type("Records", (raftfast.State,), {"__annotations__": hints, "fill": raftfast.command(fill)})
    router = member(state, [agree(state)])
    router.cluster_level = lambda: since.LATEST_VALUES
    router.apply(2, OWN + state.fill.encode([kind()] * 6000))
    if last_step != "command":
        pieces = list(router.snapshot())
    if last_step == "restore":
        router.restore(pieces)
    CYCLES[kind](router.own.records[3000])
    gone = weakref.ref(router.own.records.pop(3000))
    gc.collect()
    assert gone() is None


@pytest.mark.parametrize("count", [1, 3000])
def test_snapshot_reveals_a_record_that_has_got_a_reference(count: int) -> None:
    router, shop = shop_with(count)
    router.restore(list(router.snapshot()))
    assert not gc.is_tracked(shop.flats[-1])
    object.__setattr__(shop.flats[-1], "me", [shop.flats[-1]])
    list(router.snapshot())
    gone = weakref.ref(shop.flats.pop())
    gc.collect()
    assert gone() is None


@pytest.mark.parametrize("part", [UUID(int=1), Color.RED, (UUID(int=1), "a")])
def test_tuple_keys_of_a_large_dict_are_hidden(part: Any) -> None:
    form = LargeForm(raftfast.LargeDict[tuple[int, tuple[UUID, str] if type(part) is tuple else type(part)], int])
    written = form.of({(number, part): number for number in range(10)})
    restored = form.decode_pieces([form.encode(written)])
    assert not any(gc.is_tracked(key) for large in (written, restored) for key in large)
