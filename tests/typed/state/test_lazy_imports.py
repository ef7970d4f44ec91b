"""A lazy import changes nothing of what raftfast finds in a program, whether it has run or not."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftfast.typed.edits.command_code import CommandCode
from raftfast.typed.machine.router import Router
from raftfast.version import since

FILES = {
    "__init__": "",
    "clock": "lazy import time\ndef now():\n    return time.time_ns()",
    "prices": "import os\nFEE = int(os.environ.get('TEST_FEE', 1))\nEMPTY = []",
    "table": "RULES = {}\ndef rule(function):\n    RULES['spring'] = function",
    "offers": "from .table import rule\ndef spring():\n    return 10\nrule(spring)",
    "rules": "from .table import RULES\nfrom . import offers",
    "codes": "class LazyCode(int):\n    pass",
    "maker": "lazy from .codes import LazyCode\ndef make():\n    return LazyCode(7)",
    "queues": "from collections import deque",
}

STATE = """
import dataclasses, raftfast
{top}
class Shop(raftfast.State):
    rows: list[{hint}]

    @raftfast.command
    def buy(self) -> None:
        {body}
"""


class Runs:
    """Imports a package anew for each run."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder / "lazily"
        self._folder.mkdir()

    def forget(self) -> None:
        for name in [each for each in sys.modules if each.partition(".")[0] == "lazily"]:
            del sys.modules[name]
        importlib.invalidate_caches()

    def start(self, top: str, body: str, hint: str = "int", **edited: str) -> tuple[Any, CommandCode]:
        self.forget()
        for name, text in (FILES | edited | {"state": STATE.format(top=top, body=body, hint=hint)}).items():
            (self._folder / f"{name}.py").write_text(text)
        state = importlib.import_module("lazily.state").Shop()
        return state, CommandCode(Router(state), state)


@pytest.fixture
def runs(tmp_path, monkeypatch) -> Iterator[Runs]:
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    runs = Runs(tmp_path)
    yield runs
    runs.forget()


@pytest.mark.parametrize(
    ("top", "call"),
    [
        ("lazy import time", "time.time_ns()"),
        ("lazy from .clock import now", "now()"),
        ("lazy import lazily.clock", "lazily.clock.now()"),
        ("__lazy_modules__ = ['lazily.clock']\nfrom lazily.clock import now", "now()"),
    ],
)
def test_clock_is_found(runs, top: str, call: str) -> None:
    _, code = runs.start(top, f"self.rows.append({call})")
    assert "uses `time.time_ns`" in code.refusals[0]


def test_other_value_of_a_constant_is_a_change(runs, monkeypatch) -> None:
    program = "lazy from .prices import FEE", "self.rows.append(FEE)"
    first = runs.start(*program)[1].text
    monkeypatch.setenv("TEST_FEE", "2")
    assert [each.part for each in runs.start(*program)[1].changes_since(first)] == ["FEE"]


def test_edit_of_a_function_in_a_table_is_a_change(runs) -> None:
    program = "lazy from .rules import RULES", "self.rows.append(RULES['spring']())"
    first = runs.start(*program)[1].text
    _, code = runs.start(*program, offers=FILES["offers"].replace("10", "20"))
    assert [each.part for each in code.changes_since(first)] == ["spring"]


def test_digests_are_those_of_a_plain_import(runs) -> None:
    top, body = "{0}from .rules import RULES\n{0}from . import prices", "self.rows.append(RULES['a']() + prices.FEE)"
    assert runs.start(top.format("lazy "), body)[1].text == runs.start(top.format(""), body)[1].text


def test_constant_is_copied_by_an_assignment(runs) -> None:
    state, _ = runs.start("lazy from .prices import EMPTY", "self.rows = EMPTY; self.rows.append(1)")
    state.apply(1, b"buy []")
    assert (state.rows, sys.modules["lazily.prices"].EMPTY) == ([1], [])


@pytest.mark.medium
@pytest.mark.parametrize(
    ("top", "body"),
    [
        ("lazy from .codes import LazyCode", "self.rows.append(LazyCode(7))"),
        ("", "from . import maker; self.rows.append(maker.make())"),
    ],
)
def test_subclass_is_there_after_a_restart(runs, top: str, body: str) -> None:
    state, _ = runs.start(top, body)
    state._inner.schema.set_level(since.LATEST_VALUES, vars(state), 0)
    state.apply(1, b"buy []")
    snapshot = state.snapshot()
    state.rows.clear()
    state, _ = runs.start(top, body)
    for kind in int.__subclasses__():  # a new process has no class of an earlier run
        if kind.__name__ == "LazyCode" and kind is not getattr(sys.modules.get(kind.__module__), "LazyCode", None):
            kind.__name__ = "Earlier"
    state.restore(snapshot)
    assert [type(each) for each in state.rows] == [sys.modules["lazily.codes"].LazyCode]


@pytest.mark.parametrize(
    ("top", "made"), [("lazy from .queues import deque", "deque"), ("lazy from . import queues", "queues.deque")]
)
def test_data_outside_the_fields_of_a_record_is_found(runs, top: str, made: str) -> None:
    top += f"""
@dataclasses.dataclass
class Till:
    def __post_init__(self):
        self._sales = {made}()
    def sell(self, price):
        self._sales.append(price)
"""
    with pytest.raises(TypeError, match=r"Till\._sales is no field"):
        runs.start(top, "pass", "Till")


def test_import_that_no_command_reaches_stays_lazy(runs) -> None:
    runs.start(
        "lazy from . import clock, prices\ndef report():\n    return clock.now()", "self.rows.append(prices.FEE)"
    )
    assert "lazily.clock" not in sys.modules


def test_import_that_fails_is_named_once_and_the_rest_is_checked(runs, caplog) -> None:
    _, code = runs.start("lazy from . import absent, clock", "self.rows.append(clock.now() or absent.price())")
    assert code.refusals
    assert ["without `absent.price`" in each.getMessage() for each in caplog.records] == [True]
