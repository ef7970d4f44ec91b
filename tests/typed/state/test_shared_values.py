"""A snapshot warns of one mutable value in two places, which a restored member has as two values."""

from __future__ import annotations

from collections import Counter, OrderedDict, deque
from dataclasses import dataclass, field, make_dataclass
from decimal import Decimal
from random import Random
from typing import Any, Generic, NamedTuple, TypedDict, TypeVar

import attrs
import msgspec
import pydantic
import pytest

from raftfast import State
from raftfast.testing.user_state.random_commands import value_of
from raftfast.typed.router import Router
from raftfast.typed.values import sharing

T = TypeVar("T")


@dataclass(slots=True)
class User:
    points: int = 0


@dataclass(unsafe_hash=True)
class Tag:
    name: str = ""


@dataclass(frozen=True)
class Frozen(Generic[T]):
    item: T


class Model(pydantic.BaseModel):
    tags: list[str] = []


class FrozenModel(pydantic.BaseModel, frozen=True):
    n: int = 0


@attrs.define
class Attrs:
    n: int = attrs.field(default=0, validator=attrs.validators.ge(0))


@attrs.frozen
class FrozenAttrs:
    n: int = 0


class Struct(msgspec.Struct):
    tags: list[str] = []


class FrozenStruct(msgspec.Struct, frozen=True):
    n: int = 0


class Pair(NamedTuple):
    n: int
    user: User | None


class Row(TypedDict):
    tags: list[str]


@dataclass
class Empty:
    pass


@dataclass
class Tree:
    left: Tree | None = None
    right: Tree | None = None
    notes: list[str] = field(default_factory=list)


def state_with(**fields: tuple[Any, Any]) -> Any:
    """Returns a state of a new class `S`. Each argument has the hint of a field and its value, which is not copied."""
    hints = {name: hint | None for name, (hint, _) in fields.items()}
    state = type("S", (State,), {"__annotations__": hints})()
    vars(state).update({name: value for name, (_, value) in fields.items()})
    return state


def warned(caplog: pytest.LogCaptureFixture, **fields: tuple[Any, Any]) -> list[str]:
    """Returns the first words of each line that two snapshots of such a state log."""
    caplog.clear()
    state = state_with(**fields)
    assert state.snapshot() == state.snapshot()
    return [text.partition(", which")[0] for text in caplog.messages]


@pytest.mark.parametrize(
    ("hint", "value", "inside", "name"),
    [
        (User, User(), "", "User"),
        (Model, Model(), "", "Model"),
        (Attrs, Attrs(), "", "Attrs"),
        (Struct, Struct(), "", "Struct"),
        (Row, {"tags": []}, "", "dict"),
        (list[list[int]], [[1]], "", "list"),
        (set[int], set(), "", "set"),
        (deque[int], deque(), "", "deque"),
        (Counter[str], Counter(), "", "Counter"),
        (OrderedDict[str, int], OrderedDict(), "", "OrderedDict"),
        (Any, {"a": []}, "", "dict"),
        (int | User, User(), "", "User"),
        (tuple[int, User], (1, User()), "[...]", "User"),
        (frozenset[Tag], frozenset([Tag()]), "[...]", "Tag"),
        (Pair, Pair(1, User()), ".user", "User"),
        (Frozen[list[int]], Frozen([1]), ".item", "list"),
    ],
)
def test_warning_names_both_places_once(caplog, hint: Any, value: Any, inside: str, name: str) -> None:
    found = warned(caplog, a=(dict[str, hint], {"secret": value}), b=(list[hint], [value]), c=(Frozen[int], Frozen(1)))
    assert found == [f"S.a[...]{inside} and S.b[...]{inside} hold the same {name}"]
    assert "store its key in the other" in caplog.text
    assert "frozen=True" in caplog.text
    assert "secret" not in caplog.text
    assert warned(caplog, a=(list[hint], [value] * 2)) == [f"S.a[...]{inside} holds the same {name} twice"]


def test_places_may_lie_in_records_of_different_libraries(caplog) -> None:
    model = Model()
    found = warned(
        caplog,
        a=(Model, model),
        b=(list[Struct], [Struct(model.tags)]),
        c=(Row, {"tags": model.tags}),
        d=(Tree, Tree()),
    )
    assert found == ["S.a.tags and S.b[...].tags hold the same list", "S.a.tags and S.c[...] hold the same list"]


def test_immutable_values_may_be_shared(caplog) -> None:
    for value in (Frozen(1), FrozenModel(), FrozenAttrs(), FrozenStruct(), Pair(1, None), Empty(), Decimal(1), "a"):
        hint = Frozen[int] if isinstance(value, Frozen) else type(value)
        assert not warned(caplog, a=(list[hint], [value] * 2), b=(hint, value)), value


