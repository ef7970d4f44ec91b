"""A command may have `*`, `/`, `*args` and `**kwargs`. Calls bind as in Python, and the log has only positions."""

from __future__ import annotations

import inspect
import json
from datetime import date
from itertools import combinations, combinations_with_replacement, product
from pathlib import Path
from random import Random
from typing import Any

import pytest

from node_cluster import CONFIG
from raftfast import Rejected, State, blocking, command
from raftfast.testing import CALM, Cluster
from raftfast.testing.user_state.random_commands import commands_of
from raftfast.typed.machine.router import Router

NAMES = ("a", "b", "c")


def class_with(slash: int, star: int, optional: tuple[bool, ...]) -> Any:
    """Returns a state whose command `f` returns its arguments. The markers stand before these positions."""
    parts = [f"{name}: int{' = 7' * has_default}" for name, has_default in zip(NAMES, optional, strict=True)]
    parts[star:star] = ["*"] * (star < len(NAMES))
    parts.insert(slash, "/")
    names: dict[str, Any] = {}
    exec(f"def f(self, {', '.join(parts)}) -> list[int]: return [a, b, c]", names)
    return type("Marked", (State,), {"f": command(names["f"])})


@pytest.mark.medium
@pytest.mark.parametrize(("slash", "star"), list(combinations_with_replacement(range(4), 2)))
def test_each_call_binds_as_in_python(slash: int, star: int) -> None:
    keywords = [names for count in range(4) for names in combinations((*NAMES, "self"), count)]
    for optional in product((False, True), repeat=3):
        if sorted(optional[:star]) != list(optional[:star]):
            continue  # Python refuses such a signature
        kind = class_with(slash, star, optional)
        for index, (count, names) in enumerate(product(range(5), keywords), 1):
            args = tuple(range(count))
            kwargs = {name: ord(name[0]) for name in reversed(names)}
            try:
                wanted = kind.f.function(None, *args, **kwargs)
            except TypeError:
                with pytest.raises(TypeError):
                    kind.f.encode(*args, **kwargs)
            else:
                encoded = kind.f.encode(*args, **kwargs)
                assert encoded == b"f [%d,%d,%d]" % tuple(wanted)
                assert json.loads(kind().apply(index, encoded)) == wanted


class Full(Exception):
    pass


class Released(State):
    refused = ("d",)
    notes: dict[str, str]

    @command(raises=Full)
    def book(self, key: str, note: str = "") -> str:
        if note in self.refused:
            raise Full
        self.notes[key] = note
        return note


class Marked(State):
    refused = ("d",)
    notes: dict[str, str]

    @command(raises=Full)
    def book(self, key: str, /, *, note: str = "") -> str:
        if note in self.refused:
            raise Full
        self.notes[key] = note
        return note


class Unmarked(State, version=2):
    """Has dropped the markers, which its earlier method still has, and has gained an argument."""

    notes: dict[str, str]

    @command(raises=Full)
    def book(self, key: str, note: str = "", *, times: int = 1) -> str:
        self.notes[key] = note * times
        return note * times

    @book.before(2)
    def _book_1(self, key: str, /, *, note: str = "", times: int = 1) -> str:
        return Marked.book(self, key, note=note)

    refused = ("d",)


def test_markers_change_neither_the_log_nor_the_program() -> None:
    assert Marked.book.encode("a", note="b") == Released.book.encode("a", "b") == b'book ["a","b"]'
    assert Marked().apply(1, Released.book.encode("a", "b")) == b'"b"'
    released, marked = (Router(kind()).own._inner.schema.program.text() for kind in (Released, Marked))
    assert marked == released
    assert list(inspect.signature(Marked.book).parameters) == ["self", "key", "note"]


def test_drawn_commands_are_those_of_the_class_without_markers() -> None:
    assert all(commands_of(Marked)(Random(seed)) == commands_of(Released)(Random(seed)) for seed in range(20))


