"""Warnings name the garbage collector if it has caused a delay."""

from __future__ import annotations

import gc
import time
from collections import deque
from pathlib import Path
from types import SimpleNamespace

import pytest

import raftfast
from raftfast import blocking
from raftfast.runtime import collector_times
from wiring import Wiring

COLLECTOR = "the garbage collector blocked the event loop"


@pytest.mark.parametrize(
    ("collections", "is_cause"),
    [
        ([], False),
        ([(92, 99)], True),
        ([(91, 94), (95, 98)], True),
        ([(91, 92), (98, 99)], False),
        ([(10, 89)], False),
        ([(10, 20), (92, 99)], True),
    ],
)
def test_only_collections_within_the_delay_count(
    monkeypatch, collections: list[tuple[int, int]], is_cause: bool
) -> None:
    now = 0
    monkeypatch.setattr(collector_times, "_totals", deque())
    monkeypatch.setattr(collector_times, "time", SimpleNamespace(monotonic=lambda: now))

    def get_stats() -> list[dict[str, int]]:
        return [{"duration": end - began} for began, end in collections if end <= now]

    monkeypatch.setattr(collector_times, "gc", SimpleNamespace(get_stats=get_stats))
    for now in range(100):
        if not any(began < now < end for began, end in collections):  # no timer runs during a collection
            collector_times.note_collections()
    now = 100
    assert collector_times.was_collecting(10) is is_cause


class SlowGarbage:
    def __init__(self) -> None:
        self.cycle = self

    def __del__(self) -> None:
        time.sleep(0.5)


class Work(raftfast.State):
    @raftfast.command
    def collect_garbage(self) -> None:
        SlowGarbage()
        gc.collect()

    @raftfast.command
    def dawdle(self) -> None:
        time.sleep(0.3)


@pytest.mark.medium
def test_command_is_blamed_only_for_its_own_time(tmp_path: Path, caplog) -> None:
    callbacks = gc.callbacks.copy()
    with blocking.Node(tmp_path, state=Work()) as node:
        assert gc.callbacks == callbacks
        node.state.collect_garbage()
        node.state.dawdle()
    assert COLLECTOR in caplog.text
    assert "collect_garbage" not in caplog.text
    assert "dawdle" in caplog.text


def test_write_and_timer_that_a_collection_delays_are_not_blamed() -> None:
    world = Wiring("abc")
    world.form("abc")
    host = world["a"]
    host.was_collecting = lambda seconds: True  # type: ignore[method-assign]
    host.disk_held = True
    done = host.propose(b"x")
    world.flow()
    world.now += 0.3
    host.disk_held = False
    world.done(done)
    world.run(0.1)
    (line,) = (line for line in host.said if "slow" in line or "blocked" in line)
    assert COLLECTOR in line
