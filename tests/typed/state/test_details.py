"""A snapshot keeps what the text of the fields does not say, and an assignment keeps its object."""

from __future__ import annotations

import gc
import itertools
import json
import sys
import threading
import time
import weakref
from collections import Counter, defaultdict, deque
from dataclasses import dataclass, field, make_dataclass
from datetime import datetime, timedelta, tzinfo
from decimal import Decimal
from enum import Flag, IntEnum, StrEnum
from functools import cached_property
from ipaddress import IPv4Address
from types import MappingProxyType, SimpleNamespace
from typing import Any, NamedTuple, TypedDict

import attrs
import msgspec
import pydantic
import pytest

import raftfast
from raftfast import LargeDict, SnapshotError, State, command
from raftfast.typed.details import writing
from raftfast.typed.machine.router import OWN, Router
from raftfast.typed.state import capture
from raftfast.typed.values.library_types import masked
from raftfast.version import since
from updated_members import Members

BOARD = [[0], [0]]
NO_TAGS: list[str] = []
RULES = {"limit": [1]}
COUNTS = [Counter("a")]


class Status(StrEnum):
    NEW = "new"
    PAID = "paid"


class Size(IntEnum):
    SMALL = 1


class Rights(Flag):
    READ = 1
    WRITE = 2


@dataclass
class User:
    name: str = "ann"
    tags: list[str] = field(default_factory=list)


@dataclass
class Admin(User):
    rights: int = 0


@dataclass
class Failure(Exception):
    code: int = 0
    line: int = 0


class Untracked(msgspec.Struct, gc=False):
    name: str = "ann"


@dataclass(slots=True)
class SlotsUser:
    name: str = "ann"


@dataclass(frozen=True)
class Tag:
    name: str = "a"


@dataclass(eq=False)
class Player:
    name: str = "ann"


@dataclass(frozen=True, eq=False)
class Token:
    name: str = "a"


@dataclass
class Node:
    parent: Node | None = None
    children: list[Node] = field(default_factory=list)


@dataclass
class Page:
    path: str = "a"

    def __post_init__(self) -> None:
        self.visits = 0
        self.upper = self.path.upper()
        self.rules = RULES
        self.read_at = time.perf_counter_ns()
        self.lock = threading.Lock()
        self._cache = {}


class Model(pydantic.BaseModel):
    tags: list[str] = []
    secret: pydantic.SecretStr = pydantic.SecretStr("")
    _visits: int = 0


@attrs.define
class Attrs:
    tags: list[str]


class Struct(msgspec.Struct):
    tags: list[str]


class Named(NamedTuple):
    tags: list[str]


class Keyed(TypedDict):
    tags: list[str]


class Summer(tzinfo):
    def utcoffset(self, when: datetime | None) -> timedelta | None:
        return when and timedelta(hours=2)  # type: ignore[return-value]


def state_with(**hints: Any) -> Any:
    """Returns a class with these fields, whose command runs a line. `s` is the state."""

    def run(self: Any, line: str) -> None:
        exec(line, globals() | {"s": self})

    return type("App", (State,), {"__annotations__": hints, "run": command(run)})


def after(kind: Any, *lines: str) -> Any:
    state = kind()
    for index, line in enumerate(lines, 1):
        state.apply(index, kind.run.encode(line))
    return state


def restored(state: Any, kind: Any = None) -> Any:
    other = (kind or type(state))()
    other.restore(state.snapshot())
    assert kind is not None or b"".join(other.snapshot()) == b"".join(state.snapshot())
    return other


