"""The simulator detects commands that depend on the process, although all simulated nodes run in one."""

from __future__ import annotations

import os
import subprocess
import sys
import threading

import pytest

import raftfast
from raftfast.testing import SimulationFailure
from strict import StrictSimulation

pytestmark = pytest.mark.medium


class Hashes(raftfast.State):
    value: int = 0

    @raftfast.command(deterministic=True)
    def add(self, key: str) -> None:
        self.value += hash(key) % 1000


class Answers(raftfast.State):
    value: int = 0

    @raftfast.command(deterministic=True)
    def ask(self, n: int) -> int:
        return os.getpid()


class Late(raftfast.State):
    """Differs only after the state has become too large to be compared after each command."""

    values: list[int]

    @raftfast.command(deterministic=True)
    def add(self, n: int) -> None:
        self.values.append(os.getpid() if len(self.values) == 60 else 1 << 60)


class Sound(raftfast.State):
    value: int = 0

    @raftfast.command
    def add(self, n: int) -> None:
        self.value += n


class HashesNow(Hashes):
    @raftfast.command(deterministic=True)
    def add(self, key: str, times: int = 1) -> None:
        self.value += times * hash(key) % 1000


def numbers(rng) -> bytes:
    return Late.add.encode(rng.randrange(9))


@pytest.mark.parametrize(
    ("kind", "reason"),
    [
        (Hashes, r"after the command b'add .*, node \d.* and a second process, with another hash seed, have different"),
        (Answers, r"node \d.* answered the command b'ask .*, but a second process, with another hash seed, answered"),
    ],
)
def test_simulator_detects_commands_that_depend_on_the_process(kind, reason) -> None:
    with pytest.raises(SimulationFailure, match=reason):
        StrictSimulation(1, 3, state=kind).run()


def test_the_failure_names_the_first_command_that_differs() -> None:
    simulation = StrictSimulation(5, 3, state=Late, command=numbers)
    with pytest.raises(SimulationFailure) as caught:
        simulation.run(30.0)
    assert simulation.cluster_id is not None
    first = simulation.checks.truth(simulation.cluster_id).applied[60]
    assert f"after the command {first.inner!r} at index {first.at}," in caught.value.reason


def test_second_process_also_applies_the_commands_of_an_update() -> None:
    with pytest.raises(SimulationFailure, match="a second process, with another hash seed, have different states"):
        StrictSimulation(1, 3, state=HashesNow, updated_from=Hashes).run()


def test_classes_defined_in_a_function_are_also_compared(recwarn) -> None:
    class Local(raftfast.StateMachine):
        def __init__(self, first: int) -> None:
            self.value = first

        def apply(self, index: int, command: bytes) -> None:
            self.value += hash(command) % factor

        def snapshot(self) -> list[bytes]:
            return [b"%d" % self.value]

        def restore(self, pieces) -> None:
            Local.__init__(self, int(b"".join(pieces) or b"3"))

    for factor in (1, 1000):
        simulation = StrictSimulation(
            1, 3, state_machine=lambda: Local(3), command=lambda rng: b"%d" % rng.randrange(9)
        )
        if factor == 1:
            simulation.run()
        else:
            with pytest.raises(SimulationFailure, match="a second process"):
                simulation.run()
    assert not recwarn.list


def test_warning_tells_why_the_second_process_cannot_create_a_state() -> None:
    lock = threading.Lock()

    def new() -> Sound:
        with lock:
            return Sound()

    with pytest.warns(UserWarning, match=r"can't create this state machine \(cannot pickle '_thread.lock' object\)"):
        StrictSimulation(1, 3, state=new).run()


@pytest.mark.slow
def test_script_without_a_main_guard_is_compared_once(tmp_path) -> None:
    script = tmp_path / "script.py"
    script.write_text(
        "import raftfast\nfrom raftfast.testing import Simulation\n\n\n"
        "class Mine(raftfast.State):\n    value: int = 0\n\n    @raftfast.command(deterministic=True)\n"
        "    def add(self, key: str) -> None:\n        self.value += hash(key) % 1000\n\n\n"
        "Simulation(1, 3, state=Mine).run()\n"
    )
    done = subprocess.run([sys.executable, "-W", "error", str(script)], capture_output=True, text=True, check=False)
    assert done.stderr.count("a second process, with another hash seed, have different states") == 1
