"""Two states with many kinds of values, and drawn commands that share, retype and misplace them."""

from __future__ import annotations

import dataclasses
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from enum import StrEnum
from random import Random
from typing import Any, NamedTuple, TypedDict

import pydantic

from raftfast import LargeDict, State, command


class Status(StrEnum):
    PAID = "paid"


class Sku(str):
    def __new__(cls, line: str, number: int) -> Sku:
        return super().__new__(cls, f"{line}-{number}")


class Stack(list[Any]):
    def __init__(self, limit: int) -> None:
        self._limit = limit


class Pair(NamedTuple):
    tags: list[str]
    count: int


@dataclass
class User:
    name: str
    tags: list[str] = field(default_factory=list)
    counts: dict[str, int] = field(default_factory=dict)


@dataclass
class Admin(User):
    rights: int = 0


@dataclass(slots=True)
class Point:
    x: int


@dataclass(frozen=True)
class Label:
    tags: list[str]


@dataclass
class Team:
    members: list[User]

    def __post_init__(self) -> None:
        self.visits = 0
        self.index = dict(enumerate(self.members))


class Profile(pydantic.BaseModel):
    tags: list[str]
    _views: int = 0


class Note(TypedDict):
    author: User


def state_class(rows: Any) -> Any:
    hints = {
        "users": dict[int, User],
        "rows": rows[int, User],
        "teams": rows[tuple[int, int], Team],
        "queue": deque[User],
        "current": User | None,
        "things": list[Point | Label | Profile | Note | Pair],
        "pairs": list[tuple[list[str], int]],
        "names": set[str],
        "ordered": OrderedDict[str, list[str]],
        "json": dict[str, Any],
    }

    def step(self: Any, seed: int, kinds: list[str]) -> None:
        change(self, Random(seed), kinds)

    def look(self: Any) -> str:
        return picture(self)

    return type("Graph", (State,), {"__annotations__": hints, "step": command(step), "look": command(look)})


PLAIN, LARGE = state_class(dict), state_class(LargeDict)
FIELDS = list(PLAIN.__annotations__)


def parts_of(value: Any) -> list[tuple[Any, Any]]:
    """Returns the parts of a container or record, in an order that is the same on all members."""
    if isinstance(value, dict | LargeDict):
        return [(key, value[key]) for key in value]
    if isinstance(value, list | tuple | deque):
        return list(enumerate(value))
    if isinstance(value, Profile):
        return [("tags", value.tags), ("_views", value._views)]
    if dataclasses.is_dataclass(value):
        return sorted(vars(value).items()) if hasattr(value, "__dict__") else [("x", value.x)]  # type: ignore[union-attr]
    return []


def picture(state: Any) -> str:
    """Returns a text that shows each class and attribute, and which mutable objects are in several places."""
    numbers: dict[int, tuple[int, Any]] = {}

    def show(value: Any) -> str:
        kind = "dict" if isinstance(value, LargeDict) else type(value).__name__
        if isinstance(value, set):
            return f"{kind}{sorted(map(show, value))}"
        if not isinstance(value, dict | LargeDict | list | tuple | deque | User | Point | Label | Team | Profile):
            return f"{kind}({value!r})"
        if not isinstance(value, tuple | Label):
            if id(value) in numbers:
                return f"#{numbers[id(value)][0]}"
            numbers[id(value)] = len(numbers), value
        more = value.default_factory() if isinstance(value, defaultdict) else getattr(value, "_limit", "")  # type: ignore[misc]
        return f"{kind}{more}<{', '.join(f'{show(key)}: {show(part)}' for key, part in parts_of(value))}>"

    return "\n".join(f"{name}: {show(getattr(state, name))}" for name in FIELDS)


