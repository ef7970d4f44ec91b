"""A node logs a command that does not end, and the simulator fails it."""

from __future__ import annotations

import logging
import re
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from traceback import walk_tb

import pytest

from raftfast import Node, State, command
from raftfast.testing import CALM, SimulationFailure
from raftfast.testing.user_state import time_limit
from raftfast.typed.machine import watchdog
from strict import StrictSimulation

pytestmark = pytest.mark.medium

IS_LOGGED = threading.Event()


class Runs(State):
    done: list[str]

    @command
    def put(self, name: str) -> None:
        self.done.append(name)

    @command(deterministic=True)
    def purge(self) -> None:
        """Ends only after a thread has logged it."""
        IS_LOGGED.wait(20)
        IS_LOGGED.clear()
        self.done.append("purged")


class _Releasing(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        IS_LOGGED.set()


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(watchdog, "_INTERVAL", 0.02)
    handler = _Releasing(logging.CRITICAL)
    logging.getLogger("raftfast.node").addHandler(handler)
    yield
    logging.getLogger("raftfast.node").removeHandler(handler)
    IS_LOGGED.clear()


@pytest.mark.usefixtures("impatient")
async def test_blocking_command_is_logged_with_the_number_that_skips_it_also_at_a_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    for is_replay in False, True:
        node = Node(tmp_path, state=Runs())
        await node.start()
        if not is_replay:
            await node.state.put("first")
            await node.state.purge()
        await node.abort()
    numbers = re.findall(r"command (\d+) \(purge\) has blocked this node .* RAFTFAST_SKIP=\1\n", caplog.text)
    assert numbers == [numbers[0]] * 2
    assert len(re.findall(r"\(purge\) has ended.*do not skip it", caplog.text)) == 2
    monkeypatch.setenv("RAFTFAST_SKIP", numbers[0])
    async with Node(tmp_path, state=Runs()) as node:
        assert node.state.done == ["first"]


def test_only_one_long_command_is_logged(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    looks = [None] * 9 + [(number, "put") for number in range(9)] + [(9, "put")] * 5 + [(10, "purge")] * 20
    ended = threading.Event()

    def look(state: object) -> object:
        if len(looks) == 2:
            ended.set()
        return looks.pop(0)

    monkeypatch.setattr(watchdog, "_INTERVAL", 0.0)
    monkeypatch.setattr(watchdog, "_running_command", look)
    watchdog._watch(Runs, ended)
    assert [text.partition(" has ")[0] for text in caplog.messages] == ["command 10 (purge)"]


async def test_node_runs_if_the_watchdog_gets_no_thread(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    usual_start = threading.Thread.start

    def start(thread: threading.Thread) -> None:
        if thread.name == "raftfast-watchdog":
            raise RuntimeError("can't start new thread")
        usual_start(thread)

    monkeypatch.setattr(threading.Thread, "start", start)
    async with Node(tmp_path, state=Runs()) as node:
        await node.state.put("first")
    assert "will not be logged: can't start new thread" in caplog.text


class Loops(State):
    @command
    def purge(self) -> None:
        for _ in range(2**63):
            pass


class Matches(State):
    @command
    def purge(self) -> None:
        re.fullmatch("(a+)+b", "a" * 100)


@pytest.mark.parametrize("kind", [Loops, Matches])
def test_simulator_fails_an_endless_command_and_shows_where_it_was(
    monkeypatch: pytest.MonkeyPatch, kind: type[State]
) -> None:
    monkeypatch.setattr(time_limit, "SECONDS", 0.2)
    with pytest.raises(SimulationFailure, match=r"apply\(\d+, b'purge .*did not end within 0.2 s") as failure:
        StrictSimulation(1, 3, state=kind, faults=CALM).run(1.0)
    assert "purge" in [frame.f_code.co_name for frame, _ in walk_tb(failure.value.__cause__.__traceback__)]
    assert signal.getitimer(signal.ITIMER_VIRTUAL) == (0.0, 0.0)


def test_time_limit_leaves_the_signal_to_a_profiler_and_works_in_no_other_thread() -> None:
    def is_armed() -> bool:
        return time_limit.TimeLimit().run(signal.getitimer, signal.ITIMER_VIRTUAL)[0] > 0

    assert is_armed()
    with ThreadPoolExecutor(1) as pool:
        assert not pool.submit(is_armed).result()
    ours = signal.signal(signal.SIGVTALRM, print)
    try:
        assert not is_armed()
        assert signal.getsignal(signal.SIGVTALRM) is print
    finally:
        signal.signal(signal.SIGVTALRM, ours)
