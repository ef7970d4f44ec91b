"""The snapshot of a large `State` is that of its pause, whatever commands do to the values before it is written."""

from __future__ import annotations

import enum
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Any
from uuid import UUID

import pytest
from test_updates import agree, member

import raftfast
from raftfast.errors import SnapshotError
from raftfast.machine_calls import LiveSnapshot
from raftfast.typed.machine.router import Router
from raftfast.typed.values import codec
from raftfast.typed.values.encoding import Form, packed
from raftfast.typed.values.pieces import PieceWriter

COUNT = 300
SIZE = 1000


@dataclass(frozen=True)
class Frozen:
    name: str
    city: str
    age: int | None
    score: float


@dataclass(frozen=True, slots=True)
class Slotted:
    name: str
    city: str


@dataclass(slots=True)
class Named:
    name: str
    city: str


@dataclass(slots=True)
class Derived(Named):
    zone: str | None
    alias: str


class Cached:
    __slots__ = ("cache",)


@dataclass(slots=True)
class WithCache(Cached):
    name: str


@dataclass(frozen=True)
class Holder:
    inner: Frozen
    tags: tuple[str, ...]


@dataclass(frozen=True)
class Visited:
    name: str
    visits: int = field(default=0, init=False)


class Color(enum.Enum):
    RED = "red"
    BLUE = "blue"


@dataclass
class Mutable:
    name: str
    color: Color = Color.RED
    when: datetime | None = datetime(2026, 1, 2, tzinfo=UTC)
    id: UUID = field(default_factory=lambda: UUID(int=7))
    data: bytes = b"\0"
    pair: tuple[int, list[float]] = field(default_factory=lambda: (10**30, [0.5, float("inf")]))
    numbers: dict[int, set[str]] = field(default_factory=lambda: {1: {"b", "a"}, 2: set()})
    extra: Any = field(default_factory=lambda: {"a": [1, None, {"b": 'é"\n'}], "c": []})


class Zone(tzinfo):
    hours = 1

    def utcoffset(self, _: datetime | None) -> timedelta:
        return timedelta(hours=self.hours)


class Shifting(tuple):
    """A tuple that can change."""

    items = ("a",)

    def __iter__(self) -> Any:
        return iter(self.items)


def frozen(number: int = 0) -> Frozen:
    return Frozen(f"name {number}", "Rome", number if number % 7 else None, number / 8)


def backwards(number: int) -> Frozen:
    record = object.__new__(Frozen)
    for name in ("score", "age", "city", "name"):
        object.__setattr__(record, name, getattr(frozen(number), name))
    return record


def with_more(number: int) -> Frozen:
    record = frozen(number)
    object.__setattr__(record, "more", "more")
    return record


def with_dict(number: int) -> Frozen:
    record = frozen(number)
    vars(record)["city"] = "Oslo"
    return record


def with_cached_hash(number: int) -> Visited:
    record = Visited(f"name {number}")
    object.__setattr__(record, "_hash", number)
    return record


def rename(record: Any) -> None:
    for _ in range(2):  # the second string may get the address of the first one
        object.__setattr__(record, "name", record.name.swapcase() + "!")


def change_all(record: Mutable) -> None:
    record.color = Color.BLUE
    record.when = None
    record.pair[1].clear()
    record.numbers[2].add("c")
    record.extra["a"][2]["b"] = 1


CHANGES: dict[str, tuple[Any, Callable[[int], Any], Callable[[Any], object]]] = {
    "frozen": (Frozen, frozen, rename),
    "frozen, by its dict": (Frozen, frozen, lambda record: vars(record).update(city="Oslo")),
    "frozen, filled backwards": (Frozen, backwards, rename),
    "frozen, with a further attribute": (Frozen, with_more, rename),
    "frozen, with a dict": (Frozen, with_dict, rename),
    "frozen, with a default that the class keeps": (
        Visited,
        with_cached_hash,
        lambda record: object.__setattr__(record, "visits", 1),
    ),
    "frozen, with slots": (Slotted, lambda number: Slotted(f"name {number}", "Rome"), rename),
    "slots in two classes": (Derived, lambda n: Derived(f"name {n}", "Rome", "east" if n % 3 else None, "x"), rename),
    "frozen in frozen": (Holder, lambda number: Holder(frozen(number), ()), lambda record: rename(record.inner)),
    "subclass of tuple": (
        Holder,
        lambda _: Holder(frozen(), Shifting("a")),
        lambda record: setattr(record.tags, "items", ("b",)),
    ),
    "own time zone": (
        datetime,
        lambda _: datetime(2026, 1, 2, tzinfo=Zone()),
        lambda when: setattr(when.tzinfo, "hours", 2),
    ),
    "mutable": (Mutable | None, lambda number: Mutable(f"name {number}"), change_all),
    "list": (list[str], lambda number: ["a"] * (number if number % 50 == 0 else 2), lambda each: each.append("b")),
}


