"""The warning about many records in a `State`, and its two cures on stored data."""

import asyncio
import importlib
import re
import sys
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, make_dataclass
from datetime import time, timedelta
from decimal import Decimal
from ipaddress import IPv4Address, IPv6Address
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple, TypedDict
from uuid import UUID

import attrs
import pydantic
import pytest

from node_cluster import CONFIG, error_of
from raftfast import Rejected, State, command, store_as
from raftfast.extensions import COMPILED
from raftfast.testing import Cluster
from raftfast.typed.machine import sizes
from raftfast.typed.machine.router import Router
from raftfast.typed.values.counting import count_values
from raftfast.typed.values.encoding import form_of
from raftfast.typed.values.records import RecordShape

pytestmark = pytest.mark.medium

DOCS = Path(__file__).parents[2] / "docs"
LIMITS = (
    "MAX_SCALARS",
    "MAX_FLAT_RECORDS",
    "MAX_RECORDS",
    "MAX_NESTED_RECORDS",
    "MAX_SLOW_RECORDS",
    "MAX_HOOKED_VALUES",
)
SLOWDOWN = 1 if COMPILED else 10
"""The manual gives the pure package a tenth of each limit."""
SLOTS = "slots=True, or move the field into a shared dict"
MOVE = "elections: move the field into a shared dict"


@dataclass(slots=True)
class Flat:
    name: str


@dataclass
class Plain:
    name: str


@dataclass(frozen=True)
class Frozen:
    name: str


@dataclass(slots=True)
class OnPlainBase(Plain):
    pass


@dataclass
class Tagged:
    name: str
    tags: list[str] = field(default_factory=list)


@dataclass(slots=True)
class Either:
    name: int | str


@attrs.define
class Defined:
    name: str


class Model(pydantic.BaseModel):
    name: str


class Row(TypedDict):
    name: str


class OtherRow(TypedDict):
    name: str
    age: int


class Named(NamedTuple):
    name: str


@dataclass
class Team:
    members: list[Plain]


@dataclass
class Club:
    former: list[tuple[Team]]
    present: list[list[Team]]


@dataclass
class Branch:
    left: "Branch | None"
    right: "Branch | None"


@dataclass(slots=True)
class Priced:
    name: str
    price: Decimal = Decimal(1)


@dataclass
class PlainPriced(Priced):
    pass


class Cents(int):
    pass


store_as(Cents, int, encode=int, decode=Cents)


def count_records(hint: Any, value: Any) -> dict[str, float]:
    found = count_values(form_of(hint).shape, value)
    return {shape.name: number for (shape, _), number in found.items() if isinstance(shape, RecordShape)}


def tree(depth: int) -> Branch | None:
    return Branch(tree(depth - 1), tree(depth - 1)) if depth else None


def many(kind: Any, number: int) -> list[Any]:
    return [kind(name=f"the record {at:030}") for at in range(number)]


def router_of(**fields: tuple[Any, Any]) -> Router:
    """Each field has a hint and a value. The padding is there because a tiny snapshot counts nothing."""
    fields["padding"] = (str, "x" * 100_000)
    hints = {name: hint for name, (hint, _) in fields.items()}
    state = type("Bank", (State,), {"__annotations__": hints})()
    router = Router(state)
    vars(state).update({name: value for name, (_, value) in fields.items()})
    return router


