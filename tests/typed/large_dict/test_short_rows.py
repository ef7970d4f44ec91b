"""Rows always have the short form of pydantic models. Snapshots and digests have it from `since.SHORT_MODELS` on."""

from random import Random
from typing import Any

import pydantic
import pytest

from raftfast import LargeDict, State, command
from raftfast.version import since
from updated_members import Member, Members

LONG, SHORT = b'"__fields_set__?":[', b',"?":'


def shop(container: Any, *, has_note: bool = False) -> type[State]:
    class Line(pydantic.BaseModel, extra="allow"):
        count: int = 1
        if has_note:
            note: str = ""
        price: int = 0

    class Order(pydantic.BaseModel):
        lines: list[Line] = []
        gift: Line | int = 0
        owner: str = ""

    class Shop(State):
        orders: container[int, Order]
        last: list[Order]

        @command
        def run(self, line: str) -> None:
            exec(line, {"s": self, "Order": Order, "Line": Line})

    return Shop


COMMANDS = [
    "s.orders[{0}] = Order()",
    "s.orders[{0}] = Order(lines=[Line(), Line(price=2)], gift=Line(count=1, price=0), owner='')",
    "s.orders[{0}] = Order(gift=Line(wrapped=True))",
    "s.orders.setdefault({0}, Order()).owner = ''",
    "s.orders.setdefault({0}, Order()).lines.append(Line(count=1))",
    "s.orders[{0}] = s.orders.get({1}, Order()).model_copy()",
    "s.orders.pop({0}, None)",
    "s.last = [Order(owner='{1}')]",
]


class Cluster(Members):
    """Begins below the short form. Its last member has a dict."""

    def __init__(self, level: int = since.SHORT_MODELS - 1) -> None:
        self._log = []
        self.level = level
        self.extend(Member(shop(each), self._log, lambda: self.level) for each in (LargeDict, LargeDict, dict))
        self.agree()

    def run(self, line: str) -> None:
        self.call(self[0], "run", line)


def digest(member: Member) -> tuple[str, bytes]:
    compared = member.router.compared_state()
    assert compared is not None
    return compared[0], b"".join(compared[1])


def given(member: Member) -> object:
    return [(key, order.model_dump(exclude_unset=True)) for key, order in member.state.orders.items()]


@pytest.mark.parametrize("seed", range(3))
def test_members_stay_equal_through_restores_the_level_and_an_update(seed: int) -> None:
    rng = Random(seed)
    members = Cluster()
    never_restored = Member(shop(dict), members._log, lambda: members.level)
    members.append(never_restored)
    members.run("s.orders[9] = Order(owner='a')")
    raised_at, updated_at = rng.randrange(5, 25), rng.randrange(40)
    for step in range(40):
        members.level += step == raised_at
        members.run(rng.choice(COMMANDS).format(rng.randrange(5), rng.randrange(5)))
        at = rng.randrange(3)
        member = members[at]
        member.stored = rng.choice([member.stored, (len(members._log), rng.choice(members).snapshot())])
        if rng.random() < 0.5 and (member.stored[0] > raised_at + 2 or step < raised_at):  # the level is not in the log
            member.restart(shop(dict if at == 2 else LargeDict, has_note=step >= updated_at))
        (text,) = {each.snapshot() for each in members}
        assert (LONG in text, SHORT in text) == (step < raised_at, step >= raised_at)
        assert digest(members[0]) == digest(members[1])
        assert all(given(each) == given(never_restored) for each in members)
    members.pop()
    for member, container in zip(members, (LargeDict, LargeDict, dict), strict=True):
        member.compact()
        member.restart(shop(container, has_note=True))
    members.agree()
    members.assert_equal()
    assert all(given(each) == given(never_restored) for each in members)


@pytest.mark.parametrize("level", [since.SHORT_MODELS - 1, since.SHORT_MODELS])
def test_digest_covers_which_fields_are_set(level: int) -> None:
    found = set()
    for line in ("Order()", "Order(owner='')", "Order(gift=0)"):
        members = Cluster(level)
        members.run(f"s.orders[1] = {line}")
        found.add(digest(members[0]))
    assert len(found) == 3


def test_level_changes_no_row() -> None:
    members = Cluster()
    members.run("s.orders[1] = Order(owner='a')")
    pages = members[0].state.orders._pages
    assert pages.row(1) == b'1,{"lines":[],"gift":["int",0],"owner":"a","?":3}'
    members.level += 1
    members.run("pass")
    assert members[0].state.orders._pages is pages
    assert pages.row(1) in members[0].snapshot()