@pytest.fixture(params=["whole", "in drafts"])
def _pieces(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param == "in drafts":
        monkeypatch.setattr(capture, "PIECE_BYTES", 200)


# -- sharing -----------------------------------------------------------------------------------------------------------

PLACES = {
    "list": (list[str], "x", "v"),
    "optional": (list[str] | None, "x", "v"),
    "union": (list[str] | int, "x", "v"),
    "rivals": (list[str] | list[int], "x", "v"),
    "nested list": (list[list[str]], "[x]", "v[0]"),
    "tuple": (tuple[list[str], ...], "(x,)", "v[0]"),
    "fixed tuple": (tuple[int, list[str]], "(1, x)", "v[1]"),
    "deque": (deque[list[str]], "deque([x])", "v[0]"),
    "dict": (dict[str, list[str]], "{'k': x}", "v['k']"),
    "dict with other keys": (dict[Decimal, list[str]], "{Decimal(1): x}", "v[1]"),
    "Any": (Any, "{'k': [x]}", "v['k'][0]"),
    "dataclass": (User, "User('', x)", "v.tags"),
    "pydantic": (Model, "Model.model_construct(tags=x)", "v.tags"),
    "attrs": (Attrs, "Attrs(x)", "v.tags"),
    "msgspec": (Struct, "Struct(x)", "v.tags"),
    "NamedTuple": (Named, "Named(x)", "v.tags"),
    "NamedTuple under tuple": (tuple[list[str]], "Named(x)", "v.tags"),
    "TypedDict": (Keyed, "{'tags': x}", "v['tags']"),
}


@pytest.mark.usefixtures("_pieces")
@pytest.mark.parametrize("container", [list, dict])
@pytest.mark.parametrize("place", PLACES)
def test_list_with_exactly_two_references_stays_shared(place: str, container: Any) -> None:
    """Each loop of the compiled code must count the references right, on each version of Python."""
    hint, make, read = PLACES[place]
    kind = state_with(items=list[hint] if container is list else dict[int, hint])
    fill = "s.items.append(v)" if container is list else "s.items[n] = v"
    lines = f"both = ['a']\nfor n in range(40):\n x = both if n in (3, 33) else ['a']\n v = {make}\n {fill}"
    items = restored(after(kind, lines + "\ndel x, v, both")).items
    lists = [eval(read, {"v": items[n]}) for n in range(40)]
    assert [n for n, each in enumerate(lists) if each is lists[3]] == [3, 33]
    assert len(set(map(id, lists))) == 39


@pytest.mark.usefixtures("_pieces")
@pytest.mark.parametrize("record", [User, SlotsUser, Untracked, Player, Token, Model])
def test_record_stays_shared(record: Any) -> None:
    kind = state_with(many=list[record], one=dict[str, record])
    state = restored(after(kind, f"s.many += [{record.__name__}() for _ in range(40)]; s.one['a'] = s.many[20]"))
    assert [n for n, each in enumerate(state.many) if each is state.one["a"]] == [20]


def test_members_of_sets_and_keys_stay_shared() -> None:
    kind = state_with(active=set[Player], players=list[Player], scores=dict[Player, int])
    restored(after(kind, "s.players += [Player(), Player()]; s.active.update(s.players)"))
    state = restored(after(kind, "p = Player(); s.players.append(p); s.active.add(p); s.scores[p] = 1"))
    assert state.active == set(state.players) == set(state.scores)


def test_cycle_is_kept() -> None:
    kind = state_with(nodes=dict[int, Node])
    line = "s.nodes[0] = Node(); s.nodes[1] = a = Node(); s.nodes[2] = b = Node(a); a.children.append(b)"
    nodes = restored(after(kind, line)).nodes
    assert list(nodes) == [0, 1, 2]
    assert nodes[1].children[0] is nodes[2]
    assert nodes[2].parent is nodes[1]


def test_state_with_many_cycles_is_counted_and_freed(caplog: pytest.LogCaptureFixture) -> None:
    kind = state_with(nodes=list[Node], json=dict[str, Any])
    router = Router(kind())
    router.cluster_level = lambda: since.KEPT_OBJECTS
    line = "s.nodes += [Node()]; s.nodes += [Node(s.nodes[0]) for _ in range(50)]; s.nodes[0].children += s.nodes[1:]"
    router.apply(1, OWN + kind.run.encode(line + "; s.json['a'] = s.json['b'] = s.json"))
    for _ in range(2):
        router.restore(list(router.snapshot()))
    assert router.own.nodes[50].parent.children[49] is router.own.nodes[50]
    assert router.own.json["b"] is router.own.json
    assert not caplog.records


def test_state_without_details_has_only_its_fields() -> None:
    kind = state_with(users=list[User], tags=list[Tag], pages=list[Page])
    state = after(kind, "s.users.append(User()); s.tags += [Tag()] * 2; s.pages.append(Page())")
    reader = state.users[0], state.users[0].tags
    reader[0]._cache = 1
    assert list(json.loads(b"".join(state.snapshot()))) == ["pages", "tags", "users"]


# -- classes and wrong types -------------------------------------------------------------------------------------------

VALUES = [
    "None",
    "0",
    "float('nan')",
    "'\\ud83d\\ude00'",
    "b'x'",
    "(1, [2], {3}, frozenset({4}))",
    "deque([1], 2)",
    "Counter('aab')",
    "{(1, 2): Decimal('1.10')}",
    "datetime(2026, 1, 1)",
    "timedelta(1)",
    "IPv4Address(1)",
    "Status.PAID",
    "Size.SMALL",
    "Rights.READ | Rights.WRITE",
    "Tag('unrelated')",
    "Named(['a'])",
]


@pytest.mark.usefixtures("_pieces")
@pytest.mark.parametrize("value", VALUES)
def test_value_of_a_supported_type_is_kept_under_any_hint(value: str) -> None:
    kind = state_with(users=dict[int, User], texts=list[str], one=User | None, rows=LargeDict[int, User])
    lines = (
        "for n in range(30): s.users[n] = User(); s.rows[n] = User(); s.texts.append('a' * 9)\ns.one = User()",
        f"s.users[7].tags = {value}; s.texts[0] = {value}; s.one.tags = {value}; s.rows[29].tags = {value}",
    )
    state = restored(after(kind, *lines))
    found = [state.users[7].tags, state.texts[0], state.one.tags, state.rows[29].tags]
    assert list(map(repr, found)) == [repr(eval(value))] * 4
    assert list(state.users) == list(state.rows) == list(range(30))


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("s.items['a'] = 1j", "App.items holds a value of the class complex, which is not supported"),
        ("s.items['a'] = defaultdict(itertools.count().__next__)", "App.items holds a defaultdict whose factory"),
    ],
)
def test_value_of_no_supported_type_fails_the_snapshot_by_name(line: str, text: str) -> None:
    with pytest.raises(SnapshotError, match=text):
        after(state_with(items=dict[str, dict[str, int]]), line).snapshot()