@pytest.fixture
def warnings(monkeypatch, caplog) -> Callable[[Router], list[str]]:
    """Sets a twentieth of the compiled limits, and gives a function that returns the warnings of a snapshot."""
    for name in LIMITS:
        monkeypatch.setattr(sizes, name, getattr(sizes, name) * SLOWDOWN // 20)

    def of(router: Router) -> list[str]:
        caplog.clear()
        list(router.snapshot())
        return caplog.messages

    return of


@pytest.mark.parametrize(
    ("hint", "kind", "limit", "cure"),
    [
        (Flat, Flat, "MAX_FLAT_RECORDS", MOVE),
        (Defined, Defined, "MAX_FLAT_RECORDS", MOVE),
        (Plain, Plain, "MAX_RECORDS", SLOTS),
        (Frozen, Frozen, "MAX_RECORDS", SLOTS),
        (OnPlainBase, OnPlainBase, "MAX_RECORDS", SLOTS),
        (Priced, Priced, "MAX_RECORDS", MOVE),
        (PlainPriced, PlainPriced, "MAX_NESTED_RECORDS", SLOTS),
        (Tagged, Tagged, "MAX_NESTED_RECORDS", MOVE),
        (Named, Named, "MAX_RECORDS", MOVE),
        (Model, Model, "MAX_SLOW_RECORDS", MOVE),
        (Row, Row, "MAX_SLOW_RECORDS", MOVE),
        (Either, Either, "MAX_SLOW_RECORDS", MOVE),
        (Flat | Plain, Flat, "MAX_SLOW_RECORDS", MOVE),
    ],
)
def test_warning_names_the_cure_of_a_class_at_three_quarters_of_its_limit(warnings, hint, kind, limit, cure) -> None:
    most = getattr(sizes, limit)
    assert warnings(router_of(accounts=(list[hint], many(kind, most * 74 // 100)))) == []
    router = router_of(accounts=(list[hint], many(kind, most * 76 // 100)))
    (line,) = warnings(router)
    assert re.match(rf"Bank\.accounts holds about [\d,]+ records of the class {kind.__name__}, .* at 76 % ", line)
    assert cure in line
    assert warnings(router) == []


@pytest.mark.parametrize(
    ("hint", "value", "limit"),
    [
        (int, 1, "MAX_SCALARS"),
        (Flat | None, Flat(""), "MAX_FLAT_RECORDS"),
        (Decimal, Decimal(1), "MAX_FLAT_RECORDS"),
        (frozenset[str], frozenset(), "MAX_RECORDS"),
        (Any, {}, "MAX_RECORDS"),
        (time, time(1), "MAX_NESTED_RECORDS"),
        (timedelta, timedelta(1), "MAX_FLAT_RECORDS"),
        (int | str, 1, "MAX_NESTED_RECORDS"),
        (deque[int], deque(), "MAX_NESTED_RECORDS"),
        (IPv4Address, IPv4Address(1), "MAX_SLOW_RECORDS"),
        (Cents | None, Cents(1), "MAX_HOOKED_VALUES"),
    ],
)
def test_values_of_a_dict_are_warned_of_with_large_dict_as_the_cure(warnings, hint, value, limit) -> None:
    router = router_of(accounts=(dict[int, hint], dict.fromkeys(range(getattr(sizes, limit) * 76 // 100), value)))
    (line,) = [each for each in warnings(router) if "limits.md" in each]
    assert "at 76 % " in line
    assert "elections: declare the field as a raftfast.LargeDict;" in line


@pytest.mark.parametrize(("length", "cure"), [(5, "declare the field as"), (60, "give each inner item a key")])
@pytest.mark.parametrize("item", [1, Flat("")])
def test_changing_the_hint_is_advised_only_for_short_values(warnings, item, length, cure) -> None:
    lists = {key: [item] * length for key in range(sizes.MAX_RECORDS)}
    router = router_of(accounts=(dict[int, list[type(item)]], lists))
    (line,) = [each for each in warnings(router) if "holds about" in each]
    assert f"elections: {cure}" in line


@pytest.mark.parametrize(
    ("hint", "make", "expected"),
    [
        (dict[IPv6Address, int], lambda: {IPv6Address(n): n for n in range(800)}, "800 .*IPv6Address.* 81 %.* as keys"),
        (set[UUID], lambda: {UUID(int=n) for n in range(4000)}, "4,000 values of the type UUID.* 80 %.* shared dict"),
        (Counter[int], lambda: Counter(range(10_000)), "10,000 values of the type int.* 80 %"),
    ],
)
def test_keys_and_items_count(warnings, hint, make, expected) -> None:
    (line,) = warnings(router_of(accounts=(hint, make())))
    assert re.search(expected, line)


@pytest.mark.parametrize(("value", "number"), [(IPv6Address(1), 400), (time(1), 2000)])
def test_each_slow_field_of_a_record_counts_if_it_is_set(warnings, value, number) -> None:
    login = make_dataclass("Login", [("first", type(value)), ("last", type(value) | None)], slots=True)
    assert warnings(router_of(logins=(list[login], [login(value, None) for _ in range(number)]))) == []
    (line,) = warnings(router_of(logins=(list[login], [login(value, value) for _ in range(number)])))
    assert f"about {2 * number:,} values of the type {type(value).__name__}" in line


@pytest.mark.parametrize("hint", [deque[int], Counter[str], OrderedDict[str, int]])
def test_container_in_a_field_counts_as_a_list_does(warnings, hint) -> None:
    visit = make_dataclass("Visit", [("recent", hint)])
    visits = [visit(hint()) for _ in range(sizes.MAX_NESTED_RECORDS * 76 // 100)]
    (line,) = warnings(router_of(visits=(list[visit], visits)))
    assert "records of the class Visit, and the State is at 76 % " in line


def test_fields_share_the_limit_and_the_heaviest_is_named(warnings) -> None:
    flat = (list[Flat], many(Flat, sizes.MAX_FLAT_RECORDS * 3 // 10))
    plain = (list[Plain], many(Plain, sizes.MAX_RECORDS // 2))
    (line,) = warnings(router_of(flat=flat, plain=plain))
    assert line.startswith("Bank.plain holds about 6,200 records of the class Plain, and the State is at 80 % ")


def test_restore_warns_too(warnings, caplog) -> None:
    pieces = list(router_of(accounts=(list[Plain], many(Plain, sizes.MAX_RECORDS))).snapshot())
    caplog.clear()
    router_of(accounts=(list[Plain], [])).restore(pieces)
    assert [SLOTS in line for line in caplog.messages] == [True]


@pytest.mark.parametrize(
    ("hint", "make", "expected"),
    [
        (
            dict[int, dict[int, Plain]],
            lambda: {n: dict(enumerate(many(Plain, n**3))) for n in range(9)},
            {"Plain": 1296},
        ),
        (dict[int, Team], lambda: {n: Team(many(Plain, n % 7)) for n in range(7000)}, {"Team": 7000, "Plain": 21000}),
        (deque[Plain] | None, lambda: deque(many(Plain, 3000)), {"Plain": 3000}),
        (list[Plain | None], lambda: [None, Plain("")] * 3000, {"Plain": 3000}),
        (list[tuple[Plain, int, Flat]], lambda: [(Plain(""), 1, Flat(""))] * 3000, {"Plain": 3000, "Flat": 3000}),
        (dict[Frozen, int], lambda: dict.fromkeys(many(Frozen, 3000), 0), {"Frozen": 3000}),
        (set[Frozen], lambda: set(many(Frozen, 3000)), {"Frozen": 3000}),
        (list[Row | OtherRow], lambda: [{"name": ""}, {"name": "", "age": 1}] * 1500, {"Row": 1500, "OtherRow": 1500}),
        (Branch, lambda: tree(14), {"Branch": 2**14 - 1}),
        (dict[int, Team], dict, {}),
        (OrderedDict[int, Plain], lambda: OrderedDict(enumerate(many(Plain, 3000))), {"Plain": 3000}),
        (list[list[Plain]], lambda: [many(Plain, 3000), *[[]] * 200_000], {"Plain": 3000}),
        (list[list[Plain]], lambda: [*[[]] * 3000, many(Plain, 3000), *[[]] * 3000], {"Plain": 3000}),
        (
            Club,
            lambda: Club([(Team([]),)] * 40_000, [[Team(many(Plain, 3))] * 1000]),
            {"Club": 1, "Team": 41_000, "Plain": 3000},
        ),
    ],
)
def test_estimate_finds_records_in_nested_containers(hint, make, expected) -> None:
    assert count_records(hint, make()) == pytest.approx(expected, rel=0.05)


def test_oldest_records_with_the_longest_lists_do_not_stand_for_all() -> None:
    teams = [Team([Plain("")] * (1000 // rank)) for rank in range(1, 20_000)]
    found = count_records(list[Team], teams)
    assert sum(found.values()) == pytest.approx(sum(1 + len(team.members) for team in teams), rel=0.5)


def test_oldest_and_largest_sets_do_not_stand_for_all() -> None:
    followers = {rank: set(range(1 + 5000 // rank)) for rank in range(1, 20_000)}
    found = count_values(form_of(dict[int, set[int]]).shape, followers)
    assert sum(found.values()) == pytest.approx(sum(1 + len(each) for each in followers.values()), rel=0.5)


def test_error_of_a_property_fails_no_restore(caplog) -> None:
    @dataclass
    class Lazy:
        tags: list[str]

    pieces = list(router_of(rows=(list[Lazy], [Lazy(["a"])])).snapshot())
    Lazy.tags = property(lambda _: 1 / 0, lambda self, tags: vars(self).update(kept=tags))  # type: ignore[assignment]
    router = router_of(rows=(list[Lazy], []))
    router.restore(pieces)
    assert router.own.rows[0].kept == ["a"]
    assert caplog.messages == ["the records of Bank can't be counted: ZeroDivisionError('division by zero')"]


def test_estimate_reads_no_more_of_a_larger_value(monkeypatch) -> None:
    reads = []
    monkeypatch.setattr(Team, "__getattribute__", lambda *pair: reads.append(1) or object.__getattribute__(*pair))
    shape = form_of(list[Team]).shape
    reads.clear()
    count_values(shape, [Team([])] * 100_000)
    assert 0 < len(reads) <= 1000


def test_manual_has_the_limits_of_the_warning() -> None:
    section = (DOCS / "reference" / "sizes.md").read_text(encoding="utf-8").partition("## How many values")[2]
    rows = re.findall(r"^\| ([\d,]+) \|", section, re.MULTILINE)
    assert rows == [f"{getattr(sizes, name) * SLOWDOWN:,}" for name in (*LIMITS, "MAX_KEPT_ROWS")]


def bank(*, slots: bool) -> Any:
    @dataclass(slots=slots)
    class Account:
        name: str
        balance: int = 0

    class Bank(State):
        accounts: dict[int, Account]

        @command
        def open(self, first: int, end: int) -> None:
            self.accounts |= {number: Account(f"name {number}") for number in range(first, end)}

        @command
        def pay(self, number: int) -> Account:
            self.accounts[number].balance += 1
            return self.accounts[number]

    return Bank()


async def test_adding_slots_is_a_rolling_update_that_can_go_back(tmp_path: Path) -> None:
    has_slots = False
    async with Cluster(3, state=lambda: bank(slots=has_slots), directory=tmp_path, config=CONFIG) as cluster:
        await cluster.nodes[0].state.open(0, 3000)
        balances = count(1)
        for member, has_slots in (0, True), (0, False), (0, True), (1, True), (2, True), (2, False):
            await cluster.nodes[member].compact()
            await cluster.nodes[member].state.open(3000, 3010)  # these are read from the log
            node = await cluster.restart(cluster.nodes[member])
            await cluster.wait_until(lambda: all(each.ready for each in cluster.nodes))
            for each in cluster.nodes:
                assert (await each.state.pay(7)).balance == next(balances)
            await cluster.wait_until(cluster.converged)
            assert [hasattr(each, "__dict__") for each in node.state.accounts.values()] == [not has_slots] * 3010


@pytest.fixture
def releases(monkeypatch) -> Iterator[list[Any]]:
    """The program of examples/move_to_shared_dict.py before and after the move."""
    monkeypatch.syspath_prepend(DOCS.parent / "examples")
    new = importlib.import_module("move_to_shared_dict")

    class Flags(State):
        flags: dict[str, new.Flag]

        @command
        def put(self, name: str, flag: new.Flag) -> None:
            self.flags[name] = flag

    yield [SimpleNamespace(Flag=new.Flag, Flags=Flags), new]
    del sys.modules[new.__name__]


@pytest.mark.slow
async def test_example_moves_a_field_into_a_dict_beside_writes(tmp_path: Path, releases: list[Any]) -> None:
    old, new = releases
    expected = {str(number): old.Flag(0) for number in range(2500)}

    async def write(node: Any, name: str) -> None:
        expected[name] = old.Flag(expected[name].share + 1)
        await new.put(node, name, expected[name])

    release = old
    async with Cluster(3, state=lambda: release.Flags(), directory=tmp_path, config=CONFIG) as cluster:
        nodes = cluster.nodes
        await nodes[0].call_many(old.Flags.put.call(*pair) for pair in expected.items())
        release = new
        for member in range(2):
            await cluster.restart(nodes[member])
            await cluster.wait_until(lambda: all(each.ready for each in nodes))
            await write(nodes[member], "1")
            assert isinstance(await error_of(new.move(nodes[member])), Rejected)
            await nodes[2].barrier()
            assert nodes[2].state.flags == expected

        # The move begins on a follower that has not heard of the last update yet.
        if (leader := await cluster.leader()) is not nodes[1]:
            await leader.transfer_leadership(nodes[1].node_id)
        await nodes[0].barrier()
        transports = [link._transport for link in nodes[0]._known().links.values()]
        for transport in transports:
            transport.pause_reading()
        await cluster.restart(nodes[2])
        await cluster.wait_until(lambda: nodes[2].ready)
        await write(nodes[2], "1")
        interrupted = asyncio.create_task(new.move(nodes[0]))
        for transport in transports:
            transport.resume_reading()
        await cluster.wait_until(lambda: nodes[1].state.is_moving or interrupted.done())
        if not interrupted.cancel():
            await interrupted
        await write(nodes[1], "2499")
        moving = asyncio.create_task(new.move(nodes[0]))
        for name in ("0", "1200", "2400") * 5:
            await write(nodes[1], name)
            assert await new.get(nodes[2], name) == expected[name]
            assert await new.get(nodes[2], "2300") == old.Flag(0)
        await moving

        await nodes[2].barrier()
        assert nodes[2].state.flags == {}
        assert dict(nodes[2].dict("flags", old.Flag).items()) == expected

        class Flags(State, version=2):
            is_moving: bool = False

        for release in new, SimpleNamespace(Flags=Flags):  # noqa: B007  (the first round cuts the logs)
            for member in range(3):
                await cluster.restart(nodes[member])
                await cluster.wait_until(lambda: all(each.ready for each in nodes))
        await cluster.wait_until(lambda: all(each._inner.schema.agreed.version == 2 for each in cluster.machines))
        await cluster.restart(nodes[0])
        await nodes[0].barrier()
        assert dict(nodes[0].dict("flags", old.Flag).items()) == expected
