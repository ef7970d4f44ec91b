"""A class that could lose data is refused before its first call, and the cure opens what it has stored."""

# ruff: noqa: RUF012
import functools
import itertools
import random
import re
import threading
from collections import Counter, OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from typing import Any, ClassVar
from zoneinfo import ZoneInfo

import pydantic
import pytest

import raftfast
from raftfast import LargeDict, State, command
from raftfast.typed.state import state as state_module


def class_with(hints: dict[str, Any], *bases: type, **attributes: Any) -> Any:
    return type("Shop", bases or (State,), {"__annotations__": hints, **attributes})


@pytest.mark.parametrize(
    "value", [{}, bytearray(), ([],), (itertools.count(),), itertools.count(), random.Random(1), threading.Lock()]
)
@pytest.mark.parametrize("name", ["items", "_items"])
def test_attribute_that_may_change_needs_a_hint(name: str, value: Any) -> None:
    with pytest.raises(TypeError, match=rf"Shop\.{name} needs a type hint.*ClassVar"):
        class_with({}, **{name: value})()
    assert vars(class_with({name: ClassVar}, **{name: value})()) == {}


@pytest.mark.parametrize(
    "value",
    [None, 5, "a", (1, ("a",)), frozenset("a"), Decimal(1), re.compile("a"), Path("a"), object(), len, dict[str, int]],
)
def test_constant_needs_no_hint(value: Any) -> None:
    assert class_with({}, limit=value, zone=ZoneInfo("UTC"), rounded=functools.partial(round, ndigits=2))()


def record_with(hint: Any, *, frozen: bool, is_model: bool = False, hints: Any = ()) -> Any:
    parts = {"__annotations__": {"prices": hint, **dict(hints)}, "total": functools.cached_property(lambda self: 1)}
    if is_model:
        return type("Cart", (pydantic.BaseModel,), {**parts, "__module__": __name__}, frozen=frozen)
    return dataclass(frozen=frozen)(type("Cart", (), parts))


@pytest.mark.parametrize("is_model", [False, True])
def test_cache_of_a_record_is_refused_if_a_command_can_outdate_it(is_model: bool) -> None:
    for hint, frozen in ((int, False), (list[int], True), (tuple[dict[str, int], ...], True), (Any, True)):
        record = record_with(hint, frozen=frozen, is_model=is_model)
        with pytest.raises(TypeError, match=r"Shop\.carts: Cart\.total is cached"):
            class_with({"carts": dict[str, list[record]]})()
        assert class_with({"carts": LargeDict[str, record]})()
    assert class_with({"carts": list[record_with(tuple[int, ...], frozen=True, is_model=is_model)]})()


def test_cache_with_the_hint_class_var_is_accepted() -> None:
    assert class_with({"carts": list[record_with(int, frozen=False, hints={"total": ClassVar})]})()
    assert class_with({"listeners": ClassVar}, listeners=functools.cached_property(lambda self: []))().listeners == []


@pytest.mark.parametrize(
    ("hint", "default", "kind"),
    [
        (dict[str, int], Counter(), "Counter"),
        (dict[str, int], field(default_factory=OrderedDict), "OrderedDict"),
        (list[dict[str, int]], [OrderedDict(a=1)], "OrderedDict"),
        (LargeDict[str, int], Counter(), "Counter"),
    ],
)
def test_default_that_would_lose_its_class_is_refused(hint: Any, default: Any, kind: str) -> None:
    with pytest.raises(TypeError, match=rf"Shop\.counts has a {kind} in its default"):
        class_with({"counts": hint}, counts=default)()
    assert type(class_with({"counts": Counter[str]}, counts=Counter("a"))().counts) is Counter


def test_large_dict_may_have_no_keys_that_are_compared_by_identity() -> None:
    player = dataclass(eq=False)(type("Player", (), {"__annotations__": {"name": str}}))
    with pytest.raises(TypeError, match=r"Shop\.scores has keys that are compared by identity"):
        class_with({"scores": LargeDict[tuple[player, int], int]})()
    assert class_with({"scores": dict[player, int]})()


