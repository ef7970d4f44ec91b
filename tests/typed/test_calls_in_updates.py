"""An updated member writes its calls so that the old members can read them."""

from dataclasses import make_dataclass
from typing import Any

import pytest

from raftfast import State, command
from raftfast.typed.state.mixed_calls import known_by_all
from raftfast.typed.state.program import Program
from raftfast.typed.values.encoding import Lacking
from updated_members import Members

Address = make_dataclass("Address", [("city", str)])

PLACES = {
    "argument": (lambda hint: hint, lambda value: value),
    "list": (lambda hint: list[hint], lambda value: [value]),
    "union": (lambda hint: dict[str, hint] | int, lambda value: {"a": value}),
}
at_each_place = pytest.mark.parametrize(("hint_of", "value_of"), PLACES.values(), ids=PLACES)


def taking(hint: Any) -> type[State]:
    class Calls(State):
        count: int = 0

        @command
        def take(self, value: hint) -> None:
            self.count += 1

    return Calls


def check_update(old_hint: Any, new_hint: Any, old_value: object, new_value: object) -> None:
    """Asserts that `old_value` can be passed during the update, and `new_value` only after the agreement."""
    members = Members(taking(old_hint))
    members[0].restart(taking(new_hint))
    members.call(members[0], "take", old_value)
    with pytest.raises(Lacking):
        members.call(members[0], "take", new_value)
    for member in members:
        member.restart(taking(new_hint))
    members.agree()
    members.call(members[0], "take", new_value)
    assert [member.state.count for member in members] == [2, 2, 2]


@at_each_place
def test_record_may_become_optional(hint_of: Any, value_of: Any) -> None:
    check_update(hint_of(Address), hint_of(Address | None), value_of(Address("Oslo")), value_of(None))


@at_each_place
@pytest.mark.parametrize("becomes_optional", [False, True])
def test_empty_record_may_get_a_field(hint_of: Any, value_of: Any, becomes_optional: bool) -> None:
    empty = make_dataclass("Pending", [])
    grown = make_dataclass("Pending", [("note", str, "")])
    hint = grown | None if becomes_optional else grown
    check_update(hint_of(empty), hint_of(hint), value_of(grown()), value_of(grown("new")))


@pytest.mark.parametrize(("kept", "deleted", "is_sent"), [(0, 0, True), (1, 0, True), (0, 1, False)])
def test_only_the_default_of_an_omitted_field_must_be_the_agreed_one(kept: int, deleted: int, is_sent: bool) -> None:
    def program(**defaults: int) -> Program:
        item = make_dataclass("Item", [(name, int, default) for name, default in defaults.items()])
        return taking(item)()._inner.plan.program({"count": 0})

    known = known_by_all(program(kept=kept, deleted=deleted), program(kept=0, deleted=0), [program(kept=kept)])
    assert ("take" in known) == is_sent
