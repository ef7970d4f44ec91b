"""A member returns the memory of a log that has shrunk, but not while it keeps needing that memory."""

import platform
import subprocess
import sys

import pytest

from raftfast import portable
from raftfast.runtime import freed_memory
from wiring import Host, Wiring

LARGE = b"x" * 200_000


@pytest.fixture
def calls(monkeypatch: pytest.MonkeyPatch) -> list[None]:
    found: list[None] = []
    monkeypatch.setattr(freed_memory, "_MIN_BYTES", len(LARGE) // 2)
    monkeypatch.setattr(portable, "return_freed_memory", lambda: found.append(None))
    return found


def lone_member() -> Host:
    world = Wiring("a", trim_keep=0, trim_keep_time=1.0)
    world.run(0.1)
    return world["a"]


def write_and_wait(host: Host, command: bytes, seconds: float) -> None:
    host.wiring.done(host.propose(command))
    host.wiring.run(seconds)


def test_memory_is_returned_once_after_it_was_unused_for_a_while(calls: list[None]) -> None:
    host = lone_member()
    write_and_wait(host, b"small", 15.0)
    for _ in range(3):
        write_and_wait(host, LARGE, 8.0)
        assert host.member.raft.log.nbytes < len(LARGE)
    assert not calls
    host.wiring.run(30.0)
    assert len(calls) == 1


def test_a_slow_return_delays_the_next_one(calls: list[None], monkeypatch: pytest.MonkeyPatch) -> None:
    def return_slowly() -> None:
        calls.append(None)
        host.wiring.now += 0.03

    host = lone_member()
    monkeypatch.setattr(portable, "return_freed_memory", return_slowly)
    write_and_wait(host, LARGE, 15.0)
    write_and_wait(host, LARGE, 15.0)
    assert len(calls) == 1
    host.wiring.run(15.0)
    assert len(calls) == 2


FRAGMENTING = """
from raftfast import portable

def resident():
    with open("/proc/self/statm") as file:
        return int(file.read().split()[1])

empty = resident()
blocks = [b"x" * size for size in [100_000, 1000] * 400]
full = resident()
del blocks[::2]
portable.return_freed_memory()
assert resident() - empty < (full - empty) / 2
"""


@pytest.mark.medium
def test_holes_in_the_heap_of_glibc_go_back_to_the_system() -> None:
    is_glibc = platform.libc_ver()[0] == "glibc"
    program = FRAGMENTING if is_glibc else "from raftfast import portable; portable.return_freed_memory()"
    subprocess.run([sys.executable, "-c", program], check=True)
