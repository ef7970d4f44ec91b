"""Commands store the rows of a `LargeDict` as the agreement would leave them. In doubt, it converts all rows."""

import enum
import logging
from dataclasses import dataclass
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from ipaddress import IPv4Address
from typing import Any, NamedTuple
from uuid import UUID

import pydantic
import pytest

from raftfast import LargeDict, State, command, store_as
from raftfast.version import since
from updated_members import Members


class Size(enum.IntEnum):
    SMALL = 1


class Seat(NamedTuple):
    row: str
    number: int


def shop(*, has_note: bool, container: Any = LargeDict, tag: Any = list[str], key: Any = int) -> type[State]:
    @dataclass
    class Order:
        tags: tag
        if has_note:
            note: str = ""

        def __post_init__(self) -> None:
            """Makes the form of this class depend on the level."""

    class Shop(State):
        orders: container[key, Order]
        days: list[dict[int, Order]]

        @command
        def run(self, line: str) -> None:
            exec(line, {**globals(), "s": self, "Order": Order})

    return Shop


def updated(*lines: str, **changes: Any) -> Members:
    """Returns updated members that have run these lines. Only the first has a `LargeDict`."""
    members = Members(shop(has_note=False))
    members.call(members[0], "run", "for n in range(3): s.orders[n] = Order([])")
    for member, container in zip(members, (LargeDict, dict, dict), strict=True):
        member.compact()
        member.restart(shop(has_note=True, container=container, **changes))
        member.state.belong(print)
    for line in lines:
        members.call(members[0], "run", line)
    return members


def replayed(line: str, **types: Any) -> Members:
    """Does what `updated` does for members without a snapshot. Both programs have these types."""
    members = Members(shop(has_note=False, **types))
    for member, container in zip(members, (LargeDict, dict, dict), strict=True):
        member.restart(shop(has_note=True, container=container, **types))
        member.state.belong(print)
    members.call(members[0], "run", line)
    return members


def notes(members: Members, number: int = 0) -> list[str]:
    return [order.note for order in members[number].state.orders.values()]


# -- the agreement converts no row -------------------------------------------------------------------------------------

SET_NOTES = "for order in s.orders.values(): order.note = 'a'; order.tags.append(order.note)"


def test_command_stores_the_default_of_a_new_field_until_the_agreement() -> None:
    members = updated(SET_NOTES)
    pages = members[0].state.orders._pages
    assert [(order.tags, order.note) for order in members[0].state.orders.values()] == [(["a"], "")] * 3
    members.agree()
    assert members[0].state.orders._pages is pages
    members.assert_equal()
    members.call(members[0], "run", "s.orders[1].note = 'b'")
    assert notes(members) == ["", "b", ""]


def test_keys_that_are_read_as_one_stay_apart() -> None:
    members = replayed("for key in ('nan', 'nan', '1'): s.orders[float(key)] = Order([key], 'a')", key=float)
    members.agree()
    assert notes(members) == [""] * 3


@pytest.mark.parametrize(("added", "value"), [(None, "None"), (int, "5"), (frozenset[str], "frozenset('a')")])
def test_value_of_a_type_that_the_agreed_program_lacks_ends_as_in_a_dict(added: Any, value: str) -> None:
    members = updated(f"s.orders[1] = Order({value}, 'a')", tag=list[str] | added)
    members.agree()
    members.assert_equal()


@pytest.mark.parametrize("is_agreed", [False, True])
def test_replaced_large_dict_ends_as_a_dict(is_agreed: bool) -> None:
    members = updated("s.orders[1].note = 'a'")
    if is_agreed:
        members.agree()
    members.call(members[0], "run", "s.days.append(s.orders); s.orders = {}; s.days[0][2].note = 'b'")
    members.assert_equal()
    members.agree()
    members.assert_equal()


def test_second_agreement_goes_back() -> None:
    members = updated("for n in range(3): s.orders[n].note = 'a'")
    first = members[0].router.agreed
    members.agree()
    members.agree(first)
    assert notes(members) == [""] * 3
    members.assert_equal()


