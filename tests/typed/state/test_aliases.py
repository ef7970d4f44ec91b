"""Other names for the types and the commands of a `State`."""

from datetime import datetime
from pathlib import Path
from typing import Any, NewType, TypeVar

import pytest
from typing_extensions import TypeAliasType

from raftfast import LargeDict, State, blocking, command

T = TypeVar("T")


def state_with(hint: Any) -> Any:
    return type("Desk", (State,), {"__annotations__": {"field": hint}})()


@pytest.mark.parametrize(
    ("hint", "empty"),
    [
        (NewType("Id", int), 0),
        (TypeAliasType("Name", NewType("Text", str)), ""),
        (TypeAliasType("Tickets", LargeDict[int, str]), {}),
        (TypeAliasType("Many", list[T], type_params=(T,))[int], []),
        (TypeAliasType("Maybe", int | None), None),
        (TypeAliasType("Maybe", int | None) | str, None),
        (TypeAliasType("Anything", Any), None),
    ],
)
def test_field_with_an_alias_starts_empty(hint: Any, empty: object) -> None:
    assert state_with(hint).field == empty


@pytest.mark.parametrize("hint", [NewType("Moment", datetime), TypeAliasType("Either", int | str)])
def test_alias_of_a_type_without_an_empty_value_needs_an_initial_one(hint: Any) -> None:
    with pytest.raises(TypeError, match=r"Desk\.field needs an initial value"):
        state_with(hint)


class Base(State):
    value: int

    @command
    def add(self, n: int) -> int:
        self.value += n
        return self.value


class WithPlus(Base):
    plus = Base.add


class Sibling(Base):
    pass


class Unrelated(State):
    value: int
    more = Base.add


@pytest.mark.medium
@pytest.mark.parametrize(
    ("kind", "name"), [(Base, "add"), (Sibling, "add"), (WithPlus, "add"), (WithPlus, "plus"), (Unrelated, "more")]
)
def test_command_works_under_each_of_its_names(tmp_path: Path, kind: type[State], name: str) -> None:
    with blocking.Node(tmp_path, bus_port=0, state=kind()) as node:
        assert getattr(node.state, name)(1) == 1
        assert node.call_many([getattr(kind, name).call(1), Base.add.call(1)]) == [2, 3]


def test_log_may_have_either_name() -> None:
    state = WithPlus()
    assert [state.apply(1, b"plus [1]"), state.apply(2, b"add [1]")] == [b"1", b"2"]


def test_command_with_two_names_in_one_class_is_written_under_the_last() -> None:
    """So a release can rename a command, and still call it beside members that have only the old name."""

    class Renamed(State):
        @command
        def plus(self) -> None: ...

        add = plus

    assert Renamed.plus.encode() == b"add []"
