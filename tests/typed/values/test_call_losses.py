"""A call refuses a public attribute or the rules of a time zone that it would lose, and nothing that comes back."""

from __future__ import annotations

import threading
from collections import deque
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from pathlib import Path
from typing import Any, ClassVar, NamedTuple
from uuid import uuid4
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
import pytest

import raftfast
from node_cluster import CONFIG
from raftfast import Node, State
from raftfast.typed.containers.texts import values_of
from raftfast.typed.values.encoding import Form
from raftfast.typed.values.shapes import Doubtful
from twins import IMPLEMENTATIONS, load_twin


class Stats:
    count = 0


def add_size(record: Any) -> None:
    record.size = len(record.prices)


@dataclass
class Cart:
    prices: list[int] = field(default_factory=list)
    paid = False
    shown: ClassVar

    def __post_init__(self) -> None:
        self.notes: list[str] = []
        self.stats = Stats()
        self.lock = threading.Lock()
        self.total = sum(self.prices)
        if self.prices:
            self.is_used = True
        add_size(self)

    def largest(self) -> int:
        if not hasattr(self, "top"):
            self.top = max(self.prices)
        return self.top


@dataclass
class Plain:
    a: int = 0
    b: int = 0


@dataclass
class WithId:
    def __post_init__(self) -> None:
        self.id = uuid4()


@attrs.define(slots=False)
class OfAttrs:
    a: int = 0


class OfMsgspec(msgspec.Struct, dict=True):
    a: int = 0


class Pair(NamedTuple):
    a: int = 0


class OpenPair(Pair):
    pass


class Slot:
    __slots__ = ("extra",)


@dataclass(slots=True)
class WithSlot(Slot):
    a: int = 0


@dataclass
class Tree:
    leaves: list[Plain]

    def __post_init__(self) -> None:
        for leaf in self.leaves:
            leaf.parent = self


class Vector:
    """It compares as an array of numpy does."""

    def __eq__(self, other: Any) -> Any:
        return self

    def __bool__(self) -> bool:
        raise ValueError("ambiguous")


@dataclass
class Tools:
    name: str = "a"

    def __post_init__(self) -> None:
        self.vectors = [Vector()]
        self.handlers = {"lock": (threading.Lock(), lambda: None)}
        self.padded: dict[int, str] = {}

    def pad(self, width: int) -> str:
        if width not in self.padded:
            self.padded[width] = self.name.center(width)
        return self.padded[width]


def changed(record: Any, **attributes: Any) -> Any:
    for name, value in attributes.items():
        setattr(record, name, value)
    return record


def write(hint: Any, value: Any) -> None:
    """Writes a value for a dict and as an argument."""

    def put(self: Any, value: Any) -> None:
        pass

    put.__annotations__["value"] = hint
    values_of(hint).write(value)
    type("Own", (State,), {"put": raftfast.command(put)}).put.encode(value)


def assert_refused(hint: Any, value: Any, lost: str) -> None:
    with pytest.raises(ValueError, match=f"would lose {lost}"):
        write(hint, value)
    for twin in IMPLEMENTATIONS:
        form = Form(hint, twin=load_twin(twin, "codec"))
        with pytest.raises(Doubtful):
            form.call_codec.encode(value, 100)
        assert form.encode(value)  # a snapshot must not fail for it


def test_containers_that_the_class_fills_again_are_accepted() -> None:
    tools = Tools()
    tools.pad(3)
    write(Tools, tools)
    assert_refused(Tools, changed(tools, handlers={"lock": (threading.Lock(), 1)}), "its attribute handlers")


@pytest.mark.parametrize("kind", [Plain, Cart, OfAttrs, OfMsgspec, OpenPair, WithSlot])
def test_public_attribute_is_refused_and_a_private_one_is_left_out(kind: Any) -> None:
    write(kind, kind() if kind is WithSlot else changed(kind(), _extra=1))
    assert_refused(kind, changed(kind(), extra=1), "its attribute extra; make that a field")


@pytest.mark.parametrize(
    ("hint", "wrap"),
    [
        (dict[str, list[Plain | None]], lambda each: {"a": [None, each]}),
        (deque[Plain], lambda each: deque([each])),
        (list[Plain] | list[int], lambda each: [each]),
        (list[Plain], lambda each: type("Own", (list,), {})([each])),
        (Tree, lambda each: Tree([each])),
    ],
)
def test_attribute_is_found_at_any_place(hint: Any, wrap: Any) -> None:
    write(hint, wrap(Plain()))
    assert_refused(hint, wrap(changed(Plain(), extra=1)), "its attribute extra")