@pytest.mark.medium
@pytest.mark.raft_seeds(seeds=[1])
def test_simulator_runs_commands_with_markers(raft_sim) -> None:
    raft_sim(1, state=Marked, faults=CALM).run(1.0)


@pytest.mark.medium
async def test_each_member_of_a_mixed_cluster_binds_by_its_own_signature(tmp_path: Path) -> None:
    kinds = [Released, Marked, Unmarked]
    async with Cluster(3, state=lambda: kinds.pop(0)(), directory=tmp_path, config=CONFIG) as cluster:
        released, marked, unmarked = cluster.nodes
        assert await released.state.book("a", "1") == "1"
        assert await marked.state.book("b", note="2") == "2"
        assert await marked.call_many([Marked.book.call("c", note="3"), Marked.book.call("d")]) == ["3", ""]
        assert await unmarked.state.book("e", "4") == await unmarked.state.book(key="e", note="4") == "4"
        with pytest.raises(Full):
            await marked.state.book("f", note="d")
        with pytest.raises(Rejected, match="the argument times of book"):
            await unmarked.state.book("f", times=2)
        for node, args in ((marked, ("f", "5")), (unmarked, ("f", "5", 1))):
            with pytest.raises(TypeError, match="too many positional arguments"):
                node.state.book(*args)
            with pytest.raises(TypeError, match="too many positional arguments"):
                await node.call_many([type(node.state).book.call(*args)])
        for node in cluster.nodes:
            await node.barrier()
            assert node.state.notes == {"a": "1", "b": "2", "c": "3", "d": "", "e": "4"}


@pytest.mark.medium
def test_blocking_node_replays_the_log_of_the_class_without_markers(raft_cluster) -> None:
    class Before(Released, blocking.State): ...

    class After(Marked, blocking.State): ...

    kinds = [Before, After]
    cluster = raft_cluster(1, state=lambda: kinds.pop(0)())
    cluster.leader().state.book("a", "1")
    cluster.kill(cluster.nodes[0])
    node = cluster.restart(cluster.nodes[0])
    assert node.state.book("b", note="2") == "2"
    with pytest.raises(TypeError, match=r"positional.only"):
        node.state.book(key="c")
    assert node.state.notes == {"a": "1", "b": "2"}


@pytest.mark.medium
@pytest.mark.parametrize("atomic", [False, True])
@pytest.mark.parametrize(
    ("signature", "result"),
    [
        ("*rest: int", "[*rest]"),
        ("**more: int", "[*more.items()]"),
        ("a: int, /, b: int = 7, *rest: int, c: int = 8, **more: int", "[a, b, rest, c, *more.items()]"),
        ("a: int, *, c: int, **more: int", "[a, c, *more.items()]"),
    ],
)
def test_each_call_with_stars_binds_as_in_python(signature: str, result: str, atomic: bool) -> None:
    names: dict[str, Any] = {}
    exec(f"def f(self, {signature}) -> str: return repr({result})", names)
    kind: Any = type("Starred", (State,), {"f": command(names["f"])}, atomic=atomic)
    bind = inspect.signature(names["f"]).bind
    keywords = [each for count in range(4) for each in combinations((*NAMES, "self", "rest", "more"), count)]
    for count, given in product(range(5), keywords):
        args = tuple(range(count))
        kwargs = {name: ord(name[0]) for name in reversed(given)}
        try:
            wanted = names["f"](None, *args, **kwargs)
        except TypeError:
            with pytest.raises(TypeError) as expected:
                bind(None, *args, **kwargs)
            with pytest.raises(TypeError) as raised:
                kind.f.encode(*args, **kwargs)
            assert str(raised.value) == str(expected.value)
        else:
            assert json.loads(kind().apply(1, kind.f.encode(*args, **kwargs))) == wanted


