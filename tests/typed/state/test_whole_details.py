"""A restore gives back a `frozendict`, each kind of record and each key, and a shared row stays one object."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import attrs
import msgspec
import pytest

from raftfast import Index, LargeDict, SnapshotError, State, command
from raftfast.typed.containers.texts import values_of
from raftfast.version import since

BEFORE = since.WHOLE_DETAILS - 1
LIMITS = frozendict(seats=5)
MADE: list[object] = []


@attrs.define
class Receipt:
    cents: int


class Voucher(msgspec.Struct):
    cents: int


@dataclass
class Bill:
    items: list[int]

    def __post_init__(self) -> None:
        MADE.append(self)
        self.total = sum(self.items)


@dataclass
class IndexedBill(Bill):
    def __post_init__(self) -> None:
        self._index = set(self.items)


@dataclass
class Account:
    limits: Mapping[str, int] = frozendict()


@dataclass
class Order:
    cents: int = 0

    def __post_init__(self) -> None:
        self._cache: dict[str, int] = {}


@dataclass
class Task:
    pass


@dataclass
class Billing(Task):
    order: Any = None


@dataclass(eq=False)
class Stop:
    name: str
    rides: dict[tuple[Stop, str], int] = field(default_factory=dict)
    fares: dict[frozendict[str, Stop], int] = field(default_factory=dict)
    key = ""

    def __post_init__(self) -> None:
        self.key = self.name.lower()

    def __hash__(self) -> int:
        return hash(self.key)


class Seat(NamedTuple):
    row: str
    number: int


class Shop(State):
    limits: Mapping[str, int] = LIMITS
    prices: frozendict[str, int] = frozendict(tea=3)
    groups: list[frozendict[str, Task]]
    visits: list[frozendict[Stop, list[int]]]
    accounts: dict[str, Account]
    large_accounts: LargeDict[str, Account]
    orders: LargeDict[str, Order]
    frozen_rows: LargeDict[frozendict[str, int], frozendict[str, list[int]]]
    tasks: list[Task]
    earlier_tasks: list[Task]
    anything: list[Any]
    stops: list[Stop]
    seats: LargeDict[Seat, bool]
    by_taken = Index("seats", "value")

    @command(deterministic=True)
    def run(self, line: str) -> None:
        names = globals() | {"s": self}
        try:
            exec(line, names)
        finally:
            names.clear()

    @command
    def echo(self, limits: Mapping[str, int] = LIMITS) -> Mapping[str, int]:
        return frozendict(limits)


def shop_after(*lines: str, level: int = since.LATEST_VALUES) -> Any:
    shop = Shop()
    shop.belong(print)
    shop._inner.schema.level, shop._inner.level = level, lambda: level
    for line in lines:
        shop.apply(1, Shop.run.encode(line))
    return shop


def restored(shop: Shop) -> Any:
    new = shop_after()
    new.restore(shop.snapshot())
    return new


@pytest.mark.parametrize(
    ("line", "test"),
    [
        ("s.prices |= {'jam': 4}", "repr(s.prices) == repr(frozendict(tea=3, jam=4))"),
        ("pass", "repr(s.limits) == repr({'seats': 5})"),
        ("s.limits = LIMITS", "repr(s.limits) == repr(LIMITS)"),
        ("s.accounts = {'a': Account()}", "repr(s.accounts['a']) == repr(Account())"),
        ("s.large_accounts['a'] = Account(LIMITS | {'a': 1})", "type(s.large_accounts['a'].limits) is frozendict"),
        ("s.tasks.append(Task()); s.groups.append(frozendict(a=s.tasks[0]))", "s.groups[0]['a'] is s.tasks[0]"),
        ("s.groups += [frozendict(a=Task())] * 2", "s.groups[0]['a'] is s.groups[1]['a']"),
        ("t = Task(); s.groups = [frozendict(a=t, b=t)]", "s.groups[0]['a'] is s.groups[0]['b']"),
        ("s.groups.append(frozendict(a=Billing(1)))", "s.groups == [frozendict(a=Billing(1))]"),
        ("t = Task(); t.note = 1; s.groups.append(frozendict(a=t))", "s.groups[0]['a'].note == 1"),
        ("s.stops.append(Stop('A')); s.visits += [frozendict({s.stops[0]: []})] * 2", "s.stops[0] in s.visits[1]"),
        ("t = Billing(); t.order = frozendict(a=t); s.tasks.append(t)", "s.tasks[0].order['a'] is s.tasks[0]"),
        (
            "s.frozen_rows[LIMITS] = frozendict(a=[]); s.frozen_rows[LIMITS]['a'].append(1)",
            "s.frozen_rows[LIMITS]['a']",
        ),
        (
            "r = s.frozen_rows[LIMITS] = frozendict(a=[]); s.anything.append(r['a'])",
            "s.frozen_rows[LIMITS]['a'] is s.anything[0]",
        ),
    ],
)
def test_frozendict_is_kept_with_all_that_it_holds(line: str, test: str) -> None:
    shop = shop_after(line)
    for each in (shop, restored(shop)):
        each.apply(2, Shop.run.encode(f"assert {test}"))


def test_call_copies_a_frozendict_as_the_dict_of_its_hint() -> None:
    for command_text in (Shop.echo.encode(), Shop.echo.encode(frozendict(seats=5))):
        assert shop_after().apply(1, command_text) == b'{"seats":5}'
    values = values_of(Account)
    assert repr(values.read(values.write(Account(LIMITS)))) == repr(Account({"seats": 5}))


def test_equal_frozendicts_are_one_member_of_a_shared_set() -> None:
    values = values_of(frozendict[str, int])
    assert len({values.equal_keys.of(values.key(each)) for each in (frozendict(a=1, b=2), frozendict(b=2, a=1))}) == 1


def test_earlier_level_refuses_a_frozendict_where_its_members_do() -> None:
    with pytest.raises(TypeError, match="must be dict, not frozendict"):
        shop_after("s.limits = LIMITS", level=BEFORE)
    with pytest.raises(TypeError, match="must be dict, not frozendict"):
        shop_after(level=BEFORE).apply(1, Shop.echo.encode())
    with pytest.raises(SnapshotError, match="needs level 7"):
        shop_after("s.accounts['a'] = Account()", level=BEFORE).snapshot()


@pytest.mark.parametrize("level", [BEFORE, since.WHOLE_DETAILS])
@pytest.mark.parametrize("value", ["Receipt(1)", "Voucher(1)", "Bill([1, 2])", "frozendict(a=1)"])
def test_attribute_is_kept_from_its_level_on(value: str, level: int) -> None:
    lines = f"s.tasks.append(Task()); s.tasks[0].note = {value}", "s.earlier_tasks = s.tasks"
    shop = shop_after(*lines, f"s.orders['a'] = Order(); s.orders['a'].note = {value}", level=level)
    holders = shop.orders["a"], shop.earlier_tasks[0], restored(shop).tasks[0], restored(shop).orders["a"]
    assert [getattr(each, "note", None) for each in holders] == [None if level == BEFORE else eval(value)] * 4


def test_record_that_no_hint_names_is_restored_without_its_code_unless_it_needs_that() -> None:
    shop = shop_after("t = Task(); t.bill, t.indexed = Bill([1, 2]), IndexedBill([]); s.tasks.append(t)")
    MADE.clear()
    (task,) = restored(shop).tasks
    assert (task.bill.total, hasattr(task, "indexed"), MADE) == (3, False, [])


@pytest.mark.parametrize("level", [BEFORE, since.WHOLE_DETAILS])
@pytest.mark.parametrize(
    ("line", "place"),
    [
        ("s.tasks.append(Billing(o))", "s.tasks[0].order"),
        ("s.tasks.append(Task()); s.tasks[0].note = o", "s.tasks[0].note"),
        ("s.tasks.append(Billing()); s.tasks[0].note = o", "s.tasks[0].note"),
        ("s.anything.append(o)", "s.anything[0]"),
        ("s.anything.append(frozendict(a=o))", "s.anything[0]['a']"),
    ],
)
def test_row_is_shared_with_a_place_whose_hint_lacks_its_class(line: str, place: str, level: int) -> None:
    shop = shop_after(f"o = s.orders['a'] = Order(); {line}", f"{place}.cents += 100", level=level)
    assert shop.orders["a"].cents == (0 if level == BEFORE else 100)


@pytest.mark.parametrize(("name", "key"), [("rides", "({}, 'bus')"), ("fares", "frozendict(to={})")])
def test_key_whose_hash_needs_a_record_of_its_cycle_is_found_again(name: str, key: str) -> None:
    links = (f"s.stops[{at}].{name}[{key.format(f's.stops[{1 - at}]')}] = 1" for at in range(2))
    shop = restored(shop_after("s.stops += [Stop('A'), Stop('B')]", *links))
    for stop, _other in (shop.stops, shop.stops[::-1]):
        assert eval(key.format("_other")) in getattr(stop, name)


def test_index_sorts_a_named_tuple_by_its_fields() -> None:
    fill = "for n in (10, 9, 3, 2): s.seats[Seat('a', n)] = n == 3"
    in_command = "assert [key.number for key in s.by_taken.keys(False, limit=9)] == [2, 9, 10]"
    shop = shop_after(f"{fill}\n{in_command}")
    for each in (shop, restored(shop)):
        assert each.by_taken.keys(False, limit=9) == [Seat("a", 2), Seat("a", 9), Seat("a", 10)]
