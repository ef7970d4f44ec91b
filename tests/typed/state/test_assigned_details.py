"""An assignment takes subclasses and linked records, and its copies have the details of their originals."""

from __future__ import annotations

import enum
import threading
from collections import Counter, defaultdict  # noqa: F401  # the lines of the commands use them
from dataclasses import dataclass, field
from typing import Any, Literal, TypedDict

import pydantic
import pytest

from raftfast import LargeDict, State, command
from raftfast.version import since


class Status(enum.StrEnum):
    PAID = "paid"


@dataclass
class Animal:
    tags: list[str] = field(default_factory=list)
    meals: dict[str, int] = field(default_factory=dict)


@dataclass
class Dog(Animal):
    status: Status | None = None
    friend: Animal | None = None


@dataclass
class Guarded(Animal):
    def __post_init__(self) -> None:
        self.lock = threading.Lock()


@dataclass
class Bowl:
    meals: list[int] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.uses = 0


@dataclass
class Unstorable(Animal):
    call: range = range(1)


@dataclass(frozen=True)
class Fish:
    name: str = ""


@dataclass(frozen=True)
class Pike(Fish):
    teeth: int = 0


class Model(pydantic.BaseModel):
    name: str = ""
    _uses: int = 0


class Submodel(Model):
    size: int = 0


READS = [0]


@dataclass(eq=False)
class Task:
    needs: list[Task] = field(default_factory=list)
    peers: set[Task] = field(default_factory=set)
    tags: list[str] = field(default_factory=list)
    status: Status | None = None

    def __getattribute__(self, name: str) -> Any:
        READS[0] += 1
        return object.__getattribute__(self, name)


@dataclass(frozen=True)
class Commit:
    parents: tuple[Commit, ...] = ()


class Leaf(TypedDict):
    kind: Literal["leaf"]


class Pair(TypedDict):
    kind: Literal["pair"]
    parts: list[Leaf | Pair]


NO_TAGS: list[str] = []
GRID = [[0]] * 2
REX = Dog(status=Status.PAID)
TOM = Animal()
vars(TOM)["age"] = 3


class Zoo(State):
    now: list[Animal]
    before: list[Animal]
    by_name: dict[str, Animal]
    rows: LargeDict[str, Animal]
    pet: Animal | None = None
    either: Animal | Fish | None = None
    school: frozenset[Fish]
    pool: frozenset[Fish]
    model: Model | None = None
    models: list[Model]
    old_models: list[Model]
    bowls: list[Bowl]
    old_bowls: list[Bowl]
    grid: list[list[int]]
    tasks: list[Task]
    task_rows: LargeDict[int, Task]
    last: Task | None = None
    head: Commit | None = None
    pair: Pair | None = None
    any: Any = None

    @command
    def run(self, line: str) -> None:
        exec(line, globals() | {"s": self})


def after(*lines: str, level: int = since.LATEST_VALUES) -> Zoo:
    zoo = Zoo()
    zoo._inner.schema.level, zoo._inner.level = level, lambda: level
    for line in lines:
        zoo.apply(1, Zoo.run.encode(line))
    return zoo


@pytest.mark.parametrize(
    ("line", "check"),
    [
        ("s.now.append(Dog()); s.pet = s.now[0]", "s.pet is s.now[0] and type(s.pet) is Dog"),
        ("s.either = Dog()", "type(s.either) is Dog"),
        ("s.either = Pike(teeth=2)", "s.either == Pike(teeth=2)"),
        ("s.model = Submodel(size=2)", "s.model.size == 2"),
        ("s.rows = {'a': Dog()}", "type(s.rows['a']) is Dog"),
        ("s.pet = Dog(meals=Counter())", "type(s.pet.meals) is Counter"),
        ("s.pet = Dog(status='paid')", "s.pet.status is Status.PAID"),
        ("s.now = [Dog(NO_TAGS), Dog(NO_TAGS)]; s.now[0].tags.append('x')", "NO_TAGS == s.now[1].tags == []"),
        ("n = 0; s.pet = Dog(meals=defaultdict((lambda n: lambda: n)(1), a=2))", "type(s.pet.meals) is dict"),
        ("x = Dog(); x.friend = x; s.pet = x", "s.pet.friend is s.pet"),
        ("x = Task(tags=NO_TAGS, status='paid'); x.needs += [x]; s.last = x", "s.last.tags is not NO_TAGS"),
        ("x = Task(status='paid'); x.needs += [x]; s.last = x", "s.last.status is Status.PAID"),
        ("x = []; s.any = [x, x]", "s.any[0] is s.any[1]"),
    ],
)
def test_assignment_takes_what_a_snapshot_keeps(line: str, check: str) -> None:
    assert_on_all_members(after(line), check)


