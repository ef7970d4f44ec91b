"""Records that refer to each other are stored once each, open again, and give sound members equal digests."""

from __future__ import annotations

import json
from collections import defaultdict
from dataclasses import dataclass, field
from decimal import Decimal
from functools import partial
from itertools import pairwise
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import pydantic
import pytest

from raftfast import LargeDict, Node, SnapshotError, State, command
from raftfast.typed.details import sieve
from raftfast.typed.machine.router import OWN, Router
from raftfast.typed.state.capture import without_details
from raftfast.typed.values.encoding import form_of
from raftfast.typed.values.library_types import masked
from raftfast.version import since
from twins import IMPLEMENTATIONS, load_twin
from updated_members import Members


@dataclass(eq=False)
class Person:
    friends: set[Person] = field(default_factory=set)
    rivals: frozenset[Person] = frozenset()
    debts: dict[Person, int] = field(default_factory=dict)
    bonds: set[Bond] = field(default_factory=set)
    name: str = ""


@dataclass(frozen=True)
class Bond:
    """Its hash is right only once its frozenset is."""

    people: frozenset[Person]


@dataclass(eq=False)
class Named(Person):
    def __hash__(self) -> int:
        return hash(self.name)

    def __eq__(self, other: Any) -> bool:
        return self.name == other.name


@dataclass(eq=False)
class Keyed(Person):
    """Its hash needs its own code, and that code needs its sets."""

    def __post_init__(self) -> None:
        self._key = self.name.upper()
        self._friend_count = len(self.friends)

    def __hash__(self) -> int:
        return hash(self._key)


@dataclass(eq=False)
class Task:
    name: str
    after: list[Task] = field(default_factory=list)


@dataclass(eq=False)
class Child(Task):
    def __post_init__(self) -> None:
        for each in self.after:
            each.after.append(self)


@dataclass(eq=False)
class Tagged(Person):
    """Its hash needs an attribute that a command sets."""

    def __hash__(self) -> int:
        return hash(vars(self)["tag"])


@dataclass(eq=False)
class Folder:
    parent: Folder | None = None
    children: list[Folder] = field(default_factory=list)

    def __post_init__(self) -> None:
        self._depth: int = 0 if self.parent is None else self.parent._depth + 1


@dataclass(frozen=True)
class Version:
    name: str
    after: tuple[Version, ...] = ()


class Cell(NamedTuple):
    name: str
    after: tuple[Cell, ...] = ()


@dataclass
class Login:
    password: pydantic.SecretStr


ROOT = Task("root")
TASKS = {
    "mutable": (Task, "Task(f't{n}', after)"),
    "frozen": (Version, "Version(f't{n}', tuple(after))"),
    "NamedTuple": (Cell, "Cell(f't{n}', tuple(after))"),
    "Any": (Any, "{'name': f't{n}', 'after': after}"),
}
NAMES = {"defaultdict": defaultdict, "partial": partial, "Decimal": Decimal}


def state_with(**hints: Any) -> Any:
    """Returns a class with these fields, whose command runs a line. `s` is the state."""

    def run(self: Any, line: str) -> None:
        exec(line, globals() | NAMES | {"s": self})

    return type("App", (State,), {"__annotations__": hints, "run": command(run)})


def run(state: Any, line: str) -> Any:
    state.apply(state._inner.index + 1, type(state).run.encode(line))
    return state


def text_of(state: Any) -> bytes:
    return b"".join(state.snapshot())


def compared(state: Any) -> bytes:
    return b"".join(without_details(state.snapshot()))


def restored(state: Any) -> Any:
    other = type(state)()
    other.restore([text_of(state)])
    assert compared(other) == compared(state)
    return other


def befriend(people: Any, pairs: list[tuple[int, int]]) -> None:
    for pair in pairs:
        for one, other in (pair, pair[::-1]):
            people[one].friends.add(people[other])
            people[one].rivals |= {people[other]}
            people[one].debts[people[other]] = one
            people[one].bonds.add(Bond(frozenset({people[one], people[other]})))


def friends_line(kind: str, count: int, pairs: list[tuple[int, int]]) -> str:
    return f"for n in range({count}): s.people[n] = {kind}(name=f'p{{n}}')\nbefriend(s.people, {pairs})"


def assert_finds_keys(person: Person, names: set[str]) -> None:
    assert {each.name for each in person.friends} == names
    assert len(person.rivals) == len(person.debts) == len(person.bonds) == len(names)
    for friend in person.friends:
        assert person in friend.friends
        assert person in friend.rivals
        assert friend.debts[person] == int(friend.name[1:])
        assert Bond(frozenset({person, friend})) in friend.bonds