@pytest.mark.usefixtures("_pieces")
def test_dict_with_a_wrong_item_keeps_its_odd_keys() -> None:
    line = "s.d[Status.NEW] = 1; s.d['x'] = None; s.d[5] = 2; s.d[Status.PAID] = 3"
    state = after(state_with(d=dict[str, int]), line)
    assert repr(restored(state).d) == repr(state.d)


@pytest.mark.medium
def test_deep_and_large_wrong_item_is_read() -> None:
    line = "x = Node(None, ['a' * 999] * 300)\nfor _ in range(98): x = Node(x)\ns.nodes.append(x)"
    assert len(restored(after(state_with(nodes=list[Node]), line)).nodes) == 1


def test_restored_defaultdict_gives_new_values() -> None:
    kind = state_with(items=list[dict[str, dict[str, int]]])
    (items,) = restored(after(kind, "s.items.append(defaultdict(lambda: defaultdict(int)))")).items
    items["a"]["b"] += 1
    assert (items["a"], items["c"]) == ({"b": 1}, {})


def test_time_zone_of_another_library_keeps_its_offset() -> None:
    state = after(state_with(times=list[datetime]), "s.times.append(datetime(2026, 7, 1, tzinfo=Summer()))")
    assert restored(state).times == state.times


def test_secrets_in_details_are_masked() -> None:
    line = "s.models += [Model(), Model(secret='hush')]; s.models[0].secret = 'hush'; s.models[1].tags = None"
    state = after(state_with(models=list[Model]), line)
    text = b"".join(state.snapshot())
    assert text.count(b"hush") == 2
    assert "hush" not in json.dumps(masked(json.loads(text)))
    assert [each.secret for each in restored(state).models] == ["hush", pydantic.SecretStr("hush")]


# -- attributes --------------------------------------------------------------------------------------------------------


@pytest.mark.usefixtures("_pieces")
def test_only_changed_attributes_of_own_code_are_stored() -> None:
    kind = state_with(pages=list[Page])
    lines = (
        "s.pages += [Page() for _ in range(40)]",
        "s.pages[9].visits = 3; s.pages[9].path = 'b'; del s.pages[1].upper",
    )
    state = after(kind, *lines)
    assert json.loads(b"".join(state.snapshot()))["#"] == [
        ["attribute", ["pages", 9], "upper", "A"],
        ["attribute", ["pages", 9], "visits", 3],
        ["no attribute", ["pages", 1], "upper"],
    ]
    pages = restored(state).pages
    assert (pages[9].visits, pages[9].upper, hasattr(pages[1], "upper")) == (3, "A", False)
    assert pages[9].rules is RULES


@dataclass
class Mail:
    address: str
    tags: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.user, _, self.domain = self.address.partition("@")
        self.opened = 0


@dataclass(kw_only=True)
class Thread:
    first: Mail
    title: str

    def __post_init__(self) -> None:
        self.heading = f"{self.title} from {self.first.user}"


