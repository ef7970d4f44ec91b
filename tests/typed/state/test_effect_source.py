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

def stored(method):
    @functools.wraps(method)
    def wrapper(self, key):
        self.items.append(repr(method(self, key)))
    return wrapper

class Shop(raftfast.State):
    items: list[str]
    counts: dict[str, int]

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
        "self.counts[key]",
        "(key := 1)",
        "[*self.items]",
        "list(self.items)",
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
