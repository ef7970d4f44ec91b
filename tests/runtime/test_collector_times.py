"""Warnings name the garbage collector if it has caused a delay."""

from __future__ import annotations

import gc
import sys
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
        ([(10, 92)], False),
        ([(10, 20), (92, 99)], True),
    ],
)
def test_only_collections_within_the_delay_count(
    monkeypatch, collections: list[tuple[int, int]], is_cause: bool
) -> None:
    events = deque(event for began, end in collections for event in (("start", began), ("stop", end)))
    monkeypatch.setattr(collector_times, "_events", events)
    monkeypatch.setattr(collector_times, "time", SimpleNamespace(monotonic=lambda: 100))
    assert collector_times.was_collecting(10) is is_cause


@pytest.mark.medium
def test_recording_runs_no_python_code_in_which_a_signal_would_be_lost() -> None:
    collector_times.watch_collector()
    gc.collect()
    collector_times._events.clear()
    files: list[str] = []
    sys.setprofile(lambda frame, *_: files.append(frame.f_code.co_filename))
    try:
        gc.collect()
    finally:
        sys.setprofile(None)
    assert [phase for phase, _ in collector_times._events.copy()][:2] == ["start", "stop"]
    assert collector_times.__file__ not in files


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
    with blocking.Node(tmp_path, state=Work()) as node:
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
