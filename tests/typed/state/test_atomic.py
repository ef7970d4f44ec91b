"""A command of an atomic class changes everything or nothing, and leaves trees of the hinted types."""

from __future__ import annotations

import copy
import pickle
import threading
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from enum import StrEnum
from functools import cached_property
from pathlib import Path
from typing import Any, ClassVar
from zoneinfo import ZoneInfo

import pydantic
import pytest

from raftfast import CommandFailed, Index, LargeDict, Node, State, blocking, command
from raftfast.typed.state.atomic import stored


class Color(StrEnum):
    RED = "red"


@dataclass
class Seat:
    sold: bool = False
    notes: list[str] = field(default_factory=list)
    counts: dict[str, int] = field(default_factory=dict)


@dataclass
class Box(Seat):
    chairs: int = 4


@dataclass
class Cart:
    prices: list[int]

    def __post_init__(self) -> None:
        self.total = sum(self.prices)


class User(pydantic.BaseModel):
    name: str = ""
    _visits: int = 0
    _cache: int = 0


class Gone(Exception):
    def __init__(self, seat: Seat) -> None:
        super().__init__("gone")
        self.seat = seat


FREE = Seat()
USUAL = ["usual"]

STEPS: list[Callable[[Any], Any]] = []
"""The body of `Office.run`."""


class Office(State, atomic=True):
    seats: LargeDict[int, Seat]
    old_seats: LargeDict[int, Seat]
    carts: LargeDict[str, Cart]
    users: LargeDict[str, User]
    colors: LargeDict[Color, int]
    revenue: int = 0
    sold: Counter[str]
    journal: list[str]
    old_journal: list[str]
    tags: frozenset[str] = frozenset("ab")
    by_sold = Index[int, Seat]("seats", "sold")

    @command(raises=Gone, deterministic=True)
    def run(self) -> int | None:
        return STEPS[-1](self)

    @command
    def book(self, name: str) -> None:
        self.journal.append(name)
        if not name:
            raise LookupError("no name")


def new_office() -> Office:
    return Office(seats={0: Seat(), 1: Seat(), 2: Seat()}, carts={"a": Cart([1])}, users={"a": User()})


def directly(office: Office, step: Callable[[Any], Any]) -> Any:
    STEPS[:] = [step]
    return Office.run(office)


def by_log(office: Office, step: Callable[[Any], Any]) -> Any:
    STEPS[:] = [step]
    return office.apply(1, Office.run.encode())


def code(text: str) -> Callable[[Any], Any]:
    """Returns a step that runs statements, and returns their variable `result`."""

    def step(self: Any) -> Any:
        names = {**globals(), "self": self}
        exec(text, names)
        return names.pop("result", None)

    return step


def all_of(office: Office) -> tuple[Any, ...]:
    return b"".join(office.snapshot()), list(office.seats), office.by_sold.keys(False, limit=None)


CHANGES = """
self.seats[1].sold = True
del self.seats[0]
self.seats[7] = Seat()
assert self.by_sold.keys(False, limit=None) == [2, 7]
self.revenue += 10
self.sold["gig"] += 1
self.tags |= {"c"}
Office.book(self, "ann")
"""

FAILURES = {
    "1 // 0": "division by zero",
    "Office.book(self, '')": "no name",
    "result = 'ten'": "the result of run",
    "self.revenue = 'ten'": r"Office\.revenue must be int",
    "self.seats[2].notes.append(4)": r"Office\.seats\[2\]\.notes\[0\] must be str",
    "self.seats['a'] = Seat()": r"Office\.seats: a key must be int",
    "self.journal.append(None)": r"Office\.journal\[1\] must be str",
    "self.seats[2] = Box()": "not Box",
    "self.seats[2].buyer = 'ann'": "would lose buyer, which is no field",
    "self.carts['a'].total = 99": "would lose total, which is no field",
    "self.seats[2].rest = iter([1])": "would lose rest, which is no field",
    "self.users['a']._visits += 1": "would lose _visits, which is no field",
    "self.seats[2].counts = Counter('a')": r"Office\.seats\[2\]\.counts is a Counter",
    "self.seats[2].notes.append(self.seats[2].notes)": "must be str",
    "self.old_seats = self.seats; self.seats = {}; self.carts.clear(); 1 // 0": "division by zero",
    "self.old_journal = self.journal; self.journal = []; 1 // 0": "division by zero",
    "self.other = 1": "needs a type hint",
    "del self.revenue": "can't be deleted",
    "vars(self)['revenue'] = 5": "does not support item assignment",
    "self.restore([])": "can't call restore",
}