def test_replaced_large_dict_stores_what_commands_assign() -> None:
    """Another field may hold it beyond the agreement."""
    members = updated()
    replaced = members[0].state.orders
    members.call(members[0], "run", "s.orders = {}")
    replaced[1].note = "a"
    replaced._pages.close()
    assert replaced[1].note == "a"


# -- a log from before that rule ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("level", [since.KEPT_OBJECTS, since.RESET_ROWS - 1])
@pytest.mark.parametrize("rises", ["never", "before a command", "before the agreement"])
def test_command_of_an_earlier_level_reads_its_new_field(
    monkeypatch: pytest.MonkeyPatch, level: int, rises: str
) -> None:
    monkeypatch.setattr("updated_members.LEVEL", level)
    members = updated("s.orders[1].note = 'a'", "s.orders[2].tags.append(s.orders[1].note)")
    assert notes(members) == ["", "a", ""]
    if rises != "never":
        monkeypatch.setattr("updated_members.LEVEL", since.RESET_ROWS)
    if rises == "before a command":
        members.call(members[0], "run", "s.orders[0].note = 'b'")
    members.agree()
    assert [(order.tags, order.note) for order in members[0].state.orders.values()] == [([], ""), ([], ""), (["a"], "")]
    members.assert_equal()
    members.call(members[0], "run", "s.orders[0].note = 'c'")
    assert notes(members) == ["c", "", ""]


def test_snapshot_of_an_earlier_level_needs_no_conversion(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as earlier:
        earlier.setattr("updated_members.LEVEL", since.RESET_ROWS - 1)
        members = updated()
    members.call(members[0], "run", SET_NOTES)
    pages = members[0].state.orders._pages
    members.agree()
    assert members[0].state.orders._pages is pages
    members.assert_equal()


# -- in doubt, the agreement converts at once --------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("key", "value", "is_left"),
    [
        (tuple[str, int], ("a", 1), True),
        (tuple[UUID, date | None, tuple[Size, bytes]], (UUID(int=1), date.min, (Size.SMALL, b"")), True),
        (Decimal, Decimal(1), True),
        (tuple[str, int], ("a", Size.SMALL), True),
        (tuple[str, Size], ("a", 1), True),
        (tuple[str, int], Seat("a", 1), True),
        (tuple[str, float], ("a", 1.0), False),
        (tuple[str, Decimal], ("a", Decimal("NaN")), False),
        (tuple[str, datetime], ("a", datetime(2026, 1, 1, tzinfo=timezone(timedelta(hours=1), "CET"))), False),
        (frozenset[int], frozenset([8, 0]), False),
        (Seat, Seat("a", 1), False),
        (IPv4Address, IPv4Address(1), False),
    ],
)
def test_keys_that_may_change_are_converted_at_once(
    monkeypatch: pytest.MonkeyPatch, key: Any, value: object, is_left: bool
) -> None:
    monkeypatch.setitem(globals(), "KEY", value)
    members = Members(shop(has_note=False, key=key))
    for member in members:
        member.restart(shop(has_note=True, key=key))
    members[1].state.orders._pages.follow(None)  # so it converts all rows
    members.call(members[0], "run", "s.orders[KEY] = Order([], 'a')")
    pages = members[0].state.orders._pages
    members.agree()
    assert (members[0].state.orders._pages is pages) == is_left
    assert repr(list(members[0].state.orders)) == repr(list(members[1].state.orders))
    members.assert_equal()


def labels(*, is_new: bool, container: Any = LargeDict) -> type[State]:
    @dataclass(frozen=True)
    class Label:
        text: str
        if is_new:
            size: int = 0

    @dataclass
    class Title:
        text: str

    def encode(title: Title) -> Label:
        return Label(title.text, len(title.text)) if is_new else Label(title.text)

    store_as(Title, Label, encode, lambda label: Title(label.text))

    class Labels(State):
        sets: container[int, set[Label]]
        titles: container[int, Title]

        @command
        def put(self) -> None:
            self.sets[0] = {Label("a", 1), Label("a", 2)}
            self.titles[0] = Title("abc")

    return Labels