# -- cycles ------------------------------------------------------------------------------------------------------------


@pytest.mark.medium
@pytest.mark.parametrize("kind", ["Person", "Named", "Keyed"])
@pytest.mark.parametrize("count", [2, 4, 60])
def test_friends_find_each_other_after_a_restore(kind: str, count: int) -> None:
    rng = Random(count)
    pairs = [*pairwise(range(count)), *(tuple(rng.sample(range(count), 2)) for _ in range(count))]
    people = restored(run(state_with(people=dict[int, Person])(), friends_line(kind, count, pairs))).people
    for n, person in people.items():
        assert_finds_keys(person, {f"p{m}" for pair in pairs if n in pair for m in pair if m != n})
        assert all(each is people[int(each.name[1:])] for each in person.friends)
        assert kind != "Keyed" or person._friend_count == len(person.friends)


@pytest.mark.medium
@pytest.mark.parametrize("kind", ["Person", "Named"])
@pytest.mark.parametrize("count", [3, 100])
async def test_linked_row_can_be_read_outside_a_command(kind: str, count: int, tmp_path: Path) -> None:
    app = state_with(people=LargeDict[int, Person])
    for is_first in (True, False):
        async with Node(tmp_path, state=app()) as node:
            if is_first:
                await node.state.run(friends_line(kind, count, list(pairwise([*range(count), 0]))))
            node.state.people[1].friends.pop().friends.clear()  # a reader has a copy
            assert_finds_keys(node.state.people[1], {"p0", "p2"})
            await node.compact()


def test_row_keeps_an_attribute_that_leads_to_a_long_chain() -> None:
    line = "t = Task('end')\nfor n in range(70): t = Task('t', [t])\ns.rows[0] = Task('row'); s.rows[0].note = t"
    state = restored(run(state_with(rows=LargeDict[int, Task])(), line))
    assert state.rows[0].note.after[0].name == "t"


def test_code_of_linked_records_changes_no_field() -> None:
    line = "s.tasks.append(Task('t'))\nfor n in range(100): s.tasks.append(Child('c', [s.tasks[n // 3]]))"
    state = run(state_with(tasks=list[Task])(), line)
    assert [len(each.after) for each in restored(state).tasks] == [len(each.after) for each in state.tasks]


def test_code_of_a_child_finds_the_attributes_of_its_parent() -> None:
    line = (
        "s.all.append(Folder())\nfor n in range(30): s.all.append(f := Folder(s.all[n // 2])); f.parent.children += [f]"
    )
    state = run(state_with(all=list[Folder])(), line)
    assert [each._depth for each in restored(state).all] == [each._depth for each in state.all]


@pytest.mark.parametrize("tag", ["n", "(n, 'x')"])
def test_friends_that_are_hashed_by_an_attribute_find_each_other(tag: str) -> None:
    line = f"for n in range(3): s.people[n] = Tagged(name=f'p{{n}}'); s.people[n].tag = {tag}\n"
    state = run(state_with(people=dict[int, Person])(), line + "befriend(s.people, [(0, 1), (1, 2)])")
    assert_finds_keys(restored(state).people[1], {"p0", "p2"})


@pytest.mark.parametrize(
    ("hint", "line", "error"),
    [
        (set[Tagged], "t = Tagged(); t.tag = 1; s.keys.add(t)", "whose hash needs an attribute"),
        (dict[Named, int], "b = Named(name='b'); s.keys |= {Named(name='a'): 1, b: 2}; b.name = 'a'", "two keys"),
    ],
)
def test_keys_that_could_not_be_read_are_not_written(hint: Any, line: str, error: str) -> None:
    state = run(state_with(keys=hint)(), line)
    with pytest.raises(SnapshotError, match=f"App.keys holds .*{error}"):
        text_of(state)
    assert not restored(run(state, "s.keys.clear()")).keys


def test_level_5_writes_nothing_that_its_readers_lack() -> None:
    router = Router(state_with(tasks=list[Task])())
    router.cluster_level = lambda: since.KEPT_OBJECTS
    line = "t = Task('t')\nfor n in range(70): t = Task('t', [t])\ns.tasks.append(t)"
    router.apply(1, OWN + type(router.own).run.encode(line))
    with pytest.raises(SnapshotError, match="nested too deeply"):
        list(router.snapshot())


# -- chains ------------------------------------------------------------------------------------------------------------