@pytest.mark.usefixtures("_pieces")
@pytest.mark.parametrize(
    ("change", "details"),
    [
        ("pass", []),
        ("m.domain = m.user", [["attribute", "domain", "u"]]),
        ("m.user = 'x'; m.domain = 'y'", [["attribute", "domain", "y"], ["attribute", "user", "x"]]),
        ("m.opened = False", [["attribute", "opened", False]]),
        ("m.opened = [0]", [["attribute", "opened", {"list": [0]}]]),
        ("m.zone = m.age = 1", [["attribute", "age", 1], ["attribute", "zone", 1]]),
        ("del m.user", [["no attribute", "user"]]),
        ("m.users = m.user; del m.user", [["attribute", "users", "u"], ["no attribute", "user"]]),
    ],
)
def test_changed_attribute_is_found_in_each_group_of_copies(
    monkeypatch: pytest.MonkeyPatch, change: str, details: list[Any]
) -> None:
    """A group has a few records here, and the long one goes alone."""
    monkeypatch.setattr(writing, "_COPIED_BYTES", 400)
    kind = state_with(mails=dict[int, Mail], threads=list[Thread])
    fill = "s.mails.update({n: Mail(f'u@{n}', ['t' * 500] * (n == 6)) for n in range(14)})"
    for at in range(14):
        state = after(kind, fill, "s.threads += [Thread(first=Mail('u@a'), title=t) for t in 'ab']")
        for mail in (state.mails[at], state.threads[1].first):
            exec(change, {"m": mail})
        stored = json.loads(b"".join(state.snapshot())).get("#", [])
        for path in (["mails", at], ["threads", 1, "first"]):
            assert [[name, *data] for name, where, *data in stored if where == path] == details
        assert len(stored) == 2 * len(details)


def test_cached_property_in_a_slot_is_no_attribute() -> None:
    @attrs.frozen
    class Price:
        cents: int

        @cached_property
        def text(self) -> str:
            return str(self.cents)

    state = state_with(prices=list[Price])(prices=[Price(1)])
    assert state.prices[0].text == "1"
    assert b"".join(state.snapshot()) == b'{"prices":[{"cents":1}]}'


def test_private_attribute_of_a_model_is_kept_but_not_compared() -> None:
    routers = [Router(state_with(models=list[Model])()) for _ in range(2)]
    for router in routers:
        router.cluster_level = lambda: since.KEPT_OBJECTS
        router.apply(1, OWN + type(router.own).run.encode("s.models.append(Model())"))
    routers[0].own.models[0]._visits = 5
    assert restored(routers[0].own, type(routers[0].own)).models[0]._visits == 5
    assert len({b"".join(each.compared_part(each.snapshot())) for each in routers}) == 1


def test_attribute_of_an_exception_is_kept() -> None:
    state = after(state_with(errors=list[Failure]), "s.errors.append(Failure()); s.errors[0].seen = 1")
    assert restored(state).errors[0].seen == 1


@pytest.mark.parametrize("line", ["s.items.append(Item('a')); s.items[0].name = None", "s.items.append(Item('b'))"])
def test_error_of_post_init_in_a_restore_is_logged_once(caplog: pytest.LogCaptureFixture, line: str) -> None:
    @dataclass
    class Item:
        name: str

        def __post_init__(self) -> None:
            if is_strict and self.name != "a":
                raise ValueError("a secret")

    is_strict = False
    Item.__name__ = f"Item{len(line)}"  # a process logs once for each name
    state = after(state_with(items=list[Item]))
    exec(line, {"s": state, "Item": Item})
    is_strict = True
    assert restored(state).items == restored(state).items == state.items
    (text,) = caplog.messages
    assert f"the code of {Item.__name__}, such as __post_init__, has raised ValueError" in text
    assert "secret" not in text


# -- digests -----------------------------------------------------------------------------------------------------------

COMPARED = state_with(users=list[User], pages=list[Page], counts=list[dict[str, int]], scores=dict[Player, int])


def compared(state: Any) -> bytes:
    return b"".join(capture.without_details(state.snapshot()))


@pytest.mark.parametrize(
    "line",
    [
        "s.counts += COUNTS",
        "s.users.append(Admin('ann', NO_TAGS))",
        "s.users.append(User('ann', NO_TAGS)); s.users[0].name = None",
        "s.pages.append(Page()); s.pages[0].path = None",
        "s.users.append(([],)); s.users[-1][0].append(s.users[-1])",
        "s.scores |= {Player(): n for n in range(40)}",
    ],
)
def test_sound_members_have_one_digest(monkeypatch: pytest.MonkeyPatch, line: str) -> None:
    restoring = restored(after(COMPARED, line), COMPARED)
    restoring.apply(2, COMPARED.run.encode(line))
    expected = compared(after(COMPARED, line, line))
    monkeypatch.setattr(capture, "PIECE_BYTES", 200)
    assert compared(restoring) == expected