@pytest.mark.parametrize("case", CHANGES)
def test_parts_keep_their_text_while_the_values_change(case: str) -> None:
    hint, make, change = CHANGES[case]
    form = Form(dict[str, hint])
    values = {f"key {number}": make(number) for number in range(COUNT)}
    before = packed(form.write(values))
    parts = list(form.parts(values, size=SIZE))
    for value in values.values():
        change(value)
    assert packed(form.write(values)) != before
    values.clear()
    assert b"".join(PieceWriter(codec, SIZE).joined(parts)) == before


@pytest.mark.parametrize(("hint", "make"), [(str, str), (int, int), (Frozen, frozen)])
def test_parts_of_a_set_keep_their_text(hint: Any, make: Callable[[int], Any]) -> None:
    form = Form(set[hint])
    values = set(map(make, range(1000)))
    before = packed(form.write(values))
    parts = list(form.parts(values, size=SIZE))
    for value in values if hint is Frozen else ():
        rename(value)
    values.clear()
    assert b"".join(PieceWriter(codec, SIZE).joined(parts)) == before


@pytest.mark.skipif(not raftfast.COMPILED, reason="the pure twin writes at once")
@pytest.mark.parametrize("make", [frozen, with_more, lambda number: Slotted(f"name {number}", "Rome")])
def test_parts_refer_to_the_strings_until_they_are_written(make: Callable[[int], Any]) -> None:
    values = list(map(make, range(COUNT)))
    form = Form(list[type(values[0])])
    name = values[COUNT // 2].name
    before = sys.getrefcount(name)
    parts = list(form.parts(values, size=SIZE))
    assert sys.getrefcount(name) == before + 1
    parts.clear()
    assert sys.getrefcount(name) == before


class People(raftfast.State):
    people: list[Frozen]
    holders: list[Holder]


def large_router() -> tuple[Router, Any]:
    router = member(People, [agree(People)])
    state = router.own
    state.people += map(frozen, range(8000))
    state.holders += (Holder(frozen(number), ("a",)) for number in range(8000))
    return router, state


def paused(router: Router) -> LiveSnapshot:
    snapshot = router.snapshot()
    assert isinstance(snapshot, LiveSnapshot)
    snapshot.freeze()
    return snapshot


@pytest.mark.medium
def test_snapshot_has_the_state_of_its_pause() -> None:
    router, state = large_router()
    before = b"".join(router.snapshot())
    snapshot = paused(router)
    rename(state.people[5000])
    state.holders.clear()
    assert b"".join(snapshot) == before
    other = Router(People())
    other.restore([before])
    assert other.own.people == list(map(frozen, range(8000)))


@pytest.mark.medium
@pytest.mark.parametrize(
    ("path", "name", "value", "message"),
    [
        ("people", "age", "old", r"People.people\[5000\].age must be int, not str"),
        ("holders", "tags", ["a"], r"People.holders\[5000\].tags must be tuple, not list"),
        ("holders", "inner", Mutable("a"), r"People.holders\[5000\].inner must be Frozen, not Mutable"),
    ],
)
def test_wrong_value_is_refused_even_if_it_is_mended_after_the_pause(
    path: str, name: str, value: Any, message: str
) -> None:
    router, state = large_router()
    record = getattr(state, path)[5000]
    right = getattr(record, name)
    object.__setattr__(record, name, value)
    snapshot = paused(router)
    object.__setattr__(record, name, right)
    with pytest.raises(SnapshotError, match=message):
        list(snapshot)


def test_number_that_is_too_long_is_refused() -> None:
    router, state = large_router()
    state.people[5000] = Frozen("a", "b", 10**5000, 0.5)
    with pytest.raises(SnapshotError, match="more digits"):
        list(paused(router))
    with pytest.raises(ValueError, match="more digits"):
        list(Form(list[Frozen]).pieces(state.people))


def test_other_attribute_is_not_taken_for_a_missing_field() -> None:
    router, state = large_router()
    object.__delattr__(state.people[5000], "score")
    object.__setattr__(state.people[5000], "other", 0.5)
    with pytest.raises(SnapshotError, match="score is missing"):
        list(paused(router))


@pytest.mark.parametrize("kind", [Named, WithCache])
def test_empty_slot_is_refused_only_if_it_was_empty_in_the_pause(kind: Any) -> None:
    form = Form(list[kind])
    values = [kind(*kind.__slots__) for _ in range(COUNT)]
    before = packed(form.write(values))
    parts = list(form.parts(values, size=SIZE))
    del values[-1].name
    if kind is WithCache:
        values[-1].cache = "no name"
    assert b"".join(PieceWriter(codec, SIZE).joined(parts)) == before
    with pytest.raises((TypeError, ValueError), match="name"):
        list(form.parts(values, size=SIZE))