@pytest.mark.parametrize(
    "signature",
    ["*rest: *tuple[int, str]", "*rest: *tuple[int, ...]", "*rest: Unpack[tuple[int]]", "**rest: Unpack[Options]"],
)
def test_an_unpacked_hint_is_refused_with_its_cure(signature: str) -> None:
    names: dict[str, Any] = {}
    exec("from typing import TypedDict, Unpack\nclass Options(TypedDict): n: int", names)
    exec(f"def f(self, {signature}) -> None: ...", names)
    with pytest.raises(TypeError, match=r"Bad.f: rest: .* is not a supported type: name each argument, or give"):
        type("Bad", (State,), {"f": command(names["f"])})()


def test_simulator_draws_no_keyword_that_names_another_argument() -> None:
    class Short(State):
        @command
        def f(self, a: int, *, b: int, **more: int) -> None: ...

    draw, rng = commands_of(Short), Random(1)
    keywords = {key for _ in range(200) for key in json.loads(draw(rng).partition(b" ")[2])[2]}
    assert keywords
    assert keywords.isdisjoint({"a", "b"})


class Starred(State):
    refused = ("d",)
    notes: dict[str, str]

    @command(raises=Full)
    def book(self, key: str, note: str = "", *days: date, **counts: int) -> str:
        if note in self.refused:
            raise Full
        self.notes[key] = note + "".join(f" {each:%b}" for each in days) + "".join(counts)
        return self.notes[key]


def test_stars_are_stored_as_a_tuple_and_a_dict_of_their_hint() -> None:
    assert Starred.book.encode("a", "b", date(2026, 5, 1), n=1) == b'book ["a","b",["2026-05-01"],{"n":1}]'
    assert Starred().apply(1, Released.book.encode("a", "b")) == b'"b"'
    with pytest.raises(TypeError, match=r"days\[0\] must be date, not str"):
        Starred.book.encode("a", "b", "May")
    with pytest.raises(TypeError, match="must be int, not str"):
        Starred.book.encode("a", n="1")


def test_a_right_call_with_stars_is_not_bound_by_the_slow_inspect(monkeypatch: pytest.MonkeyPatch) -> None:
    state = Starred()
    state.apply(1, Starred.book.encode("a"))
    monkeypatch.delattr(inspect, "BoundArguments")
    assert state.apply(2, Starred.book.encode("a", "1", date(2026, 5, 1), x=1)) == b'"1 Mayx"'
    assert state.apply(3, Starred.book.encode(x=1, key="a")) == b'"x"'


@pytest.mark.medium
async def test_an_update_may_add_stars(tmp_path: Path) -> None:
    kinds = [Released, Starred, Starred]
    async with Cluster(3, state=lambda: kinds.pop(0)(), directory=tmp_path, config=CONFIG) as cluster:
        released, starred, _ = cluster.nodes
        assert await released.state.book("a", "1") == "1"
        assert await starred.state.book("b", note="2") == "2"
        with pytest.raises(Rejected, match="the argument counts of book"):
            await starred.state.book("c", n=1)
        with pytest.raises(Rejected, match="the argument days of book"):
            await starred.call_many([Starred.book.call("c", "3", date(2026, 5, 1))])


@pytest.mark.medium
@pytest.mark.raft_seeds(seeds=[1])
def test_simulator_updates_to_a_command_with_stars(raft_sim) -> None:
    raft_sim(3, state=Starred, updated_from=Released, faults=CALM).run(1.0)


@pytest.mark.medium
def test_a_call_with_stars_is_replayed(raft_cluster) -> None:
    class Blocking(Starred, blocking.State): ...

    cluster = raft_cluster(1, state=Blocking)
    assert cluster.leader().state.book("a", "1", date(2026, 5, 1), date(2026, 6, 1), y=1, x=2) == "1 May Junyx"
    cluster.kill(cluster.nodes[0])
    assert cluster.restart(cluster.nodes[0]).state.notes == {"a": "1 May Junyx"}