def test_digest_covers_wrong_items_and_attributes() -> None:
    values = ["Admin('a')", "Admin('b')", "Admin('a', ['c'])", "{1}", "{2}", "{1: b'a'}", "{1: b'b'}", "Status.NEW"]
    lines = [f"s.users.append({value})" for value in (*values, "Status.PAID", "Decimal(1)", "Decimal(2)")]
    lines += [f"s.users.append(User()); s.users[0].{each}" for each in ("a = 1", "a = 2", "b = 1")]
    assert len({compared(after(COMPARED, line)) for line in lines}) == len(lines)


# -- assignments -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("line", "check"),
    [
        ("x = s.a = []; x.append([1])", "s.a == [[1]]"),
        ("s.b.append([1]); s.a = list(s.b)", "s.a[0] is s.b[0]"),
        ("s.b.append([1]); s.a = s.b", "s.a == s.b and s.a is not s.b and s.a[0] is not s.b[0]"),
        ("s.a.append([1]); s.c['k'] = s.a[0]; s.a, s.b = s.b, s.a", "s.a == [] and s.b[0] is s.c['k']"),
        ("s.a.append([1]); s.c['k'] = s.a[0]; s.b = s.a; s.a = []", "s.b[0] is s.c['k']"),
        ("s.a += [2], [1]; s.b = s.a; x = s.b; s.a = []; x.sort()", "s.b == [[1], [2]]"),
        ("s.a += [2], [1]; x = s.a; s.b = x; s.a = []; x.sort()", "s.b == [[1], [2]]"),
        ("s.a.append([1]); s.b = s.a; x = s.b[0]; s.a = []; x.append(2)", "s.b == [[1, 2]]"),
        ("s.a += [2], [1]; s.c['k'] = s.a[1]; s.b = s.a; s.a = []; s.b.sort()", "s.b[0] is s.c['k']"),
        ("s.a = BOARD; s.a[0][0] += 1", "BOARD == [[0], [0]] != s.a"),
        ("s.a = list(BOARD); s.a[0][0] += 1", "BOARD == [[0], [0]] != s.a"),
        (
            "s.c['k'] = BOARD[0]; s.b.append(x := [1]); s.a = [x, s.c['k']]",
            "s.a[0] is s.b[0] and s.a[1] is not BOARD[0]",
        ),
        ("s.a = [BOARD[0], [Size.SMALL]]", "s.a[1][0] is Size.SMALL"),
        ("s.c = defaultdict(list, k=[1])", "type(s.c) is dict"),
        ("s.a = [[1]] * 2", "s.a[0] is s.a[1]"),
        ("s.status = 'paid'", "s.status is Status.PAID"),
    ],
)
def test_assignment(line: str, check: str) -> None:
    kind = state_with(a=list[list[int]], b=list[list[int]], c=dict[str, list[int]], status=Status | None)
    state = after(kind, line)
    assert [eval(check, globals() | {"s": each}) for each in (state, restored(state))] == [True, True]


@pytest.mark.parametrize("value", ["[['a']]", "[None]", "([1],)", "[[10**5000]]"])
def test_assignment_refuses_a_wrong_value(value: str) -> None:
    with pytest.raises((TypeError, ValueError), match=r"App\.a"):
        after(state_with(a=list[list[int]]), f"s.a = {value}")


def test_command_that_changes_a_moved_field_and_its_copy_fails() -> None:
    state = after(state_with(a=list[int], b=list[int], rows=LargeDict[int, int]))
    with pytest.raises(RuntimeError, match=r"App\.b lacks the changes"):
        state.apply(
            1, type(state).run.encode("s.b = s.a; x = s.b; s.a = []; x.append(1); s.b.append(2); s.rows[1] = 1")
        )
    assert state.rows._pages.thread is None  # the error has not left it open
    assert (state.b, dict(restored(state).rows)) == ([2], {1: 1})


def test_field_does_not_move_in_a_later_command() -> None:
    state = after(state_with(a=list[int], b=list[int], c=list[list[int]]), "s.c.append(s.a); s.b = s.a", "s.a = []")
    assert state.b is not state.c[0]


@dataclass
class Order:
    status: Status
    lines: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Receipt:
    status: Status


class OrderModel(pydantic.BaseModel):
    status: Status | None