@pytest.mark.parametrize("name", ["_inner", "belong", "called_by"])
def test_name_that_state_uses_is_refused(name: str) -> None:
    helper = {name: lambda self: 1}
    mixin = type("Mixin", (), helper)
    for kind in (class_with({}, **helper), class_with({name: int}), class_with({}, State, mixin)):
        with pytest.raises(TypeError, match=rf"Shop\.{name}: State itself uses this name"):
            kind()


@pytest.mark.parametrize("name", ["register", "mro"])
def test_name_of_the_metaclass_is_free(name: str) -> None:
    def count(self: Any, amount: int) -> None:
        self.total += amount

    kind = class_with({"total": int}, **{name: command(count)})
    state = kind()
    state.apply(1, getattr(kind, name).encode(2))
    assert state.total == 2
    assert vars(class_with({name: list[int]})()) == {name: []}
    assert vars(class_with({name: int}, **{name: 3})()) == {name: 3}


def test_class_with_its_own_snapshot_may_not_assign_inner(tmp_path: Path) -> None:
    kind = class_with({}, __init__=lambda self: setattr(self, "_inner", {}), snapshot=list, restore=print)
    with pytest.raises(TypeError, match=r"Shop\._inner: State itself uses this name"):
        raftfast.Node(tmp_path, state=kind())


# ---------------------------------------------------------------------- the cures


@pytest.fixture
def unchecked(monkeypatch: pytest.MonkeyPatch) -> Callable[[type[State]], Any]:
    """Returns a function that makes a state as 0.17 did, without these checks."""

    def make(kind: type[State]) -> State:
        with monkeypatch.context() as patch:
            patch.setattr(state_module, "check_unhinted", lambda *_: None)
            patch.setattr(state_module, "check_field", lambda *_: None)
            return kind()

    return make


def node_in(folder: Path, state: State) -> Any:
    return raftfast.Node(folder, state=state)


class Labels(dict):
    def __hash__(self) -> int:
        return hash(frozenset(self.items()))


def hits_by(key: Any) -> type[State]:
    class Hits(State):
        counts: dict[key, int]

        @command
        def count(self) -> int:
            self.counts[Labels(path="/")] = total = self.counts.get(Labels(path="/"), 0) + 1
            return total

    return Hits


@pytest.mark.medium
@pytest.mark.parametrize("stop", ["abort", "close"])
async def test_hint_that_names_the_hashable_subclass_opens_the_folder(
    tmp_path: Path, unchecked: Any, stop: str
) -> None:
    with pytest.raises(TypeError, match=r"Hits\.counts has a dict, list or set as a key.*Name its hashable subclass"):
        hits_by(dict[str, str])()
    async with node_in(tmp_path, unchecked(hits_by(dict[str, str]))) as node:
        await node.state.count()
        await getattr(node, stop)()
    for total in (2, 3):
        async with node_in(tmp_path, hits_by(Labels[str, str])()) as node:
            assert await node.state.count() == total


@pytest.mark.medium
async def test_class_var_replays_the_log_and_a_command_moves_the_data_into_a_field(
    tmp_path: Path, unchecked: Any
) -> None:
    class Old(State):
        items = {}

        @command
        def put(self, name: str) -> None:
            self.items[name] = len(self.items)

    class Cured(State):
        items: ClassVar[dict[str, int]] = {}
        stock: dict[str, int]

        @command
        def put(self, name: str) -> None:
            self.items[name] = len(self.items)

        @command
        def load(self, items: dict[str, int]) -> None:
            self.stock = items

    async with node_in(tmp_path, unchecked(Old)) as node:
        await node.state.put("a")
        await node.state.put("b")
        await node.abort()
    async with node_in(tmp_path, Cured()) as node:
        await node.state.load(node.state.items)
    async with node_in(tmp_path, Cured()) as node:
        assert node.state.stock == {"a": 0, "b": 1}
