"""A pydantic patch that was logged during an update has the effect that it had in the release that wrote it."""

from collections.abc import Callable
from typing import Any, NamedTuple

import pydantic
import pytest

from raftfast import State, command
from raftfast.typed.router import OWN
from raftfast.version import since
from updated_members import Members


class OldPatch(pydantic.BaseModel):
    title: str = ""


class NewPatch(OldPatch):
    owner: str | None = None


class Place(NamedTuple):
    """A place of the patch in a command's argument."""

    hint: Callable[[Any], Any]
    wrap: Callable[[Any, Any], Any] = lambda hint, patch: patch
    unwrap: Callable[[Any], Any] = lambda argument: argument


PLACES = {
    "argument": Place(lambda kind: kind),
    "optional": Place(lambda kind: kind | None),
    "union": Place(lambda kind: int | kind),
    "list": Place(lambda kind: list[kind], lambda hint, patch: [patch], lambda argument: argument[0]),
    "dict": Place(lambda kind: dict[int, str | kind], lambda hint, patch: {0: patch}, lambda argument: argument[0]),
    "model": Place(
        lambda kind: pydantic.create_model("Request", patch=(kind, ...)),
        lambda hint, patch: hint(patch=patch),
        lambda argument: argument.patch,
    ),
}

NAMES = b',"__fields_set__?":["title"]'


def desk_of(place: Place, base: Any, **config: str) -> Any:
    kind = type("Patch", (base,), {"__module__": __name__}, **config)
    hint = place.hint(kind)

    class Desk(State):
        changed: list[str]

        @staticmethod
        def argument(**fields: object) -> Any:
            return place.wrap(hint, kind(**fields))

        @command
        def patch(self, argument: hint) -> None:
            self.changed = sorted(place.unwrap(argument).model_fields_set)

    return Desk


def during_update(place: Place, **config: str) -> Members:
    members = Members(desk_of(place, OldPatch, **config))
    members[0].restart(desk_of(place, NewPatch, **config))
    return members


@pytest.mark.medium
@pytest.mark.parametrize("place", PLACES.values(), ids=PLACES)
@pytest.mark.parametrize(
    ("names", "changed"),
    [
        pytest.param(b',"__fields_set__?":["owner","title"]', ["owner", "title"], id="raftfast 0.10 names the field"),
        pytest.param(NAMES, ["title"], id="raftfast 0.11 leaves it out"),
        pytest.param(b"", ["title"], id="a caller with a dataclass names no fields"),
    ],
)
def test_patch_sets_a_new_field_only_if_the_log_names_it(place: Place, names: bytes, changed: list[str]) -> None:
    members = during_update(place)
    updated, old, _ = members
    call = type(old.state).patch.encode(old.state.argument(title="a"))
    assert NAMES in call
    members.commit(OWN + call.replace(NAMES, names))
    assert updated.state.changed == changed
    del members[1:]
    members.agree()
    updated.restart(type(updated.state))
    assert updated.state.changed == changed


@pytest.mark.parametrize("place", PLACES.values(), ids=PLACES)
def test_caller_does_not_name_a_new_field(place: Place) -> None:
    members = during_update(place)
    members.call(members[0], "patch", members[0].state.argument(title="a", owner=None))
    assert [member.state.changed for member in members] == [["title"]] * 3


def test_extra_field_is_set_at_a_level_whose_log_has_no_names(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("updated_members.LEVEL", since.EXACT_VALUES - 1)
    members = during_update(PLACES["argument"], extra="allow")
    members.commit(OWN + b'patch [{"title":"a","__extra__":{"owner":null}}]')
    assert members[0].state.changed == ["owner", "title"]
