"""A value at its default may be dropped, also if its type has changed since the cluster recorded that default."""

import math
from collections import deque
from dataclasses import field, make_dataclass
from typing import Any

import pydantic
import pytest

from raftfast import InvariantViolation, SnapshotError, State, command
from updated_members import Members

Old = make_dataclass("Theme", [("color", str, "blue")], frozen=True)
Grown = make_dataclass("Theme", [("color", str, "blue"), ("font", str, "serif")], frozen=True)
Other = make_dataclass("Other", [("size", int, 0)], frozen=True)
Model = pydantic.create_model("Theme", color=(str, "blue"), font=(str, "serif"))

CHANGES = {
    "record": (Old, Old("red"), Grown, Grown("red"), Grown("red", "mono")),
    "old field": (Old, Old("red"), Grown | None, Grown("red"), Grown()),
    "model": (Old, Old(), Model, Model(), Model(font="mono")),
    "list": (list[Old], [Old()], list[Grown], [Grown()], [Grown(), Grown()]),
    "deque": (deque[Old], deque([Old()]), deque[Grown], deque([Grown()]), deque([Grown()], 5)),
    "tuple": (tuple[int, Old], (1, Old()), tuple[int, Grown], (1, Grown()), (2, Grown())),
    "dict": (dict[str, Old], {"a": Old()}, dict[str, Grown], {"a": Grown()}, {"b": Grown()}),
    "wider keys": (dict[str, int], {}, dict[str | int, int], {}, {1: 1}),
    "union": (Old | int, Old(), Grown | int, Grown(), 0),
    "new union": (Old, Old(), Grown | Other, Grown(), Other()),
    "new union of scalars": (int, 0, int | str, 0, 1),
    "nan": (float, math.nan, float | None, math.nan, 0.0),
    "renamed alternative": (list[int] | str, [1], list[int | bytes] | str, [1], [2]),
}
"""The first hint and its default, the second hint and its default, and another value."""

pytestmark = [pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES), pytest.mark.medium]


def updated(first: type[State], second: type[State]) -> Members:
    members = Members(first)
    for member in members:
        member.restart(second)
    members.agree()
    return members


def with_field(hint: Any, default: Any) -> type[State]:
    class Site(State):
        theme: hint = default

        @command
        def put(self, theme: hint) -> None:
            self.theme = theme

    return Site


class WithoutTheme(State, version=2):
    @command
    def visit(self) -> None:
        pass


def check_removal(members: Members, last: type[State], default: Any, other: Any) -> None:
    members.call(members[1], "put", other)
    members[1].compact()
    members.call(members[0], "put", default)
    members[0].compact()
    members[0].restart(last)
    with pytest.raises(SnapshotError, match="this version of the program lacks"):
        members[1].restart(last)


def test_field_of_the_state(change: tuple[Any, ...]) -> None:
    members = updated(with_field(*change[:2]), with_field(*change[2:4]))
    check_removal(members, WithoutTheme, *change[3:])


def with_record(*theme: Any) -> type[State]:
    """`theme` is the hint and the default of the record's second field, if it has one."""
    fields = [("theme", theme[0], field(default_factory=lambda: theme[1]))] if theme else []
    page = make_dataclass("Page", [("title", str, ""), *fields])

    class Site(State, version=1 if theme else 2):
        pages: list[page]

        if theme:

            @command
            def put(self, value: theme[0]) -> None:
                self.pages = [page(theme=value)]

    return Site


def test_field_of_a_record(change: tuple[Any, ...]) -> None:
    members = updated(with_record(*change[:2]), with_record(*change[2:4]))
    check_removal(members, with_record(), *change[3:])


def with_argument(hint: Any, default: Any) -> type[State]:
    class Site(State):
        @command
        def visit(self, theme: hint = default) -> None:
            pass

    return Site


def test_argument(change: tuple[Any, ...]) -> None:
    members = updated(with_argument(*change[:2]), with_argument(*change[2:4]))
    members[2].restart(WithoutTheme)
    members.call(members[0], "visit", change[3])
    with pytest.raises(InvariantViolation, match="this version of the program lacks"):
        members.call(members[0], "visit", change[4])