@pytest.mark.parametrize(
    ("hint", "make", "read"),
    [
        (Order | None, "Order('paid')", "v.status"),
        (OrderModel | None, "OrderModel.model_construct(status='paid')", "v.status"),
        (list[Order | int], "[1, Order('paid')]", "v[1].status"),
        (list[Receipt], "[Receipt('paid')]", "v[0].status"),
        (deque[tuple[int, Status]], "deque([(1, 'paid')])", "v[0][1]"),
        (dict[Decimal, Status], "{Decimal(1): Status.NEW, Decimal(2): 'paid'}", "v[2]"),
        (dict[Status, list[Status]], "{'paid': ['paid']}", "next(iter(v))"),
        (dict[Status, list[Status]], "{'paid': ['paid']}", "v['paid'][0]"),
        (Counter[Status], "Counter(['paid', 'paid'])", "[*v.elements()][1]"),
        (set[Receipt], "{Receipt('paid')}", "next(iter(v)).status"),
        (list[frozenset[Status]], "[frozenset(['paid'])]", "min(v[0])"),
    ],
)
def test_assignment_puts_in_the_member_of_an_enum_and_keeps_the_object(hint: Any, make: str, read: str) -> None:
    state = after(state_with(v=hint), f"x = {make}; s.v = x; assert s.v is x")
    assert [eval(read, {"v": each.v}) is Status.PAID for each in (state, restored(state))] == [True, True]


def test_conversion_of_a_frozen_record_leaves_its_other_places_alike_on_all_members() -> None:
    kind = state_with(a=list[Receipt], b=list[Receipt], c=list[Receipt])
    replaying = after(kind, "x = Receipt('paid'); s.a.append(x); s.b.append(x)")
    members = [restored(replaying), replaying]
    for state in members:
        state.apply(2, kind.run.encode("s.c = list(s.a)"))
    assert len({(type(each.a[0].status), type(each.b[0].status)) for each in members}) == 1


def test_record_that_holds_a_constant_stays_shared_on_all_members() -> None:
    kind = state_with(users=list[User], current=User | None)
    replaying = after(kind, "s.users.append(User('ann', NO_TAGS))")
    for state in (restored(replaying), replaying):
        state.apply(2, kind.run.encode("s.current = s.users[0]; s.current.tags.append('a')"))
        assert (state.users[0].tags, NO_TAGS) == (["a"], [])


@pytest.mark.parametrize(
    "settings",
    [
        SimpleNamespace(tags=["a"]),
        User(tags=["a"]),
        Model(tags=["a"]),
        Attrs(["a"]),
        MappingProxyType({"tags": ["a"]}),
        frozendict(tags=["a"]),
    ],
)
def test_constant_inside_settings_is_copied(monkeypatch: pytest.MonkeyPatch, settings: Any) -> None:
    monkeypatch.setitem(globals(), "SETTINGS", settings)
    tags = "SETTINGS['tags']" if isinstance(settings, MappingProxyType | frozendict) else "SETTINGS.tags"
    state = after(state_with(a=list[str]), f"s.a = {tags}; s.a.append('b')")
    assert (eval(tags), state.a) == (["a"], ["a", "b"])


def test_constant_that_is_defined_after_the_first_state_is_copied(monkeypatch: pytest.MonkeyPatch) -> None:
    kind = state_with(a=list[int])
    state = kind()
    monkeypatch.setitem(globals(), "LATE", [0])
    state.apply(1, kind.run.encode("s.a = LATE; s.a[0] += 1"))
    assert (globals()["LATE"], state.a) == ([0], [1])


# -- levels and updates ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_told", [False, True])
def test_members_lose_their_details_together_when_the_level_rises(is_told: bool) -> None:
    kind = state_with(a=list[User], b=list[User], wrong=list[User])
    level = since.KEPT_OBJECTS - 1
    replaying, restoring = routers = [Router(kind()) for _ in range(2)]
    deferred: list[Any] = []

    def apply(index: int, line: str) -> None:
        for router in routers:
            router.cluster_level, router.defer = lambda: level, deferred.append
            router.apply(index, OWN + kind.run.encode(line))

    apply(1, "s.a += [User() for _ in range(3000)]; s.b += s.a; s.wrong += s.a[:1]; x = s.a = list(s.a); x.clear()")
    apply(2, "s.b[:] = s.a")
    restoring.restore(list(restoring.snapshot()))
    apply(3, "s.wrong += [s.a[0], None]")
    assert [each.own.a[0] is each.own.b[0] for each in routers] == [True, False]
    level += 1
    for router in routers if is_told else ():
        router.on_level()
        deferred.pop()()
        assert router.own.a[0] is not router.own.b[0]
    apply(4, "s.a[0].name = 'bob'; s.b[1] = s.a[1]")
    assert b"".join(replaying.snapshot()) == b"".join(restoring.snapshot())
    assert (replaying.own.wrong[1:], replaying.own.b[0]) == ([User(), None], User())
    assert replaying.own.a[1] is replaying.own.b[1]


