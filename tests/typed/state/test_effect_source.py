"""Two bodies have the same effect only if they differ in results whose source can't change the state."""

from __future__ import annotations

import json
from typing import Any

import pytest

from raftfast.typed.edits.command_code import CommandCode
from raftfast.typed.machine.router import Router
from written_releases import Releases

PROGRAM = """
import dataclasses, functools, raftfast

@dataclasses.dataclass
class Receipt:
    key: str
    size: int = 0

@dataclasses.dataclass
class Emptier:
    items: list[str]
    def __post_init__(self):
        self.items.clear()

@dataclasses.dataclass
class Checked:
    size: int
    def __post_init__(self):
        if self.size < 0:
            raise Negative()

class Negative(Exception):
    pass

@dataclasses.dataclass
class Group:
    counts: dict[str, int]
    @property
    def ones(self):
        return self.counts["one"]

def doubled(size):
    return 2 * size

def called(function):
    return function()

def stored(method):
    @functools.wraps(method)
    def wrapper(self, key):
        self.items.append(repr(method(self, key)))
    return wrapper

class Shop(raftfast.State):
    items: list[str]
    counts: dict[str, int]
    nested: dict[str, dict[str, int]]
    rows: raftfast.LargeDict[str, int]

    @property
    def size(self):
        return len(self.items)

    @property
    def popper(self):
        return self.items.pop

    def total(self, least):
        large = [each for each in self.counts.values() if each > least]
        if not large:
            return 0
        return doubled(sum(self.counts.values()))

    def grown(self):
        items = self.items
        items += ["more"]

    def reset(self, key):
        self.counts[key] = 0

    def indirect(self):
        return self.helper()

    @staticmethod
    def first_of(self):
        return self.counts["one"]

    @property
    def last(self):
        return self.items.pop()

    def helper(self):
        return self.items.pop()

    @raftfast.command
    {decorator}
    def add(self, key: str) -> None:
        self.items.append(key)
        {body}
{more}
"""


@pytest.fixture
def code(tmp_path, monkeypatch) -> Any:
    releases = Releases(tmp_path, monkeypatch)

    def load(body: str, decorator: str = "", more: str = "") -> CommandCode:
        state = releases.load(PROGRAM.format(body=body, decorator=decorator, more=more)).Shop()
        return CommandCode(Router(state), state)

    return load


def edits(old: Any, new: Any) -> dict[str, bool]:
    return new._edited_since(json.loads(old.in_force._text), 1)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("", "return len(self.items)"),
        ("return Receipt(key)", "return Receipt(key, size=len(key) * 2)"),
        ("return 'ok'", "return {'text': f'{key!r} is added', 'is_first': len(self.items) == 1}"),
        ("if key: return True", "if key: return"),
        ("for each in self.items: return each", "for each in self.items: return each or None"),
        ("return self.counts[key]", "return Receipt(key=self.items[-1], size=self.counts[key])"),
        ("return True", "return self.rows[key], self.items[-2:], self.counts.get(key, 0), key in self.counts"),
        ("return True", "return sorted(self.items), dict(self.counts), {k: v for k, v in self.counts.items() if v}"),
        ("return self.size", "return Checked(self.total(1))"),
    ],
)
def test_results_that_only_read_have_the_same_effect(code, old, new) -> None:
    assert edits(code(old), code(new)) == edits(code(new), code(old)) == {"add": True}


@pytest.mark.parametrize(
    "result",
    [
        "self.items.pop()",
        "Receipt(self.items.pop())",
        "self.helper()",
        "self.last",
        "Emptier(self.items)",
        "self.nested[key][key]",
        "Group(self.nested[key]).ones",
        "self.first_of(Group(self.nested[key]))",
        "self.popper()",
        "called(self.items.pop)",
        "self.grown()",
        "self.reset(key)",
        "self.indirect()",
        "self.counts.setdefault(key, 0)",
        "sorted(self.counts, key=self.counts.pop)",
        "[0 for self.counts[key] in (1,)]",
        "(key := 1)",
        "[*self.items]",
    ],
)
def test_result_that_may_write_is_an_effect(code, result) -> None:
    assert edits(code("return key"), code(f"return {result}")) == {"add": False}