def with_chain(make: str, hint: Any, count: int) -> Any:
    line = f"after = []\nfor n in range({count}): after = [{make}]\ns.heads += after"
    return run(state_with(heads=list[hint])(), line)


def links_of(task: Any) -> tuple[str, Any]:
    return (task["name"], task["after"]) if type(task) is dict else (task.name, task.after)


@pytest.mark.medium
@pytest.mark.parametrize("name", TASKS)
def test_chain_of_any_length_is_kept(name: str) -> None:
    hint, make = TASKS[name]
    after = restored(with_chain(make, hint, 1100)).heads
    for n in reversed(range(1100)):
        found, after = links_of(*after)
        assert found == f"t{n}"
    assert not after


@pytest.mark.medium
@pytest.mark.parametrize("is_ring", [False, True])
def test_digest_covers_the_far_end_of_a_chain(is_ring: bool) -> None:
    states = [with_chain(TASKS["mutable"][1], Task, 300) for _ in range(2)]
    for state, name in zip(states, "ab", strict=True):
        line = "t = s.heads[0]\nfor n in range(299):\n t = t.after[0]\n if n == 150: middle = t\n"
        run(state, line + f"middle.name = '{name}'; t.after += s.heads * {is_ring}")
    assert compared(states[0]) != compared(states[1])


def test_chain_of_attributes_is_kept_without_what_is_no_data() -> None:
    line = "t = Task('end'); t.lock = [Task('x', [1j])]\nfor n in range(300): new = Task('t'); new.next = t; t = new"
    (task,) = restored(run(state_with(tasks=list[Task])(), line + "\ns.tasks.append(t)")).tasks
    for _ in range(300):
        task = task.next
    assert vars(task) == {"name": "end", "after": []}


def test_deep_value_in_the_place_of_a_secret_is_masked() -> None:
    line = "t = Task('hush')\nfor n in range(40): t = Task('t', [t])\ns.logins.append(Login(t))"
    text = text_of(run(state_with(logins=list[Login])(), line))
    assert b"hush" in text
    assert "hush" not in repr(masked(json.loads(text)))


# -- shared records ----------------------------------------------------------------------------------------------------


def add_tasks(state: Any, make: str, start: int, stop: int) -> Any:
    after = "after = [s.tasks[m] for m in (n - 1, n - 2) if m >= 0]"
    return run(state, f"for n in range({start}, {stop}): {after}; s.tasks[n] = {make}")


@pytest.mark.slow
@pytest.mark.parametrize("name", TASKS)
def test_tasks_that_wait_for_two_others_are_written_once(name: str) -> None:
    hint, make = TASKS[name]
    kind = state_with(tasks=dict[int, hint])
    replaying, restoring = kind(), kind()
    for start, stop in pairwise([0, 12, 16, 19, 50]):
        restoring = restored(add_tasks(restoring, make, start, stop))  # its immutable tasks are copies
        assert compared(add_tasks(replaying, make, start, stop)) == compared(restoring)
    assert len(text_of(replaying)) < 250_000
    assert [links_of(each)[0] for each in links_of(restoring.tasks[49])[1]] == ["t48", "t47"]


@pytest.mark.slow
def test_frozen_tasks_in_rows_are_written_once() -> None:
    hint, make = TASKS["frozen"]
    kind = state_with(tasks=LargeDict[int, hint])  # type: ignore[valid-type]
    replaying, restoring = kind(), kind()
    for start, stop in pairwise([0, 12, 19, 27]):
        restoring = restored(add_tasks(restoring, make, start, stop))
        assert compared(add_tasks(replaying, make, start, stop)) == compared(restoring)
    assert len(text_of(restoring)) < 1_000_000  # as trees, they have 30 MB
    assert [each.name for each in restoring.tasks[26].after] == ["t25", "t24"]


@pytest.mark.medium
@pytest.mark.parametrize("last", ["s.tasks = tasks", "tasks[44].note = 1; s.tasks.update(tasks)"])
def test_command_writes_no_text_of_shared_tasks(last: str) -> None:
    line = "tasks = {}\nfor n in range(45): tasks[n] = Task('t', [tasks[m] for m in (n - 1, n - 2) if m >= 0])\n"
    state = restored(run(state_with(tasks=LargeDict[int, Task])(), line + last))
    run(state, "s.tasks[44].after[0].name = 'changed'")
    assert state.tasks[43].name == "changed"