def test_attributes_that_the_constructor_would_reset_are_refused() -> None:
    assert_refused(Cart, changed(Cart(), notes=["a"]), "its attribute notes")
    assert_refused(Cart, changed(Cart(), paid=True), "its attribute paid")
    assert_refused(Cart, changed(Cart(), stats=changed(Stats(), count=1)), "its attribute stats")
    assert_refused(WithId, WithId(), "its attribute id")
    assert_refused(Plain, Tree([Plain()]).leaves[0], "its attribute parent")


def test_computed_and_declared_attributes_pass() -> None:
    cart = changed(Cart([1, 2]), shown=True, paid=False)
    cart.largest()
    cart.prices.clear()
    write(Cart, cart)


def test_attribute_with_its_literal_first_value_needs_no_check_and_others_stay_refused() -> None:
    @dataclass
    class Page:
        path: str = "/"

        def __post_init__(self) -> None:
            self.visits = 0
            self.notes = []

    write(Page, Page())
    for twin in IMPLEMENTATIONS:
        assert Form(Page, twin=load_twin(twin, "codec")).call_codec.encode(Page("/other"), 100)
    assert_refused(Page, changed(Page(), visits=1), "its attribute visits")
    assert_refused(Page, changed(Page(), notes=["a"]), "its attribute notes")
    assert_refused(Page, changed(Page(), other=0), "its attribute other")


def load_weights(record: Any) -> None:
    record.weights = Vector()
    record.layers.append(Vector())


def test_literal_first_value_that_another_function_replaces_is_not_compared() -> None:
    @dataclass
    class Network:
        def __post_init__(self) -> None:
            self.weights = None
            self.layers = []
            load_weights(self)

    for _ in range(2):
        write(Network, Network())


def test_attribute_behind_a_descriptor_with_a_default_is_refused() -> None:
    class Default:
        def __get__(self, record: Any, kind: type) -> int:
            return 0

    @dataclass
    class Ticket:
        title: str = "a"
        priority = Default()

    assert_refused(Ticket, changed(Ticket(), priority=1), "its attribute priority")


def test_usual_values_need_no_check() -> None:
    @dataclass
    class Sum:
        parts: list[Plain]
        at: datetime

        def __post_init__(self) -> None:
            self.count, self._lock = len(self.parts), threading.Lock()

    value = Sum([Plain()], datetime(2027, 1, 1, tzinfo=ZoneInfo("Europe/Berlin")))
    write(Sum, value)
    for twin in IMPLEMENTATIONS:
        assert Form(Sum, twin=load_twin(twin, "codec")).call_codec.encode(value, 100)


@pytest.mark.medium
async def test_transaction_raises_for_an_attribute_that_its_body_has_changed(tmp_path: Path) -> None:
    async with Node(tmp_path, config=CONFIG) as node:
        carts = node.dict("carts", Cart)
        await carts.set("a", Cart())
        with pytest.raises(ValueError, match="would lose its attribute notes"):
            async with carts.transaction() as view:
                view["a"].notes.append("urgent")


class Seasons(tzinfo):
    """Names its offset only for a date, as the zones of dateutil do."""

    def __init__(self, winter: int, summer: int) -> None:
        self.hours = winter, summer

    def utcoffset(self, at: datetime | None) -> timedelta | None:
        return None if at is None else timedelta(hours=self.hours[4 <= at.month <= 10])

    def dst(self, at: datetime | None) -> None:
        return None


class Meeting(pydantic.BaseModel):
    at: datetime


def test_zone_with_rules_that_have_no_name_is_refused() -> None:
    at = datetime(2027, 1, 1, 9, tzinfo=Seasons(1, 2))
    for hint, value in ((datetime, at), (Meeting, Meeting(at=at)), (dict[datetime, int] | int, {at: 1})):
        assert_refused(hint, value, "the rules of its time zone; use a zoneinfo.ZoneInfo, or convert it to UTC")


def test_zones_that_lose_nothing_pass() -> None:
    of_pytz = type("Berlin", (Seasons,), {"__module__": "pytz.tzfile"})(1, 2)
    of_pydantic = Meeting(at="2027-01-01T09:00+01:00").at.tzinfo
    for zone in (None, UTC, timezone(timedelta(hours=1)), ZoneInfo("Asia/Tokyo"), Seasons(1, 1), of_pytz, of_pydantic):
        write(datetime, datetime(2027, 1, 1, 9, tzinfo=zone))