@pytest.mark.parametrize(
    "body",
    [
        "try: return 1 / %d\n        except ArithmeticError: self.items.clear()",
        "with self.helper(): return 1 / %d",
        "def inner(): return %d\n        self.counts[key] = inner()",
        "if len(key) > %d: return 1\n        self.items.clear()",
        "len = self.items.pop\n        return len(%d)",
    ],
)
def test_result_that_decides_what_else_runs_is_an_effect(code, body) -> None:
    assert edits(code(body % 0), code(body % 1)) == {"add": False}


@pytest.mark.parametrize(
    "result", ["list(lazy)", "key in lazy", "[each for each in lazy]", "[a for a, b in [lazy]]", "dict([lazy])"]
)
def test_result_that_may_exhaust_an_iterator_is_an_effect(code, result) -> None:
    body = "lazy = map(self.counts.pop, self.items); return %s"
    assert edits(code(body % "key"), code(body % result)) == {"add": False}


@pytest.mark.parametrize(
    "more",
    [
        "    def snapshot(self): return []\n    def restore(self, pieces): pass",
        """
    @raftfast.command
    def renew(self) -> None:
        self.counts = Filling()

class Filling(dict):
    def __missing__(self, key):
        return self.setdefault(key, 0)
""",
    ],
    ids=["own snapshot", "subclass"],
)
def test_subscript_is_an_effect_if_the_field_may_fill_itself(code, more) -> None:
    assert edits(code("return 0", more=more), code("return self.counts[key]", more=more)) == {"add": False}


QUEUE = """
    queue: "Queue"

    def __bool__(self):
        return %s

@dataclasses.dataclass
class Queue:
    due: list[str] = dataclasses.field(default_factory=list)
    def %s(self, *more):
        return len(self.due.pop())
"""


@pytest.mark.parametrize(
    ("method", "result"),
    [("__len__", "len(queue)"), ("__add__", "queue + 1"), ("__rmul__", "doubled(queue)"), ("__getattr__", "queue.a")],
)
def test_result_that_may_run_a_writing_operator_is_an_effect(code, method, result) -> None:
    body, more = "queue = self.queue; return %s", QUEUE % ("True", method)
    assert edits(code(body % "key", more=more), code(body % result, more=more)) == {"add": False}


def test_result_that_may_run_a_writing_operator_of_the_state_is_an_effect(code) -> None:
    more = QUEUE % ("bool(self.items.pop())", "take")
    assert edits(code("return 0", more=more), code("return not self", more=more)) == {"add": False}


@pytest.mark.parametrize("result", ["Receipt(key, size=queue.due)", "len(self.items)"])
def test_operator_that_a_result_cannot_run_is_no_effect(code, result) -> None:
    body, more = "queue = self.queue; return %s", QUEUE % ("True", "__len__")
    assert edits(code(body % "key", more=more), code(body % result, more=more)) == {"add": True}


@pytest.mark.parametrize("lazy", ["(self.items.pop() for _ in key)", "map(self.counts.pop, key)", "self.drain()"])
def test_record_that_may_exhaust_an_iterator_is_an_effect(code, lazy) -> None:
    more = """
    def drain(self):
        yield self.items.pop()

class Batch(list):
    pass
"""
    body = f"lazy = {lazy}; return %s"
    assert edits(code(body % "key", more=more), code(body % "Batch(lazy)", more=more)) == {"add": False}


def test_result_that_a_decorator_gets_is_an_effect(code) -> None:
    assert edits(code("return 0", "@stored"), code("return 1", "@stored")) == {"add": False}


def test_result_is_an_effect_of_the_command_that_calls_it(code) -> None:
    more = """
    @raftfast.command
    def count(self, key: str) -> None:
        self.counts[key] = self.add(key)
"""
    assert edits(code("return 0", more=more), code("return 1", more=more)) == {"add": True, "count": False}


def test_hidden_builtin_is_an_effect(code) -> None:
    more = "from heapq import heappop as len"
    assert edits(code("return 0", more=more), code("return len(self.items)", more=more)) == {"add": False}


def test_record_without_an_effect_proves_nothing(code) -> None:
    record = json.loads(code("return 0").in_force._text)
    del record[1]["add"][""]["its effect"]
    assert code("return 1")._edited_since(record, 1) == {"add": False}