def test_drawn_states_without_sharing_are_quiet(caplog) -> None:
    hints = [Tree, list[Model], dict[int, Row], deque[Struct], Any, list[Pair], set[Tag], Frozen[list[User]] | Attrs]
    fields = {f"f{at}": list[hint] for at, hint in enumerate(hints)}
    for rng in map(Random, range(5)):
        assert not warned(caplog, **{name: (hint, value_of(hint, rng)) for name, hint in fields.items()})


def test_one_shared_record_is_found_anywhere_among_a_thousand(caplog) -> None:
    users = [User() for _ in range(1000)]
    for at in (0, 499, 500, 999):
        assert warned(caplog, a=(list[User], users), b=(User, users[at]))


@pytest.mark.parametrize("shared", [slice(None), slice(10), slice(-10, None)])
def test_snapshot_with_a_pause_finds_an_index_and_its_oldest_or_newest_part(caplog, shared: slice) -> None:
    users = [User(1) for _ in range(6000)]
    router = Router(state_with(by_id=(dict[int, User], {}), teams=(list[list[User]], [])))
    vars(router.own).update(by_id=dict(enumerate(users)), teams=[users[shared]])
    assert router.needs_pause()
    b"".join(router.snapshot())
    assert "S.by_id[...] and S.teams[...][...] hold the same User" in caplog.text


def tree(depth: int, notes: list[str] | None = None) -> Tree | None:
    return Tree(tree(depth - 1, notes), tree(depth - 1, notes), notes or []) if depth else None


def test_mistake_in_each_node_of_a_tree_is_one_line(caplog) -> None:
    assert warned(caplog, root=(Tree, tree(6, ["a"]))) == ["S.root.notes and S.root.left.notes hold the same list"]


def test_sample_is_bounded_however_large_deep_or_wide_a_field_is(caplog, monkeypatch: pytest.MonkeyPatch) -> None:
    sizes = []
    other_places = sharing._other_places
    monkeypatch.setattr(sharing, "_other_places", lambda *args: sizes.append(len(args[0])) or other_places(*args))
    wide = make_dataclass("Wide", [(f"f{n}", list[int]) for n in range(100)])
    deep: Any = []
    for _ in range(60):
        deep = [deep, *([] for _ in range(100))]
    for hint, value in (
        (list[User], [User() for _ in range(5000)]),
        (Tree, tree(9)),
        (list[wide], [wide(*([] for _ in range(100))) for _ in range(60)]),
        (list[Any], deep),
    ):
        sizes.clear()
        state_with(a=(hint, value)).snapshot()
        assert 0 < len(sizes) <= 48
        assert sum(sizes) <= 2001
    assert not caplog.messages


def test_search_reads_no_item_of_a_field_of_numbers_or_strings(caplog, monkeypatch: pytest.MonkeyPatch) -> None:
    read = []
    items_of = sharing.items_of
    monkeypatch.setattr(sharing, "items_of", lambda *args: read.extend(items_of(*args)) or items_of(*args))
    numbers, names = [1, 2], {"a": "b"}
    state = type("S", (State,), {"__annotations__": {"a": list[int], "b": list[int], "c": dict[str, str], "d": Any}})()
    vars(state).update(a=numbers, b=numbers, c=names, d=[names])
    state.snapshot()
    assert read == [numbers, numbers, names, [names], names]
    assert [text.partition(" hold")[0] for text in caplog.messages] == ["S.a and S.b", "S.c and S.d[...]"]


def test_search_runs_no_code_of_the_user() -> None:
    calls = []

    def noted(name: str, base: type) -> Any:
        return lambda *args: calls.append(name) or getattr(base, name)(*args)

    @dataclass
    class Watched:
        tags: list[str]
        derived: list[str]
        __getattribute__ = noted("__getattribute__", object)
        __eq__ = noted("__eq__", object)

    record = Watched([], [])
    Watched.derived = property(lambda _: calls.append("property") or [])  # type: ignore[assignment]
    own_list = type("Own", (list,), {name: noted(name, list) for name in ("__iter__", "__len__", "__reversed__")})
    state = state_with(a=(list[Watched], [record]), b=(list[list[str]], [own_list(), record.tags]))
    calls.clear()
    assert list(state._inner.plan._sharing.find(vars(state))) == [("a[...].tags", "b[...]", list)]
    assert not calls


def test_error_of_the_search_is_logged_and_the_snapshot_is_whole(caplog, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sharing, "items_of", lambda *_: 1 / 0)
    assert b"".join(state_with(a=(list[User], [User()])).snapshot()) == b'{"a":[{"points":0}]}'
    assert "the search for shared values in S has failed: ZeroDivisionError" in caplog.text