@pytest.mark.parametrize("run", [directly, by_log])
@pytest.mark.parametrize("failure", FAILURES)
def test_failed_command_changes_nothing(run: Any, failure: str) -> None:
    office = new_office()
    before = all_of(office)
    with pytest.raises(Exception, match=FAILURES[failure]):
        run(office, code(CHANGES + failure))
    assert all_of(office) == before
    run(office, code(CHANGES))
    assert (office.revenue, office.sold, office.journal, office.tags) == (10, {"gig": 1}, ["ann"], set("abc"))
    assert (list(office.seats), office.by_sold.keys(True, limit=None)) == ([1, 2, 7], [1])


@pytest.mark.medium
async def test_node_hides_a_failed_command_from_threads_and_from_the_next_call(tmp_path: Path) -> None:
    def look(self: Any) -> None:
        self.seats = {}
        self.carts["a"].prices.clear()
        self.revenue = 5
        self.journal.append("x")
        thread = threading.Thread(target=lambda: seen.extend(view(each) for each in (office, self)))
        thread.start()
        thread.join()
        raise Gone(Seat(True))

    def view(state: Any) -> tuple[Any, ...]:
        return list(state.seats), state.carts["a"].prices, state.revenue, list(state.journal)

    seen: list[Any] = []
    async with Node(tmp_path, state=new_office()) as node:
        office = node.state
        STEPS[:] = [look]
        with pytest.raises(Gone) as gone:
            await office.run()
        assert gone.value.seat.sold
        assert seen == [([0, 1, 2], [1], 0, [])] * 2
        results = await node.call_many(map(Office.book.call, ["a", "", "b"]), return_exceptions=True)
        assert [type(each) for each in results] == [type(None), CommandFailed, type(None)]
        assert office.journal == ["a", "b"]


@pytest.mark.medium
def test_blocking_state_may_be_atomic(tmp_path: Path) -> None:
    class Till(blocking.State, atomic=True):
        cents: int = 0

        @command
        def add(self, cents: int) -> int:
            self.cents += 1
            return self.cents // cents

    with blocking.Node(tmp_path, state=Till()) as node:
        with pytest.raises(CommandFailed):
            node.state.add(0)
        assert node.state.add(1) == 1


def test_caught_error_keeps_the_changes_of_the_inner_command() -> None:
    office = new_office()
    directly(office, code("try: Office.book(self, '')\nexcept LookupError: pass"))
    assert office.journal == [""]


def test_shared_parts_are_split_when_the_command_ends() -> None:
    office = new_office()
    directly(office, code("self.seats[0] = self.seats[1] = Seat(notes=self.journal); self.journal.append('a')"))
    directly(office, code("self.seats[0].notes.append('b')"))
    assert (office.seats[0].notes, office.seats[1].notes, office.journal) == (["a", "b"], ["a"], ["a"])


def test_another_whole_field_is_copied_but_a_swap_or_a_move_keeps_it() -> None:
    office = new_office()
    Office.book(office, "a")
    directly(office, code("self.old_journal = self.journal; self.journal.clear()"))
    directly(office, code("self.old_seats = self.seats; self.seats[0].sold = True; del self.seats[1]"))
    assert (office.old_journal, office.old_seats) == (["a"], {0: Seat(), 1: Seat(), 2: Seat()})
    directly(office, code("self.seats, self.old_seats = self.old_seats, self.seats"))
    assert (list(office.seats), office.old_seats) == ([0, 1, 2], {0: Seat(True), 2: Seat()})
    directly(office, code("moved = self.journal = self.old_journal; self.old_journal = []; moved.append('b')"))
    assert (office.journal, office.old_journal) == (["a", "b"], [])


