"""Stops real processes at drawn moments and in drawn ways. Each must end, and lose no write that it has acknowledged.

The test's own process runs the other members. STOPS=1000 makes that many stops, and `-n 4` makes four at a time.
"""

from __future__ import annotations

import itertools
import json
import os
import random
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import asdict
from pathlib import Path

import pytest
import stopped_service
from real_cluster import PATIENCE
from stopped_service import CONFIG, LAST_WRITERS, Plan

from raftfast import RaftError, blocking
from raftfast.cli.node_process import HOST, poll, unused_ports

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cached_bytecode")]

OTHER_MEMBERS = {"idle": (0, 2), "busy": (0, 2), "no majority": (1,), "compacting": (0, 2), "installing": (1,)}

TERMINATED = (128 + signal.SIGTERM, -signal.SIGTERM)
"""The second is the code of a process that has no handler yet, or none any more."""

EXIT_CODES = {
    "no handler": TERMINATED,
    "handler closes": (0,),
    "handler exits": (0,),
    "handler notes": (0, 128 + signal.SIGTERM),  # the second if the signal ends the start
    "another thread": (0,),
    "end of main": (0,),
    "async with": TERMINATED,
    "loop stops": (0,),
}
WITHOUT_SIGNAL = ("another thread", "end of main")
ON_ASYNCIO = ("async with", "loop stops")
WITHOUT_CLOSE = ("no handler", "handler exits", "handler notes", "end of main")
"""The ways in which the exit finds a running blocking node."""

KINDS = list(itertools.product(OTHER_MEMBERS, EXIT_CODES))
STOPS = int(os.environ.get("STOPS", len(KINDS)))

PAGES = {str(number): "x" * 100_000 for number in range(60)}
"""So many that a new member restores them while they arrive."""


class Members:
    """The nodes of a cluster that run in this process, by their place in `peers`."""

    def __init__(self, folder: Path, count: int) -> None:
        self.peers = [f"{HOST}:{port}" for port in unused_ports(count)]
        self.folders = [folder / f"n{number}" for number in range(count)]
        self.nodes: dict[int, blocking.Node[None]] = {}

    def start(self, *numbers: int, peers: list[str] | None = None) -> None:
        for number in numbers:
            place = {"peers": peers or self.peers, "listen": self.peers[number]}
            self.nodes[number] = blocking.Node(self.folders[number], **place, config=CONFIG, ready_timeout=PATIENCE)
        with ThreadPoolExecutor() as threads:
            list(threads.map(lambda number: self.nodes[number].start(), numbers))

    def close(self) -> None:
        while self.nodes:
            self.nodes.popitem()[1].close()


@pytest.fixture
def folder(tmp_path: Path) -> Iterator[Path]:
    """Removes the large files after the test, because pytest keeps all folders until its end."""
    yield tmp_path
    for file in tmp_path.rglob("*"):
        if file.is_file() and file.stat().st_size > 1 << 16:
            file.unlink()


def despite_elections(call: Callable[[], object]) -> None:
    def has_worked() -> bool:
        with suppress(RaftError):
            call()
            return True
        return False

    poll(has_worked, within=PATIENCE, what="a call of a member")


def store_pages(members: Members) -> None:
    """Leaves the first member with a large state, and without a log that it could send."""
    members.start(0, peers=members.peers[:1])
    despite_elections(lambda: members.nodes[0].dict("pages", str).set_many(PAGES))
    members.close()


@contextmanager
def running(plan: Plan, folder: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Runs the service. If it has not ended with the body, the test's report has all its stacks."""
    command = [sys.executable, stopped_service.__file__, json.dumps(asdict(plan))]
    with (
        (folder / "output").open("wb") as output,
        (folder / "log").open("wb") as log,
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, stderr=log, bufsize=0) as process,
    ):
        try:
            yield process
        finally:
            process.send_signal(signal.SIGUSR1)
            with suppress(subprocess.TimeoutExpired):
                process.wait(10)
            process.kill()
            print((folder / "log").read_text())


def wait_until(condition: Callable[[], bool], process: subprocess.Popen[bytes]) -> None:
    """Looks more often than `poll`, because a snapshot arrives quickly."""
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert process.poll() is None, "the service has ended too early"
        assert time.monotonic() < deadline, "the service makes no progress"
        time.sleep(0.003)


def stored_bytes(folder: Path) -> int:
    with suppress(FileNotFoundError):
        return sum(file.stat().st_size for file in folder.iterdir())
    return 0


def stop(process: subprocess.Popen[bytes], way: str, rng: random.Random) -> bool:
    """Returns whether it has sent a second signal."""
    if way in WITHOUT_SIGNAL:
        assert process.stdin is not None
        process.stdin.write(b"\n")
    else:
        process.terminate()
    codes = EXIT_CODES[way]
    if is_repeated := rng.random() < 0.4:
        # A KeyboardInterrupt may break asyncio itself, if it is raised inside the event loop.
        second = signal.SIGTERM if way in ON_ASYNCIO else rng.choice([signal.SIGTERM, signal.SIGINT])
        time.sleep(rng.choice([0.003, 0.03, 0.3]) * rng.random())
        print(f"second signal: {second.name}")
        process.send_signal(second)
        codes = (*codes, 128 + second, -second)
    try:
        assert process.wait(PATIENCE) in codes
    except subprocess.TimeoutExpired:
        pytest.fail("the service hangs")
    return is_repeated


@pytest.mark.parametrize("number", range(STOPS))
def test_stopped_process_ends_and_loses_no_write(folder: Path, shown_seed: int, number: int) -> None:
    rng = random.Random(f"{shown_seed} {number}")
    situation, way = KINDS[number % len(KINDS)]
    own = rng.choice(OTHER_MEMBERS[situation])
    members = Members(folder, own + 1)
    call = "wait" if situation == "idle" else rng.choice(["write", "read", "job", "lock"])
    plan = Plan(situation, way, call, str(members.folders[own]), members.peers)
    if way in WITHOUT_CLOSE and rng.random() < 0.6:
        plan.is_dropped = True
        if situation == "compacting":
            plan.call = "compact"
        if situation != "no majority" and rng.random() < 0.8:
            plan.shutdown_timeout = PATIENCE
    print(plan)

    def said() -> list[str]:
        return (folder / "output").read_text().split()

    try:
        if situation in ("compacting", "installing"):
            store_pages(members)
        if situation == "installing":
            members.start(0, peers=members.peers[:1])
        with running(plan, folder) as process:
            wait_until(lambda: "starting" in said(), process)
            if situation == "installing":
                wait_until(lambda: stored_bytes(members.folders[own]) > 1 << 20 or "ready" in said(), process)
            elif own or rng.random() < 0.7:  # else the stop may come during the start
                members.start(*range(own))
                wait_until(lambda: "ready" in said(), process)
            if situation == "no majority":
                members.close()
            time.sleep(rng.choice([0.02, 0.2 if situation == "installing" else 0.5]) * rng.random())
            was_ready = "ready" in said()
            is_repeated = stop(process, way, rng)
        if plan.has_time_for_handlers and was_ready and not is_repeated:
            assert {f"last-{writer}-0" for writer in LAST_WRITERS} <= set(said())
        members.start(*(each for each in range(own + 1) if each not in members.nodes))
        node = members.nodes[own]
        despite_elections(node.barrier)
        assert set(said()) - {"starting", "ready"} - set(node.dict("values", int)) == set()
        if situation in ("compacting", "installing"):
            assert dict(node.dict("pages", str).items()) == PAGES
    finally:
        members.close()