@pytest.mark.medium
def test_constant_among_shared_tasks_changes_no_digest() -> None:
    kind = state_with(tasks=dict[int, Task])
    replaying, restoring = kind(), kind()
    for start, stop in pairwise(range(0, 25, 3)):
        make = "Task(f't{n}', [*after, ROOT])"
        restoring = restored(add_tasks(restoring, make, start, stop))
        assert compared(add_tasks(replaying, make, start, stop)) == compared(restoring)


@pytest.mark.medium
@pytest.mark.parametrize("hint", [LargeDict[int, Task], dict[int, Task]])
def test_shared_tasks_survive_an_agreement(hint: Any) -> None:
    members = Members(state_with(tasks=hint))
    line = "for n in range(40): s.tasks[n] = Task(f't{n}', [s.tasks[m] for m in (n - 1, n - 2) if m >= 0])"
    members.call(members[0], "run", line)
    members[0].compact()
    assert len(members[0].snapshot()) < 250_000
    wider = hint.__origin__[int, Task | None]
    for member in members:
        member.restart(state_with(tasks=wider))
    members.agree()
    members.assert_equal()
    members.call(members[0], "run", "s.tasks[39].after[0].name = 'changed'")
    assert {member.state.tasks[38].name for member in members} == {"changed"}


def test_field_with_shared_tasks_is_written_once() -> None:
    line = "a = b = Task('t')\nfor n in range(40): a, b = Task(f't{n}', [a, b]), a\ns.last.after.append(a)"
    state = run(run(state_with(last=Task | None)(), "s.last = Task('last')"), line)
    assert len(text_of(state)) < 10_000
    first, second = restored(state).last.after[0].after
    assert first.after[0] is second


def tree(depth: int) -> Task:
    return Task("t", [tree(depth - 1), tree(depth - 1)] if depth else [])


@pytest.mark.medium
def test_tree_of_equal_records_stays_in_the_text() -> None:
    state = run(state_with(trees=list[Task])(), "s.trees.append(tree(12))")
    held = state.trees[0].after[0]
    assert list(json.loads(text_of(state))) == ["trees"]
    assert held.name == "t"


@pytest.mark.medium
@pytest.mark.skipif(IMPLEMENTATIONS != ("c", "py"), reason="RAFTFAST_PURE_TESTS: there is one twin")
def test_twins_of_the_survey_find_the_same() -> None:
    hints = sieve._hints_of(form_of(Task).shape)
    found = set()
    for seed in range(12):
        rng = Random(seed)
        tasks = [Task("t")]
        for n in range(120):
            tasks.append(Task(f"t{n}", rng.choices(tasks[-1 - seed :], k=rng.randint(1, 1 + seed % 3))))
        tasks[100].after += tasks[110:111] * (seed % 2)
        results = [list(map(hints.test(False, load_twin(twin, "walk")), tasks)) for twin in IMPLEMENTATIONS]
        backwards = list(map(hints.test(False), reversed(tasks)))
        assert results[0] == results[1] == backwards[::-1], seed
        found.update(results[0])
    assert found == {True, False}


# -- factories ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "factory", ["partial(defaultdict, int)", "partial(defaultdict, partial(Decimal, '1.5'))", "partial(dict, a=(1, 2))"]
)
def test_partial_may_be_a_factory(factory: str) -> None:
    state = run(state_with(items=list[dict[str, Any]])(), f"s.items.append(defaultdict({factory}))")
    assert restored(state).items[0]["new"]["a"] == state.items[0]["new"]["a"]


def test_partial_with_a_mutable_argument_is_no_factory() -> None:
    state = run(state_with(items=list[dict[str, Any]])(), "s.items.append(defaultdict(partial(list, s.items)))")
    with pytest.raises(SnapshotError, match="whose factory may use a variable"):
        text_of(state)


# -- damage ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "value",
    [
        {"again": 1},
        {"first": {"again": 1}, "rest": []},
        {"first": {"again": 1}, "rest": [{"number": 2, "list": []}]},
        {"first": {"again": 1}, "rest": [{"number": 1, "again": 1}]},
        {"first": {"again": 1}, "rest": [{"number": 1, "set": [{"again": 1}]}]},
        {"number": 1, "tuple": [{"again": 1}]},
        {"number": 1, "frozenset": [{"again": 1}]},
    ],
    ids=json.dumps,
)
def test_impossible_links_raise_snapshot_error(value: Any) -> None:
    text = json.dumps({"tasks": [], "#": [["item", ["tasks"], 0, value]]}, separators=(",", ":"))
    with pytest.raises(SnapshotError):
        state_with(tasks=list[Task])().restore([text.encode()])