def test_new_field_in_a_set_or_behind_store_as_ends_as_in_a_dict() -> None:
    members = Members(labels(is_new=False))
    for member, container in zip(members, (LargeDict, dict, dict), strict=True):
        member.restart(labels(is_new=True, container=container))
    members.call(members[0], "put")
    members.agree()
    members.assert_equal()


@pytest.mark.parametrize(("tags", "note"), [("[]", ""), ("[{}]", "a")])
def test_dict_with_wider_keys_keeps_all_rows_from_being_reset(tags: str, note: str) -> None:
    """That is a fault, but members of earlier releases have it too."""
    members = Members(shop(has_note=False, tag=list[dict[str, int]]))
    for member, container in zip(members, (LargeDict, dict, dict), strict=True):
        member.restart(shop(has_note=True, tag=list[dict[str | None, int]], container=container))
    members.call(members[0], "run", f"s.orders.update({{1: Order({tags}), 0: Order([], 'a')}})")
    members.agree()
    assert members[0].state.orders[0].note == note
    members.assert_equal()


@pytest.mark.parametrize("container", [LargeDict, dict])
@pytest.mark.parametrize("has_note", [False, True])
def test_failed_conversion_is_logged(caplog: pytest.LogCaptureFixture, container: Any, has_note: bool) -> None:
    """It is a warning if new fields keep their values, because members may have set them differently."""
    caplog.set_level(logging.INFO)
    members = Members(shop(has_note=False))
    for member in members:
        member.restart(shop(has_note=has_note, tag=list[str] | None, container=container))
    members.call(members[0], "run", "s.orders[0] = Order(print)")
    members.agree()
    lines = [(record.levelname, record.message) for record in caplog.records if "the agreement" in record.message]
    assert [level for level, _ in lines] == ["WARNING" if has_note else "INFO"] * 3
    assert all(" orders" in text and "tags must be" in text for _, text in lines)


@pytest.mark.parametrize("container", [LargeDict, dict])
@pytest.mark.parametrize(
    ("before", "after", "has_note", "warns"),
    [
        (str, str | None, True, True),
        (str | None, str, True, True),
        (str, str | None, False, False),
        (int, int | None, True, False),
    ],
)
def test_start_warns_of_keys_that_keep_new_fields_from_being_reset(
    caplog: pytest.LogCaptureFixture, container: Any, before: Any, after: Any, has_note: bool, warns: bool
) -> None:
    member = Members(shop(has_note=False, tag=dict[before, int]))[0]
    member.restart(shop(has_note=has_note, tag=dict[after, int], container=container))
    member.state._inner.schema.check_additions(member.router.agreed)
    assert caplog.text.count("Shop.orders changes keys between `str` and `str | None`") == warns


def desk(*, has_note: bool, container: Any = LargeDict, first_limit: int = 0) -> type[State]:
    class Ticket(pydantic.BaseModel):
        title: str = ""
        if has_note:
            note: str = ""

    class Desk(State):
        tickets: container[int, Ticket]
        limit: int = first_limit

        @command
        def put(self) -> None:
            self.tickets[0] = Ticket()

    return Desk


def test_field_from_a_lower_level_is_converted_for_the_present_one(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as earlier:
        earlier.setattr("updated_members.LEVEL", since.EXACT_VALUES - 1)
        members = Members(desk(has_note=False))
        for member, container in zip(members, (LargeDict, dict, dict), strict=True):
            member.restart(desk(has_note=True, container=container))
    members.call(members[0], "put")
    members.agree()
    members.assert_equal()


def test_low_level_alone_is_no_update(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("updated_members.LEVEL", since.EXACT_VALUES - 1)
    member = Members(desk(has_note=False))[0]
    member.restart(desk(has_note=False, first_limit=1))
    assert member.state.tickets._pages.pending is None