def change(state: Any, rng: Random, kinds: list[str]) -> None:
    """Makes a few changes of these kinds."""

    def found(kind: Any, fits: Callable[[Any], bool] = bool) -> Any:
        """Returns a part of the state that has this class, or None."""
        for _ in range(8):
            value = getattr(state, rng.choice(FIELDS))
            for _ in range(4):
                keys = list(value) if isinstance(value, LargeDict) else [key for key, _ in parts_of(value)]
                if not keys:
                    break
                key = rng.choice(keys)
                value = value[key] if isinstance(value, LargeDict) else dict(parts_of(value))[key]
                if isinstance(value, kind) and fits([value]) and rng.random() < 0.7:
                    return value
        return None

    def tags() -> Any:
        old = found(list, lambda held: all(isinstance(each, str) for each in held[0]) and bool(held[0]))
        if old is not None and rng.random() < 0.4:
            return old
        new = Stack(rng.randrange(9)) if "subclasses" in kinds and rng.random() < 0.3 else []
        new.append(text())
        return new

    def text() -> Any:
        return rng.choice([Status.PAID, Sku("a", 1), "b"]) if "singles" in kinds else rng.choice("abc")

    def user() -> Any:
        return (rng.random() < 0.5 and found(User)) or User(text(), tags())

    def anything() -> Any:
        old = found((User, Team, list, dict, Point))
        return rng.choice([None, 1.5, Decimal(1), date.min, (1, tags()), {2}, b"x", Admin("root"), Status.PAID, old])

    def put(items: Any, key: Any, value: Any) -> None:
        items[key] = value

    def drop(items: Any) -> None:
        if items:
            del items[rng.choice(list(items))]

    def thing() -> Any:
        profile = Profile(tags=[])
        profile.tags = tags()
        new = [Point(1), Label(tags()), profile, {"author": user()}, Pair(tags(), 1)]
        return (rng.random() < 0.3 and found((Point, Label, Profile, Pair))) or rng.choice(new)

    def on(kind: Any, action: Callable[[Any], object]) -> Callable[[], object]:
        return lambda: (value := found(kind)) is not None and action(value)

    def team() -> Team:
        return (rng.random() < 0.2 and found(Team)) or Team([user(), user()])

    key = rng.randrange(6)
    actions: dict[str, list[Callable[[], object]]] = {
        "none": [list],
        "sharing": [
            lambda: put(state.users, key, user()),
            lambda: put(state.rows, key, user()),
            lambda: put(state.teams, (key, 0), team()),
            lambda: drop(rng.choice([state.users, state.rows, state.teams, state.ordered])),
            lambda: state.queue.appendleft(user()),
            lambda: state.queue and state.queue.pop(),
            lambda: state.things.insert(key, thing()),
            lambda: state.things and state.things.pop(),
            lambda: state.pairs.append((tags(), key)),
            lambda: state.names.add(text()),
            lambda: put(state.ordered, f"k{key}", tags()) or state.ordered.move_to_end(f"k{key}", last=False),
            lambda: put(state.json, f"k{key}", {"tags": ["a"] if {"singles", "subclasses"} & {*kinds} else tags()}),
            on(User, lambda each: setattr(each, "name", text())),
            on(User, lambda each: setattr(each, "tags", tags())),
            on(Point, lambda each: setattr(each, "x", key)),
        ],
        "assignments": [
            lambda: setattr(state, "current", user()),
            lambda: setattr(state, "users", {k: each for k, each in state.users.items() if k != key}),
        ],
        "subclasses": [
            on(User, lambda each: setattr(each, "counts", rng.choice([Counter("ab"), OrderedDict(b=1, a=2)]))),
        ],
        "defaultdicts": [on(User, lambda each: setattr(each, "counts", defaultdict(lambda: 7, a=1)))],
        "singles": [
            lambda: state.pairs.append(Pair(tags(), key)),
            on(User, lambda each: setattr(each, "counts", {text(): 1})),
        ],
        "attributes": [
            on(User, lambda each: setattr(each, rng.choice(["bonus", "friend"]), rng.choice([key, tags(), user()]))),
            on(Team, lambda each: setattr(each, "visits", key)),
            on(Profile, lambda each: setattr(each, "_views", key)),
        ],
        "stale attributes": [on(Team, lambda each: type(each.members) is list and each.members.insert(0, user()))],
        "wrong types": [
            on(User, lambda each: setattr(each, rng.choice(["name", "tags"]), anything())),
            on(list, lambda each: each.append(anything())),
            lambda: put(rng.choice([state.users, state.rows]), rng.choice([key, "one", None]), anything()),
            lambda: state.names.add(key),
        ],
    }
    for _ in range(rng.randint(1, 3)):
        rng.choice([action for kind in kinds if kind in actions for action in actions[kind]])()


USUAL = ["sharing", "subclasses", "attributes"]
ALL = [*USUAL, "singles", "defaultdicts", "stale attributes"]


def drawn_state(kind: Any, seed: int, kinds: list[str], steps: int = 12) -> Any:
    """Returns a state after some drawn commands."""
    state = kind()
    for index in range(1, steps + 1):
        state.apply(index, kind.step.encode(seed * 1000 + index, kinds))
    return state
