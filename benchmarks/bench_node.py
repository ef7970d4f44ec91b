"""Measures the processor time of a whole cluster: three processes together, with durable commands of 64 bytes.

Rates depend on what else the machine does. `cluster.py` measures them.
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from types import FrameType
from typing import Any, NamedTuple

import pydantic
import pytest

from cluster import Cluster, Machine, count_calls
from raftfast import Config, Node, State, command
from report import WHOLE_CLUSTER, place

TWINS = ("compiled", "pure")
LOADS = {
    "a command of 1 caller": ("commands", 1, 100),
    "a command of 64 callers": ("commands", 64, 3200),
    "a command of 1,024 callers": ("commands", 1024, 8192),
    "a command in lists of 1,024": ("lists", 1024, 8192),
    "a read of 1,024 callers": ("reads", 1024, 8192),
}
"""The kind of each load, how many commands or reads are outstanding, and how many one round has."""


class ClusterClock:
    """A timer for pytest-benchmark, which advances by the processor time that the members use in `run`."""

    def __init__(self) -> None:
        self._seconds = 0.0

    def time(self) -> float:
        return self._seconds

    def run(self, cluster: Cluster, what: str, outstanding: int, count: int) -> None:
        row = cluster.run(what, outstanding, 64, count)
        self._seconds += count * (row.leader + 2 * row.follower)


CLOCK = ClusterClock()


@pytest.fixture(scope="module")
def clusters() -> Iterator[dict[str, Cluster]]:
    """Starts both clusters together, so that other load on the machine affects both alike."""
    with contextlib.ExitStack() as stack:
        yield {twin: stack.enter_context(Cluster(twin)) for twin in TWINS}


@pytest.mark.benchmark(timer=CLOCK.time)
@pytest.mark.parametrize("twin", TWINS)
@pytest.mark.parametrize("load", LOADS)
def test_load(benchmark: Any, clusters: dict[str, Cluster], load: str, twin: str) -> None:
    what, outstanding, count = LOADS[load]
    place(benchmark, WHOLE_CLUSTER, f"3 members: {load}", twin)
    benchmark.extra_info["count"] = count
    benchmark.pedantic(CLOCK.run, (clusters[twin], what, outstanding, count), rounds=3)


def test_command_takes_a_limited_number_of_function_calls() -> None:
    """Counts function calls and measures no time. Lower the limits if a command gets cheaper."""
    calls = count_calls("compiled")
    assert calls.leader <= 100
    assert calls.everywhere <= 190
    assert calls.files <= 24


# ---------------------------------------------------------------------- the usual ways to call


@dataclass
class User:
    name: str
    age: int


class UserModel(pydantic.BaseModel):
    name: str
    age: int


class Users(State):
    count: int = 0

    @command
    def add(self, user: User, step: int = 1) -> None:
        self.count += step

    @command
    def add_model(self, user: UserModel, step: int = 1) -> None:
        self.count += step


COMMAND = bytes(64)
USER = User("Ann", 7)
MODEL = UserModel(name="Ann", age=7)

Call = Callable[[Node], Awaitable[object]]


class Way(NamedTuple):
    """A way to call, its plain form, and how many more function calls a command may take."""

    call: Call
    plain: Call
    limit: int
    is_typed: bool = False
    is_beside_wait_for: bool = False


def propose(node: Node) -> Awaitable[object]:
    return node.propose(COMMAND)


def propose_many(node: Node) -> Awaitable[object]:
    return node.propose_many([COMMAND])


def add(node: Node) -> Awaitable[object]:
    return node.state.add(USER, 1)


def add_many(node: Node) -> Awaitable[object]:
    return node.call_many([Users.add.call(USER, 1)])


WAYS = {
    "timeout": Way(lambda node: node.propose(COMMAND, timeout=30), propose, 16),
    "wait=True": Way(lambda node: node.propose(COMMAND, wait=True), propose, 9),
    "a list with a timeout": Way(lambda node: node.propose_many([COMMAND], timeout=30), propose_many, 16),
    "beside a wait_for": Way(propose, propose, 80, is_beside_wait_for=True),
    "keywords": Way(lambda node: node.state.add(user=USER, step=1), add, 3, is_typed=True),
    "a default": Way(lambda node: node.state.add(USER), add, 3, is_typed=True),
    "keywords in call_many": Way(lambda node: node.call_many([Users.add.call(user=USER)]), add_many, 3, is_typed=True),
    "a pydantic argument": Way(lambda node: node.state.add_model(MODEL, 1), add, 14, is_typed=True),
}


async def function_calls(node: Node, call: Call, callers: int) -> float:
    """Returns the Python calls of this thread for each command, including those of asyncio and other libraries."""
    each = 5
    count = 0

    def on_event(frame: FrameType, event: str, _: object) -> None:
        nonlocal count
        count += event == "call"

    async def caller() -> None:
        for _ in range(each):
            await call(node)

    rounds = []
    for _ in range(10):  # the first rounds widen the window, and the disk's thread may add a turn to any
        count = 0
        sys.setprofile(on_event)
        try:
            await asyncio.gather(*[caller() for _ in range(callers)])
        finally:
            sys.setprofile(None)
        rounds.append(count / (each * callers))
    return min(rounds)


@pytest.mark.parametrize("name", WAYS)
def test_usual_way_to_call_takes_few_more_function_calls_than_its_plain_form(name: str, tmp_path: Path) -> None:
    """Measures no time. Lower the limits if a way gets cheaper."""
    way = WAYS[name]

    callers = 1 if way.is_beside_wait_for else 32  # one shows the cost of a turn, and many show that of a command

    async def main() -> tuple[float, float]:
        machine: dict[str, Any] = {"state": Users()} if way.is_typed else {"state_machine": Machine()}
        async with Node(tmp_path, bus_port=0, config=Config(node_timeout=60), **machine) as node:
            plain = await function_calls(node, way.plain, callers)
            async with asyncio.TaskGroup() as group:
                waits = [group.create_task(node.wait_for(bool))] if way.is_beside_wait_for else []
                other = await function_calls(node, way.call, callers)
                for wait in waits:
                    wait.cancel()
            return plain, other

    plain, other = asyncio.run(main())
    print(f"{name}: {other:.1f} calls, and {plain:.1f} in the plain form")
    assert other - plain <= way.limit