def test_constant_is_copied_as_a_field_and_as_a_row() -> None:
    office = new_office()
    directly(office, code("self.seats.setdefault(9, FREE).sold = True; self.journal = USUAL; self.journal.append('x')"))
    assert (office.seats[9].sold, office.journal) == (True, ["usual", "x"])
    assert not FREE.sold
    assert USUAL == ["usual"]


def test_derived_attributes_follow_and_caches_are_dropped() -> None:
    office = new_office()
    directly(office, code("self.carts['a'].prices.append(2); self.carts['a']._cache = 1"))
    directly(office, code("self.carts['b'] = cart = Cart([]); cart.prices.append(5)"))
    assert [vars(cart) for cart in office.carts.values()] == [
        {"prices": [1, 2], "total": 3},
        {"prices": [5], "total": 5},
    ]


class Matcher:
    """Is no supported type."""

    def __init__(self, pattern: str) -> None:
        self.pattern = pattern


@dataclass
class Rule:
    pattern: str = ""
    hits: ClassVar

    def __post_init__(self) -> None:
        self.lock = threading.Lock()
        self.matcher = Matcher(self.pattern) if self.pattern else None
        self.hooks: list[Any] = []
        self.callback = self.guard = None

    def guarded(self) -> Any:
        if self.guard is None:
            self.guard = threading.Lock()
        return self.guard

    def shouted(self) -> str:
        if not hasattr(self, "upper"):
            self.upper = self.pattern.upper()
        return self.upper

    def noted(self) -> list[str]:
        if not hasattr(self, "notes"):
            self.notes = []
        return self.notes


class Rules(State, atomic=True):
    rows: LargeDict[int, Rule]
    rules: list[Rule]
    seats: list[Seat]

    @command(deterministic=True)
    def run(self) -> None:
        STEPS[-1](self)


def run_rules(rules: Rules, text: str) -> None:
    STEPS[:] = [code(text)]
    rules.apply(1, Rules.run.encode())


@pytest.mark.parametrize("place", ["self.rows[0]", "self.rules[0]"])
@pytest.mark.parametrize("change", ["rest = iter([1])", "callback = print", "hooks.append(print)"])
def test_attribute_of_an_unsupported_type_fails_the_command(place: str, change: str) -> None:
    rules = Rules(rows={0: Rule()}, rules=[Rule()])
    with pytest.raises(TypeError, match=f"would lose {change[:4]}"):
        run_rules(rules, f"{place}.pattern = 'a'; {place}.{change}")
    assert rules.rows[0] == rules.rules[0] == Rule()


def test_record_may_make_its_own_attributes_of_unsupported_types() -> None:
    rules = Rules()
    run_rules(rules, "self.rows[0] = Rule(); self.rules.append(Rule('a')); self.rules[0].pattern = ''")
    run_rules(rules, "for each in self.rows[0], self.rules[0]:\n with each.lock, each.guarded(): each.pattern += 'b'")
    assert rules.rows[0] == rules.rules[0] == Rule("b")


@pytest.mark.parametrize("name", ["hits", "last_cache"])
@pytest.mark.parametrize("value", ["1", "[1]", "print", "each.hooks"])
def test_marked_attribute_is_dropped(name: str, value: str) -> None:
    rules = Rules(rows={0: Rule()}, rules=[Rule()])
    setattr(rules.rules[0], name, 7)  # as a reader does on one member
    run_rules(rules, f"for each in self.rows[0], self.rules[0]: each.pattern = 'a'; each.{name} = {value}")
    assert [(each.pattern, hasattr(each, name)) for each in (rules.rows[0], rules.rules[0])] == [("a", False)] * 2
    with pytest.raises(TypeError, match="would lose other"):
        run_rules(rules, f"each = self.rows[0]; each.{name} = {value}; each.other = 1")


def test_public_cache_that_a_reader_has_filled_fails_no_command() -> None:
    rules = Rules(rows={0: Rule("a")}, rules=[Rule("a")])
    assert rules.rules[0].shouted() == "A"
    run_rules(rules, "self.rules[0].pattern += 'b'; self.rows[0].pattern += self.rows[0].shouted()")
    assert (rules.rules[0].shouted(), rules.rows[0].shouted()) == ("AB", "AA")
    with pytest.raises(TypeError, match="would lose notes"):
        run_rules(rules, "self.rows[0].noted().append('data')")