def test_wrong_item_survives_a_renamed_class_and_a_new_field() -> None:
    old = make_dataclass("Sale", [("total", Decimal), ("status", Status)])
    new = make_dataclass("Purchase", [("total", Decimal), ("status", Status), ("note", str, "none")])
    state = state_with(sales=list[old])()
    state.sales.append(old(0, Status.NEW))
    assert restored(state, state_with(sales=list[new])).sales == [new(0, Status.NEW, "none")]


def test_release_may_drop_an_enum_that_no_hint_names() -> None:
    kind = state_with(a=list[str], b=dict[str, int])
    text = b"".join(after(kind, "s.a.append(Status.NEW); s.b[Status.PAID] = 1").snapshot())
    for old, new in ((b":Status", b":Dropped"), (b'"name":"', b'"name":"DROPPED_')):
        state = kind()
        state.restore([text.replace(old, new)])
        assert repr((state.a, state.b)) == "(['new'], {'paid': 1})"


def release_with_subclass(*more: Any) -> Any:
    record = make_dataclass("Record", [("name", str), *more])
    kind = state_with(a=list[record])
    kind.record, kind.special = record, make_dataclass("Special", [], bases=(record,))
    return kind


def test_subclass_gets_the_new_field_of_its_base_at_the_agreement() -> None:
    members = Members(release_with_subclass())
    members.call(members[0], "run", "s.a.append(s.special('x'))")
    new = release_with_subclass(("points", int, 5))
    members[0].restart(new)
    members[0].state.a[0].points = 6
    assert b"points" not in members[0].snapshot()
    assert len({b"".join(each.router.compared_part([each.snapshot()])) for each in members}) == 1
    for member in members[1:]:
        member.restart(new)
    members.agree()
    assert [member.state.a for member in members] == [[new.special("x", 5)]] * 3


def test_new_field_may_not_wipe_an_attribute_of_its_name() -> None:
    members = Members(release_with_subclass())
    members.call(members[0], "run", "s.a.append(s.record('x')); s.a[0].points = 7")
    members[0].compact()
    with pytest.raises(SnapshotError, match=r"Record\.points, which the agreement would reset"):
        members[0].restart(release_with_subclass(("points", int, 5)))


def test_agreement_keeps_the_details() -> None:
    def release(*more: Any) -> Any:
        record = make_dataclass("Record", [("name", str), *more])
        kind = state_with(a=list[record], b=list[record], names=list[str])
        kind.record = record
        return kind

    members = Members(release())
    line = "s.a += [s.record('x'), s.record(None)]; s.b += s.a; s.a[0].names = s.names; s.names.append(Status.NEW)"
    members.call(members[0], "run", line)
    members[1].compact()
    for member in members:
        member.restart(release(("points", int, 5)))
    members.agree()
    members.assert_equal()
    for state in (member.state for member in members):
        assert [(each.name, each.points) for each in state.a] == [("x", 5), (None, 5)]
        assert list(map(id, state.a)) == list(map(id, state.b))
        assert state.a[0].names is state.names
        assert state.names[0] is Status.NEW


# -- forged snapshots --------------------------------------------------------------------------------------------------

RAN: list[str] = []


class Trap(list[str]):
    def __new__(cls, *_: Any) -> Any:
        RAN.append("__new__")

    def __setattr__(self, *_: Any) -> None:
        RAN.append("__setattr__")

    def extend(self, *_: Any) -> None:
        RAN.append("extend")


class Finalized(list[str]):
    def __del__(self) -> None:
        RAN.append("__del__")


@dataclass
class Unrelated:
    def __post_init__(self) -> None:
        RAN.append("__post_init__")


@pytest.mark.parametrize(
    ("detail", "is_read"),
    [
        (["class", ["a"], {"class": f"{__name__}:Trap"}], True),
        (["item", ["a"], 0, {"list": ["x"], "class": f"{__name__}:Trap", "attributes": {"x": 1}}], True),
        (["class", ["a"], {"class": f"{__name__}:Finalized"}], False),
        (["class", ["a"], {"class": "antigravity:List"}], False),
        (["item", ["a"], 0, {"record": f"{__name__}:Unrelated", "fields": {}}], True),
        (["item", ["a"], 0, {"type": f"{__name__}:Unrelated", "text": {}}], False),
        (["item", ["a"], 0, {"type": "string:Template", "text": "1"}], False),
        (["attribute", ["status"], "_value_", "forged"], False),
        (["attribute", ["user"], "__class__", 1], False),
    ],
)
def test_forged_detail_imports_nothing_and_runs_no_code(detail: Any, is_read: bool) -> None:
    state = state_with(a=list[str], status=Status | None, user=User | None)()
    text = json.dumps({"a": [], "status": "NEW", "user": {}, "#": [detail]}, separators=(",", ":")).encode()
    if is_read:
        state.restore([text])
    else:
        with pytest.raises(SnapshotError):
            state.restore([text])
    assert (RAN, Status.NEW.value, "antigravity" in sys.modules) == ([], "new", False)


