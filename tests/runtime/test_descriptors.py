"""The reserve of file descriptors, tested in processes that have opened all others."""

from __future__ import annotations

import subprocess
import sys
import textwrap

import pytest

pytestmark = pytest.mark.medium

START = """
import errno, os, resource
from raftfast.runtime import descriptors

resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))

def open_one():
    return os.open("/", os.O_RDONLY)

def take_all():
    taken = []
    while True:
        try:
            taken.append(open_one())
        except OSError as error:
            assert error.errno == errno.EMFILE
            return taken
"""


def runs(script: str) -> None:
    done = subprocess.run([sys.executable, "-c", START + textwrap.dedent(script)], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr


def test_closed_descriptor_returns_to_the_reserve_before_others_can_take_it() -> None:
    runs("""
        descriptors.hold()
        taken = take_all()
        mine = [descriptors.use(open_one) for _ in range(15)]
        try:
            descriptors.use(open_one)
        except OSError as error:
            assert error.errno == errno.EMFILE
        else:
            raise AssertionError("the reserve has an end")
        for fd in mine:
            descriptors.close(fd)
            assert take_all() == [], "somebody else has it"
        assert len([descriptors.use(open_one) for _ in range(15)]) == 15
    """)


def test_make_room_frees_descriptors_for_calls_that_open_files_themselves() -> None:
    runs("""
        descriptors.hold()
        taken = take_all()
        descriptors.ensure_free(4)
        assert len(take_all()) == 4
    """)


def test_other_errors_are_raised_and_use_up_no_descriptor() -> None:
    runs("""
        descriptors.hold()
        taken = take_all()
        for _ in range(100):
            try:
                descriptors.use(lambda: os.unlink("/not there"))
            except FileNotFoundError:
                pass
            else:
                raise AssertionError("the error was swallowed")
        assert take_all() == [], "the reserve gave a descriptor away"
        descriptors.ensure_free(15)
    """)


@pytest.mark.parametrize("holders", [1, 2])
def test_last_holder_releases_the_reserve(holders: int) -> None:
    runs(f"""
        before = len(os.listdir("/dev/fd"))
        for _ in range({holders}):
            descriptors.hold()
        assert len(os.listdir("/dev/fd")) == before + 16
        for left in reversed(range({holders})):
            assert len(os.listdir("/dev/fd")) == before + 16
            descriptors.release()
        assert len(os.listdir("/dev/fd")) == before
    """)
