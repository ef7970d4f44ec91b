"""Commands prepare their rows for the agreement on an update, but only while that can be of use."""

import asyncio
import math
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pydantic
import pytest

from node_cluster import CONFIG
from raftfast import LargeDict, State, command
from raftfast.testing import Cluster
from raftfast.typed.large_dict import written
from raftfast.typed.large_dict.budget import TimeBudget
from raftfast.typed.large_dict.form import LargeForm
from raftfast.typed.large_dict.pages import Pages
from raftfast.version import since
from updated_members import Members


@pytest.fixture(autouse=True)
def _stopped_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(written, "PROCESS_BUDGET", TimeBudget(lambda: 0.0))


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
            exec(line, {"s": self, "Order": Order})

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


def kept_keys(state: Any) -> tuple[list[int], list[int]]:
    """Returns the keys of the prepared rows, and those of the unprepared ones."""
    rows = state.orders._pages.written
    return tuple([key for page in pages.values() for key in page] for pages in (rows.prepared, rows.unprepared))


@pytest.mark.parametrize("line", ["del s.orders[1]", "s.orders.clear()", "s.orders[1] = Order(['x'])"])
def test_row_takes_memory_only_while_the_agreement_would_change_it(line: str) -> None:
    members = updated("s.orders[1].note = 'a'")
    assert kept_keys(members[0].state) == ([1], [])
    members.call(members[0], "run", line)
    assert members[0].state.orders._pages.written.prepared == {}


def test_long_row_is_left_to_the_agreement() -> None:
    members = updated("s.orders[1].note = 'a'", "s.orders[1].note = 'b' * 20_000")
    assert kept_keys(members[0].state) == ([], [1])
    members.agree()
    members.assert_equal()


@pytest.mark.parametrize("prepared", [(), (0,), (1, 2), (0, 1, 2)])
def test_keys_that_are_read_as_one_end_alike_whichever_rows_are_prepared(prepared: tuple[int, ...]) -> None:
    members = Members(shop(has_note=False, key=float))
    first = members[0]
    del members[1:]
    first.restart(shop(has_note=True, key=float))
    for number, key in enumerate(["nan", "nan", "1"]):
        first.state.orders._pages.written.is_preparing = number in prepared
        members.call(first, "run", f"s.orders[float('{key}')] = Order(['{number}'], 'a')")
    members.agree()
    assert [(*order.tags, order.note) for order in first.state.orders.values()] == [("0", ""), ("1", ""), ("2", "")]


def test_replaced_large_dict_stops_preparing() -> None:
    members = updated("s.orders[1].note = 'a'", "s.days.append(s.orders); s.orders = {}")
    pages = members[0].state.days[0]._pages
    assert (pages.written, pages.on_row) == (None, None)
    members.agree()
    members.assert_equal()


def test_agreement_ends_the_preparing() -> None:
    members = updated("s.orders[1].note = 'a'")
    members.agree()
    members.assert_equal()
    pages = members[0].state.orders._pages
    assert (pages.written, pages.on_row) == (None, None)


def test_only_the_row_that_failed_is_left_to_the_agreement(monkeypatch: pytest.MonkeyPatch) -> None:
    members = updated()
    with monkeypatch.context() as broken:
        broken.setattr(LargeForm, "_next_conversion", None)
        members.call(members[0], "run", "s.orders[1].note = 'a'")
    members.call(members[0], "run", "s.orders[2].note = 'a'")
    assert kept_keys(members[0].state) == ([2], [1])
    members.agree()
    members.assert_equal()


@pytest.mark.parametrize(("added", "value"), [(None, "None"), (int, "5"), (frozenset[str], "frozenset('a')")])
def test_value_of_a_type_that_the_agreed_program_lacks_ends_as_in_a_dict(added: Any, value: str) -> None:
    members = updated(f"s.orders[1] = Order({value}, 'a')", tag=list[str] | added)
    assert kept_keys(members[0].state) == ([1], [])
    members.agree()
    members.assert_equal()


def test_loop_that_begins_during_the_swap_sees_the_rows_from_before(monkeypatch: pytest.MonkeyPatch) -> None:
    members = updated("for n in range(6): s.orders[n] = Order([], 'a')")
    state = members[0].state
    loops = []
    set_page = Pages._set_page
    monkeypatch.setattr(Pages, "_set_page", lambda *args: loops.append(iter(state.orders.values())) or set_page(*args))
    members.agree()
    members.assert_equal()
    assert [[order.note for order in loop] for loop in loops] == [["a"] * 6] * 2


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


def test_field_from_a_lower_level_is_prepared_for_the_present_one(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as earlier:
        earlier.setattr("updated_members.LEVEL", since.EXACT_VALUES - 1)
        members = Members(desk(has_note=False))
        for member, container in zip(members, (LargeDict, dict, dict), strict=True):
            member.restart(desk(has_note=True, container=container))
    members.call(members[0], "put")
    members.agree()
    members.assert_equal()


def test_low_level_alone_begins_no_preparing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("updated_members.LEVEL", since.EXACT_VALUES - 1)
    member = Members(desk(has_note=False))[0]
    member.restart(desk(has_note=False, first_limit=1))
    assert member.state.tickets._pages.written is None


@pytest.mark.medium
@pytest.mark.parametrize(
    ("adds", "restarted", "max_level", "prepares"),
    [
        pytest.param(True, 1, None, True, id="the first updated member"),
        pytest.param(False, 1, None, False, id="one member has gone back"),
        pytest.param(False, 2, None, True, id="all members have removed a field"),
        pytest.param(True, 2, 2, False, id="the level is too low"),
    ],
)
async def test_member_prepares_only_for_an_agreement_in_sight(
    tmp_path: Path, adds: bool, restarted: int, max_level: int | None, prepares: bool
) -> None:
    program = shop(has_note=not adds)
    config = replace(CONFIG, agreement_delay=math.inf, max_level=max_level)
    async with Cluster(2, state=lambda: program(), directory=tmp_path, config=config) as cluster:
        await cluster.nodes[0].state.run("s.orders[0] = Order([])")
        await asyncio.gather(*(node._machine.publish() for node in cluster.nodes))
        program = shop(has_note=adds)
        for node in cluster.nodes[:restarted]:
            await node.barrier()
            await node.compact()
            await cluster.restart(node)
            await cluster.wait_until(lambda: all(each.ready for each in cluster.nodes))
        node = cluster.nodes[0]
        await node.barrier()
        await node._machine._versions._publish_if_due()
        await node.state.run("s.orders[1] = Order([])")
        assert kept_keys(node.state) == ([], [] if prepares else [1])
