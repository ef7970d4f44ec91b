"""A hint may name something that only type checkers import, unless raftfast needs it to store a value."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from raftfast import Node, blocking
from releases import release

PROGRAM = """
from dataclasses import InitVar, dataclass
from typing import ClassVar

import attrs
import pydantic

import raftfast
from raftfast import blocking

def work(job: Job[str]) -> Unknown: ...
def report(held: Lease) -> Unknown: ...
async def work_async(job: Job[str]) -> Unknown: ...
async def report_async(held: Lease) -> Unknown: ...

@dataclass
class WithInit:
    log: ClassVar[Unknown]
    n: int
    def __init__(self, n: Unknown) -> None:
        self.n = n

@dataclass
class WithInitVar:
    n: int
    source: InitVar[Unknown] = None

@attrs.define
class Defined:
    n: int
    def __attrs_pre_init__(self) -> None: ...

def pre_init(self) -> Unknown: ...
Defined.__attrs_pre_init__ = pre_init  # attrs itself may evaluate the hints of a method in the class

class Model(pydantic.BaseModel):
    n: int
    _double: int = 0
    @pydantic.model_validator(mode="after")
    def derive(self) -> Unknown:
        self._double = 2 * self.n
        return self

class Negative(Exception):
    def __init__(self, n: Unknown) -> None: ...

class Counter(blocking.State):
    log: ClassVar[Unknown]
    seen: ClassVar[list[Unknown]] = []
    value: int = 0
    @raftfast.command(raises=Negative)
    def add(self: Unknown, n: int) -> int:
        if n < 0:
            raise Negative(n)
        self.seen.append(n)
        self.value += n
        return self.value

class NeedsField(blocking.State):
    value: Unknown

class NeedsArgument(blocking.State):
    @raftfast.command(raises=Negative)
    def add(self, n: list[Unknown]) -> None: ...
"""


@pytest.fixture(params=["strings", "lazy"])
def program(request: pytest.FixtureRequest) -> Any:
    return release(0, ("from __future__ import annotations" if request.param == "strings" else "") + PROGRAM)


def test_background_work_needs_no_hints(tmp_path: Path, program: Any) -> None:
    threaded = blocking.Node(tmp_path), program.work, program.report
    for node, work, report in (threaded, (Node(tmp_path), program.work_async, program.report_async)):
        assert node.queue("mail", str).worker()(work) is work
        assert node.every(60)(report) is report


def test_records_and_states_need_only_the_hints_of_what_is_stored(tmp_path: Path, program: Any) -> None:
    with blocking.Node(tmp_path, state=program.Counter()) as node:
        assert node.state.add(2) == 2
        with pytest.raises(program.Negative):
            node.state.add(-1)
        for kind in (program.WithInit, program.WithInitVar, program.Defined, program.Model):
            records = node.dict(kind.__name__, kind)
            records.set("a", kind(n=1))
            assert records["a"] == kind(n=1)


def test_error_names_a_hint_that_is_needed(program: Any) -> None:
    with pytest.raises(TypeError, match=r"NeedsField\.value: its hint names Unknown"):
        program.NeedsField()
    with pytest.raises(TypeError, match=r"NeedsArgument\.add: its hint names Unknown"):
        program.NeedsArgument()
