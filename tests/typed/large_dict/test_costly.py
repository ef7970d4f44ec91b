"""A node warns of commands that decode much of a `LargeDict`, and of dicts near their limits."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field
from typing import Any

import pytest

from raftfast import LargeDict, State, command
from raftfast.typed.machine import router, sizes, snapshots


@dataclass
class Line:
    count: int = 1


@dataclass
class Order:
    lines: list[Line] = field(default_factory=lambda: [Line()])


def shop(line: str, at: int = 3) -> Any:
    """Returns a new class whose command runs a line once."""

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


def run_three_times(state: Any) -> None:
    for index in range(3):
        state.apply(index + 1, b"step []")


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
    run_three_times(shop(f"self.steps = 0\n{line}", at=1)(texts=dict.fromkeys(range(count), "x" * size)))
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
    monkeypatch.setattr(snapshots, "MAX_LARGE_STATE_BYTES", 200_000)
    monkeypatch.setattr(snapshots, "MAX_STATE_BYTES", 1)
    writer, reader = (router.Router(shop("")()) for _ in range(2))
    writer.own.texts = dict.fromkeys(range(count), "x" * size)
    reader.restore(list(writer.snapshot()))
    assert [each.startswith(said) for each in caplog.messages] == [True, True] * bool(said)