def test_private_cache_of_a_model_is_dropped() -> None:
    office = new_office()
    directly(office, code("self.users['a'].name = 'ann'; self.users['a']._cache = 1"))
    assert (office.users["a"].name, office.users["a"]._cache) == ("ann", 0)


def test_unsupported_attribute_that_only_one_member_has_fails_no_command() -> None:
    rules = Rules(seats=[Seat()])
    vars(rules.seats[0])["lock"] = threading.Lock()
    run_rules(rules, "self.seats[0].sold = True")
    assert rules.seats == [Seat(True)]


class Seasons(tzinfo):
    """Names its offset only for a date, as the zones of dateutil do."""

    def utcoffset(self, at: datetime | None) -> timedelta | None:
        return None if at is None else timedelta(hours=1 + (4 <= at.month <= 10))

    def dst(self, at: datetime | None) -> None:
        return None


class Winter(Seasons):
    """Has one offset for all dates."""

    def utcoffset(self, at: datetime | None) -> timedelta | None:
        return None if at is None else timedelta(hours=1)


class Localized(Winter):
    """Is as a zone of pytz, which has an object for each of its offsets."""

    __module__ = "pytz.tzfile"


@dataclass(frozen=True)
class Slot:
    at: datetime


class Diary(State, atomic=True):
    last: datetime | None = None
    either: datetime | str = ""
    slot: Slot | None = None
    fixed: frozenset[datetime]
    times: list[datetime]
    slots: LargeDict[int, Slot]
    by_time: LargeDict[datetime, int]

    @command(deterministic=True)
    def run(self) -> None:
        STEPS[-1](self)


TIME_CHANGES = [
    "self.last = at",
    "self.either = at",
    "self.slot = Slot(at)",
    "self.fixed |= {at}",
    "self.times = [at]",
    "self.times.append(at)",
    "self.slots[0] = Slot(at)",
    "self.slots = {0: Slot(at)}",
    "self.by_time[at] = 1",
    "self.by_time = {at: 1}",
]


def store_time(diary: Diary, change: str, zone: tzinfo | None) -> None:
    at = datetime(2027, 1, 1, 9, tzinfo=zone)
    STEPS[:] = [lambda self: exec(change, {"self": self, "at": at, "Slot": Slot})]
    diary.apply(1, Diary.run.encode())


@pytest.mark.parametrize("change", TIME_CHANGES)
def test_time_zone_that_would_lose_its_rules_fails_the_command(change: str) -> None:
    diary = Diary()
    before = b"".join(diary.snapshot())
    for zone in Seasons(), Localized():
        with pytest.raises(ValueError, match=r"Diary\..* would lose the rules of its time zone; use a zoneinfo"):
            store_time(diary, change, zone)
    assert b"".join(diary.snapshot()) == before
    for zone in None, UTC, timezone(timedelta(hours=1)), ZoneInfo("Europe/Berlin"), Winter():
        diary = Diary()
        store_time(diary, change, zone)
        assert b"2027-01-01T09:00" in b"".join(diary.snapshot())


def test_stored_time_zone_gets_the_offset_that_a_restore_would_give() -> None:
    diary = Diary()
    diary.times.append(datetime(2027, 1, 1, tzinfo=Seasons()))  # as before the class was atomic
    store_time(diary, "self.times.append(at)", UTC)
    assert [each.tzinfo for each in diary.times] == [timezone(timedelta(hours=1)), UTC]


def test_key_gets_the_type_of_its_hint() -> None:
    office = new_office()
    directly(office, code("self.colors['red'] = 1"))
    assert [type(key) for key in office.colors] == [Color]


def test_assigned_defaultdict_becomes_a_dict() -> None:
    office = new_office()
    directly(office, lambda self: setattr(self, "carts", defaultdict(list, b=Cart([2]))))
    assert office.carts == {"b": Cart([2])}


def test_view_of_an_earlier_command_does_not_show_a_later_one() -> None:
    kept: list[Any] = []

    def delete_and_fail(self: Any) -> None:
        del self.seats[0]
        assert [list(each) for each in kept] == [[0, 1, 2]] * 2
        raise LookupError

    office = new_office()
    directly(office, lambda self: kept.append(self.seats))
    directly(office, lambda self: kept.append(self.seats.keys()))
    with pytest.raises(LookupError):
        directly(office, delete_and_fail)


