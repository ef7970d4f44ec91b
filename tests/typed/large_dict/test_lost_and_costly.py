"""The warnings about a command that loses something in a `LargeDict`, or decodes much of it."""

from __future__ import annotations

import time
from collections import defaultdict
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Any

import pydantic
import pytest

from raftfast import LargeDict, State, command
from raftfast.testing import CALM, BlockingCluster, Simulation
from raftfast.testing.user_state.restore_warnings import check_commands, warnings_of
from raftfast.typed import router, sizes


@dataclass
class Line:
    count: int = 1


class Model(pydantic.BaseModel):
    count: int = 0
    _seen: bool = False


@dataclass
class Order:
    count: int = 0
    lines: list[Line] = field(default_factory=lambda: [Line()])
    tags: dict[str, int] = field(default_factory=dict)
    model: Model = field(default_factory=Model)

    def __post_init__(self) -> None:
        self.twice = 2 * self.count
        self.token = object()
        self.loaded = time.perf_counter_ns()
        for line in self.lines:
            line.siblings = self.lines
        if self.count < 0:
            raise ValueError
        self.unit = "kg"

    @cached_property
    def label(self) -> str:
        return "order"


def shop(line: str, at: int = 3) -> Any:
    """Returns a new class whose command runs a line once. A node's sample skips the third run."""

    class Shop(State):
        orders: LargeDict[str, Order] = LargeDict(a=Order())
        texts: LargeDict[int, str]
        recent: list[Order]
        days: list[dict[str, Order]]
        weeks: LargeDict[int, dict[str, Order]]
        steps: int

        @command
        def step(self) -> None:
            self.steps += 1
            if self.steps == at:
                exec(line, globals() | {"self": self, "order": self.orders["a"], "counts": defaultdict(int)})

    return Shop


def warnings_after(state: Any, steps: int = 3) -> list[str]:
    for index in range(steps):
        state.apply(1 + index, b"step []")
    return warnings_of([state])


SAMPLED = [
    ("self.orders['b'] = order", "Shop.orders[...] holds the same Order twice"),
    ("self.recent.append(order)", "Shop.orders[...] and Shop.recent[...] hold the same Order"),
    ("self.days.append(self.orders)", "hold the same LargeDict"),
    ("self.weeks[1] = self.orders", "hold the same LargeDict"),
    ("order.tags = counts", "Shop.orders holds a value of the class defaultdict"),
]
ATTRIBUTES = [
    ("order.note = 'x'", "step loses Order.note in Shop.orders"),
    ("order.count = -1", "Order.unit"),
    ("order.twice = 7", "Order.twice"),
    ("order.lines[0].note = 'x'", "Line.note"),
    ("order.model._seen = True", "Model._seen"),
    ("new = Order(); new.note = 'x'; self.orders['b'] = new", "Order.note"),
]


@pytest.mark.parametrize(("line", "said"), SAMPLED)
def test_node_warns_from_a_sample(line: str, said: str, caplog: pytest.LogCaptureFixture) -> None:
    state = shop(line, at=4)()
    warnings_after(state, 4)
    state.snapshot()
    assert said in caplog.text


@pytest.mark.parametrize(("line", "said"), SAMPLED + ATTRIBUTES)
def test_check_of_tests_sees_every_command(line: str, said: str) -> None:
    state = shop(line)()
    check_commands(state)
    assert {said in each for each in warnings_after(state)} == {True}


@pytest.mark.parametrize(
    "line",
    [
        "order.count += 1; order.label; order.model.count = 1",
        "order.count += 1; order.twice += 2",
        "self.orders.setdefault('b', Order()).count += 1",
        "self.orders['b'] = self.orders.pop('a')",
        "self.recent.append(self.orders.pop('a'))",
        "self.orders['b'] = Order(tags=None); self.orders['b'].tags = {}",
        "self.days.append(self.orders); self.orders = {}",
    ],
)
def test_sound_command_stays_quiet(line: str) -> None:
    state = shop(line)()
    check_commands(state)
    assert warnings_after(state) == []


@pytest.mark.medium
def test_simulations_and_clusters_have_the_check(tmp_path: Path) -> None:
    line, said = ATTRIBUTES[0]
    simulation = Simulation(1, 3, state=shop(line), faults=CALM)
    simulation.run()
    assert said in "".join(warnings_of(node.last_state_machine for node in simulation.nodes))
    with BlockingCluster(1, state=shop(line, at=1), directory=tmp_path) as cluster:
        cluster.nodes[0].state.step()
    assert said in "".join(warnings_of(cluster.machines))


@pytest.mark.medium
@pytest.mark.parametrize(
    ("count", "size", "line", "warnings"),
    [
        (9_999, 1, "list(self.texts.values())", 0),
        (10_000, 1, "list(self.texts.values())", 1),
        (10_000, 1, "self.texts = self.texts.copy()", 1),
        (10_000, 1, "for key in self.texts: self.texts[key] = 'y'", 0),
        (10_000, 1, "old = self.texts; self.texts = {}; old.copy()", 1),
        (9, 1_000_000, "list(self.texts.values())", 0),
        (10, 1_000_000, "list(self.texts.values())", 1),
    ],
)
def test_costly_command_is_named_once(
    count: int, size: int, line: str, warnings: int, caplog: pytest.LogCaptureFixture
) -> None:
    """The command also decodes one order."""
    warnings_after(shop(f"self.steps = 0\n{line}", at=1)(texts=dict.fromkeys(range(count), "x" * size)))
    assert ["Shop.step has decoded" in each and "in batches" in each for each in caplog.messages] == [True] * warnings


@pytest.mark.parametrize(
    ("count", "size", "said"),
    [(748, 100, ""), (749, 100, "the size of Shop.orders and Shop.texts"), (150, 1000, "the size of the State is")],
)
def test_node_warns_at_three_quarters_of_its_own_limits(
    count: int, size: int, said: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(sizes, "MAX_LARGE_KEYS", 1000)
    monkeypatch.setattr(sizes, "MAX_SCALARS", 1)
    monkeypatch.setattr(router, "MAX_LARGE_STATE_BYTES", 200_000)
    monkeypatch.setattr(router, "MAX_STATE_BYTES", 1)
    writer, reader = (router.Router(shop("")()) for _ in range(2))
    writer.own.texts = dict.fromkeys(range(count), "x" * size)
    reader.restore(list(writer.snapshot()))
    assert [each.startswith(said) for each in caplog.messages] == [True, True] * bool(said)