@pytest.mark.parametrize(
    ("line", "check"),
    [
        ("s.now.append(Animal()); s.now[0].age = 3; s.before = s.now", "s.before[0].age == 3"),
        ("s.rows['a'] = Animal(); s.rows['a'].age = 3; s.by_name = s.rows", "s.by_name['a'].age == 3"),
        ("s.now.append(Dog()); s.before = s.now", "s.before == s.now and s.before[0].tags is not s.now[0].tags"),
        ("s.now += [Animal()] * 2; s.before = s.now", "s.before[0] is s.before[1] is not s.now[0]"),
        ("s.now.append(Animal(meals=Counter())); s.before = s.now", "type(s.before[0].meals) is Counter"),
        ("s.now.append(Guarded()); s.before = s.now", "s.before[0].lock is not s.now[0].lock"),
        ("s.models.append(Model()); s.models[0]._uses = 2; s.old_models = s.models", "s.old_models[0]._uses == 2"),
        ("x = Fish(); vars(x)['age'] = 3; s.school = frozenset([x]); s.pool = s.school", "min(s.pool).age == 3"),
        ("s.school = frozenset([Fish(Status.PAID)])", "type(min(s.school).name) is str"),
        ("x = Animal(meals=defaultdict(int)); x.age = 3; s.pet = x", "(s.pet.age, type(s.pet.meals)) == (3, dict)"),
        ("s.bowls.append(Bowl()); s.bowls[0].uses += 1; s.old_bowls = s.bowls", "s.old_bowls[0].uses == 1"),
        ("s.bowls.append(Bowl()); s.bowls[0].uses = [1]; s.old_bowls = s.bowls", "s.old_bowls[0].uses == [1]"),
        ("s.bowls.append(Bowl()); s.old_bowls = s.bowls; s.bowls[0].uses = 1; s.bowls = []", "not s.old_bowls[0].uses"),
        ("s.pet = REX", "s.pet == REX and s.pet.tags is not REX.tags"),
        ("s.now = [TOM]", "s.now[0].age == 3 and s.now[0] is not TOM"),
        ("s.grid = GRID; s.grid[0][0] = 1", "s.grid == [[1], [0]]"),
        ("s.now.append(Dog()); s.pet = s.now[0]; s.before = s.now; s.now = []", "s.before[0] is s.pet"),
        ("s.now.append(Dog()); s.before = s.now; s.now[0].status = Status.PAID; s.now = []", "s.before == [Dog()]"),
        ("s.now.append(Animal()); s.before = s.now; s.before[0].age = 3; s.now = []", "s.before[0].age == 3"),
        ("s.now.append(Dog()); s.before = s.now; x = s.before[0]; s.now = []; x.age = 3", "s.before[0].age == 3"),
    ],
)
def test_copy_loses_nothing(line: str, check: str) -> None:
    assert_on_all_members(after(line), check)


def assert_on_all_members(zoo: Zoo, check: str) -> None:
    restored = Zoo()
    restored.restore(zoo.snapshot())
    assert [eval(check, globals() | {"s": each}) for each in (zoo, restored)] == [True, True]


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("s.pet = Dog(object())", r"Zoo.pet: Animal.tags must be list, not object"),
        ("s.now = [Dog(friend=Dog(friend=Dog([1])))]", r"Zoo.now\[0\].friend.friend.tags\[0\] must be str, not int"),
        ("s.now = [Dog(), Fish()]", r"Zoo.now\[1\] must be Animal, not Fish"),
        ("s.either = Dog(meals={1: 1})", r"Zoo.either.meals.keys\(\) must be str, not int"),
        ("s.pet = Unstorable()", "not Unstorable, which has a field of no supported type"),
        ("s.now.append(Dog(None)); s.before = s.now", r"Zoo.before\[0\].tags must be list"),
        ("x = Task(tags=[1]); x.needs.append(x); s.last = x", r"Task.tags\[0\] must be str"),
        ("x = Task(); x.needs += [x, Dog()]; s.last = x", r"Task.needs\[1\] must be Task, not Dog"),
    ],
)
def test_wrong_type_is_still_refused(line: str, error: str) -> None:
    with pytest.raises(TypeError, match=error):
        after(line)


@pytest.mark.medium
def test_linked_row_loses_only_its_constant() -> None:
    add = "s.task_rows[{0}] = Task([s.task_rows[n] for n in range({0})[-2:]], tags=NO_TAGS)"
    zoo = after(*map(add.format, range(50)), "s.task_rows[48].tags.append('x')")
    assert (zoo.task_rows[49].needs[1].tags, NO_TAGS) == (["x"], [])


def test_old_log_gives_the_results_that_it_gave() -> None:
    level = since.ASSIGNED_DETAILS - 1
    with pytest.raises(TypeError, match="must be Animal, not Dog"):
        after("s.pet = Dog()", level=level)
    with pytest.raises(ValueError, match="nested too deeply"):
        after("for _ in range(70): s.last = Task([s.last] if s.last else [])", level=level)
    zoo = after("s.now += [Animal()] * 2; s.now[0].age = 3; s.before = s.now", level=level)
    assert (hasattr(zoo.before[0], "age"), zoo.before[0] is zoo.before[1]) == (False, False)


@pytest.mark.medium
@pytest.mark.parametrize(
    "new",
    [
        "x = Task(s.tasks[-1:])",
        "x = Task(s.tasks[-2:])",
        "x = Task(peers=set(s.tasks[-2:]))",
        "x = Task(s.tasks[:1]); [each.needs.append(Task([each, x])) for each in s.tasks[1:2]]",
        "x = Task(s.tasks[len(s.tasks) // 2 :][:1]); [each.needs.append(x) for each in x.needs[:1]]",
    ],
)
def test_assignment_of_a_linked_record_does_not_read_more_in_a_larger_graph(new: str) -> None:
    zoo = after()
    reads = []
    for count in (40, 400, 3000):
        zoo.apply(1, Zoo.run.encode(f"for _ in range({count}): {new}; s.tasks.append(x)\ns.last = s.tasks[-1]"))
        READS[0] = 0
        zoo.apply(1, Zoo.run.encode(f"{new}; s.last = x; assert s.last is x"))
        reads.append(READS[0])
    assert max(reads) < 1500, reads


@pytest.mark.medium
@pytest.mark.parametrize(
    ("name", "new"),
    [("head", "Commit(tuple(x))"), ("pair", "{'kind': 'pair', 'parts': x}"), ("any", "{'needs': x}")],
)
@pytest.mark.parametrize("count", [55, 300])
def test_assignment_does_not_follow_each_path(name: str, new: str, count: int) -> None:
    after(f"x = []\nfor _ in range({count}): x = [*x[-1:], {new}]\ns.{name} = x[-1]\nassert s.{name} is x[-1]")