def test_self_can_be_copied_and_kept() -> None:
    kept: list[Any] = []

    def step(self: Any) -> None:
        self.revenue = 3
        self.seats[0].sold = True
        restored = Office()
        restored.restore(self.snapshot())
        kept.extend([self, restored, copy.deepcopy(self), pickle.loads(pickle.dumps(self))])
        self.seats[1].sold = True

    office = new_office()
    directly(office, step)
    for each in kept[1:]:
        assert (type(each), each.revenue, each.by_sold.keys(True, limit=None)) == (Office, 3, [0])
    assert (kept[0].journal, kept[0].by_sold.keys(True, limit=None)) == ([], [0, 1])
    office.restore(Office(journal=["restored"]).snapshot())
    Office.book(office, "a")
    assert kept[0].journal == office.journal == ["restored", "a"]


@pytest.mark.parametrize("change", ["office.revenue = 1", "self.seats[0]; office.seats[0] = Seat(True)"])
def test_state_itself_refuses_changes_during_a_command(change: str) -> None:
    office = new_office()
    before = all_of(office)
    with pytest.raises((AttributeError, TypeError), match="can only be changed"):
        directly(office, lambda self: exec(change, {"office": office, "self": self, "Seat": Seat}))
    assert all_of(office) == before


def test_own_setattr_runs_and_stays_atomic() -> None:
    class Floor(State, atomic=True):
        level: int = 0
        highest: ClassVar = cached_property(lambda self: 10)

        def __setattr__(self, name: str, value: Any) -> None:
            super().__setattr__(name, max(value, 0))

        @command
        def move(self, by: int) -> int:
            self.level += by
            return self.highest // (self.level - 3)

    floor = Floor()
    Floor.move(floor, -5)
    with pytest.raises(ZeroDivisionError):
        Floor.move(floor, 3)
    assert floor.level == 0


def test_only_a_large_mutable_field_is_copied_and_reported(caplog: pytest.LogCaptureFixture) -> None:
    class Prices(State, atomic=True):
        fixed: tuple[int, ...] = tuple(range(2000))
        listed: list[int] = field(default_factory=lambda: list(range(2000)))

        @command
        def read(self, name: str) -> bool:
            return getattr(self, name) is vars(prices)[name]

    prices = Prices()
    assert Prices.read(prices, "fixed")
    assert not caplog.messages
    assert [Prices.read(prices, "listed") for _ in range(2)] == [False, False]
    (message,) = caplog.messages
    assert "Prices.listed has over 5 kB" in message
    assert "LargeDict" in message


def test_too_large_value_may_shrink_but_not_grow(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stored, "MAX_BYTES", 100)
    office = Office(journal=["x" * 10] * 50, tags=frozenset(map(str, range(100))))
    directly(office, code("self.journal.pop(); self.tags -= {'7'}"))
    with pytest.raises(ValueError, match=r"Office\.journal would have more than 100 bytes"):
        Office.book(office, "y")
    assert (len(office.journal), len(office.tags)) == (49, 99)


def test_exponential_value_fails_the_command(monkeypatch: pytest.MonkeyPatch) -> None:
    class Json(State, atomic=True):
        value: Any = None

        @command
        def double(self) -> None:
            self.value = [[]]
            for _ in range(40):
                self.value[0] = [self.value[0], self.value[0]]

    monkeypatch.setattr(stored, "MAX_BYTES", 1000)
    with pytest.raises(ValueError, match="would have more than"):
        Json.double(Json())


@pytest.mark.parametrize(
    ("members", "error"),
    [
        ({"__annotations__": {"counts": dict[str, int]}}, "change its hint to raftfast.LargeDict"),
        ({"apply": lambda self, index, command: None}, "can't override"),
        ({"snapshot": lambda self: b"", "restore": lambda self, pieces: None}, "can't override"),
    ],
)
def test_class_is_refused(members: dict[str, Any], error: str) -> None:
    with pytest.raises(TypeError, match=error):
        type("Refused", (State,), members, atomic=True)()