def with_details(*details: Any) -> Any:
    state = state_with(a=list[User], b=list[User], c=list[User], texts=list[list[str]])()
    stored = {name: [{"name": name}] for name in "abc"} | {"texts": [[]], "#": details}
    state.restore([json.dumps(stored, separators=(",", ":")).encode()])
    return state


def test_shared_item_goes_into_the_list_that_its_field_has_by_then() -> None:
    state = with_details(["same", ["b"], ["a"]], ["same", ["b", 0], ["c", 0]])
    assert state.a is state.b
    assert state.a[0] is state.c[0]


def test_details_that_replace_objects_are_applied_first() -> None:
    value = {"record": f"{__name__}:User", "fields": {"name": "new", "tags": {"list": []}}}
    state = with_details(["attribute", ["b", 0], "seen", 1], ["same", ["b", 0], ["a", 0]], ["value", ["a", 0], value])
    assert state.a[0] is state.b[0]
    assert (state.a[0].name, state.a[0].seen) == ("new", 1)


@pytest.mark.parametrize(
    ("data", "text"),
    [
        ([], "ValueError"),
        ([["b", 0]], "TypeError"),
        ([["b", 0], ["a", 0], 1], "TypeError"),
        ([["b", 1], ["a", 0]], "IndexError"),
        ([["b", 0], ["a", "x"]], "TypeError"),
        ([["b", 0], ["texts", 0]], "the type of one has changed"),
    ],
)
def test_shared_item_that_does_not_fit_is_refused(data: list[Any], text: str) -> None:
    with pytest.raises(SnapshotError, match=text):
        with_details(["same", *data])


@dataclass
class Ticket:
    status: str

    def __post_init__(self) -> None:
        self.made_with = type(self.status).__name__


@pytest.mark.parametrize("line", ["pass", "s.b += s.a", "s.one = s.a[0]"])
def test_record_keeps_its_attributes_when_its_code_runs_again(line: str) -> None:
    kind = state_with(a=list[Ticket], b=list[Ticket], one=Ticket | None)
    state = restored(after(kind, "s.a.append(Ticket('new')); s.a[0].status = Status.NEW", line))
    assert (state.a[0].status is Status.NEW, state.a[0].made_with) == (True, "str")


def test_restore_leaves_no_reference_to_a_shared_record() -> None:
    state = after(state_with(a=list[User], b=list[User]), "s.a.append(User()); s.b += s.a")
    text = list(state.snapshot())
    gc.disable()
    try:
        state.restore(text)
        user = weakref.ref(state.a.pop())
        state.b.clear()
        assert user() is None
    finally:
        gc.enable()


@pytest.mark.parametrize(
    "text",
    [
        b'{"a":[],"#":[["item",["a"],0,1],["field",["a"],1]]}',
        b"[]",
        b'{"a":[',
        pytest.param(b'{"#":' + b"[" * 5000, id="deep"),
        b'{"a":["\xff"]}',
        b'{"a":[],"#":{}}',
        b'{"a":[],"=":[1]}',
    ],
)
def test_damaged_text_raises_snapshot_error(text: bytes) -> None:
    with pytest.raises(SnapshotError):
        state_with(a=list[str])().restore([text])


# -- store_as ----------------------------------------------------------------------------------------------------------


def test_functions_of_store_as_run_one_at_a_time() -> None:
    @dataclass
    class Parsed:
        text: str

    running: list[str] = []

    def encode(value: Parsed) -> str:
        running.append(value.text)
        time.sleep(0.001)
        return running.pop()

    raftfast.store_as(Parsed, str, encode, Parsed)
    kind = state_with(items=list[Parsed])
    states = [kind(items=[Parsed(name)] * 10) for name in "abc"]
    texts: dict[int, bytes] = {}
    threads = [
        threading.Thread(target=lambda at=at: texts.update({at: b"".join(states[at].snapshot())})) for at in range(3)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert [json.loads(texts[at])["items"] for at in range(3)] == [[name] * 10 for name in "abc"]


USED_BY_THE_LINES = Counter, IPv4Address, defaultdict, itertools
