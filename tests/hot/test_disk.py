"""Tests of the disk thread, compiled and pure: what it writes, how it reports errors, and how it ends."""

from __future__ import annotations

import asyncio
import ctypes
import errno
import inspect
import os
import resource
import select
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from platforms import linux_only
from raftfast.errors import InvariantViolation
from twins import IMPLEMENTATIONS, load_twin, signature_of

BIG = bytes(range(256)) * (1 << 17)
"""32 MiB, so that the write still runs when `write` returns."""


@pytest.fixture
def disk(impl):
    return load_twin(impl, "disk")


@pytest.fixture
def writer(disk):
    made = disk.Writer()
    yield made
    made.close()


@pytest.fixture
def file(tmp_path):
    with open(tmp_path / "file", "w+b", buffering=0) as opened:
        yield opened


def result_of(writer, fd: int, offset: int, data: bytes) -> int:
    writer.write(fd, offset, data)
    select.select([writer], [], [])
    return writer.take_result()


def threads() -> list[threading.Thread]:
    return [each for each in threading.enumerate() if each.name == "raftfast-writer"]


# The twins.


@pytest.mark.skipif(IMPLEMENTATIONS != ("c", "py"), reason="RAFTFAST_PURE_TESTS: there is one twin")
@pytest.mark.parametrize("name", ["Offload", "Writer"])
def test_twins_have_the_same_methods_signatures_and_docstrings(name):
    c, py = getattr(load_twin("c", "disk"), name), getattr(load_twin("py", "disk"), name)
    names = [name for name in dir(py) if not name.startswith("_")]
    assert names == [name for name in dir(c) if not name.startswith("_")]
    assert inspect.getdoc(c) == inspect.getdoc(py)
    for name in filter(lambda name: callable(getattr(py, name)), names):
        assert inspect.getdoc(getattr(c, name)) == inspect.getdoc(getattr(py, name))
        assert signature_of(getattr(c, name)) == signature_of(getattr(py, name))


# Writing.


def test_written_data_is_in_the_file(writer, file):
    assert result_of(writer, file.fileno(), 0, b"first ") == 6
    assert result_of(writer, file.fileno(), 6, b"second") == 6
    assert result_of(writer, file.fileno(), 12, b"") == 0
    assert result_of(writer, file.fileno(), 3, b"e") == 1
    assert Path(file.name).read_bytes() == b"firet second"


@pytest.mark.parametrize("module", ["asyncio", "uvloop"])
def test_event_loop_can_watch_the_writer(writer, file, module):
    run = pytest.importorskip(module, reason="uvloop comes with the extra `test`").run

    async def write_lines() -> None:
        loop, done = asyncio.get_running_loop(), asyncio.Event()
        sizes: list[int] = []

        def take() -> None:
            sizes.append(writer.take_result())
            if len(sizes) < 5:
                writer.write(file.fileno(), sum(sizes), b"%d\n" % len(sizes))
            else:
                done.set()

        loop.add_reader(writer, take)
        writer.write(file.fileno(), 0, b"0\n")
        await done.wait()
        loop.remove_reader(writer)

    run(write_lines())
    assert Path(file.name).read_bytes() == b"0\n1\n2\n3\n4\n"


def test_writer_becomes_readable_when_a_write_ends(writer, file):
    writer.write(file.fileno(), 0, BIG)
    select.select([writer], [], [])
    assert writer.take_result() == len(BIG)


@pytest.mark.skipif("c" not in IMPLEMENTATIONS, reason="RAFTFAST_PURE_TESTS: there is no compiled module")
def test_the_compiled_thread_needs_no_gil(file):
    """`poll` is called while this thread holds the GIL. A writer thread that needed the GIL would never finish."""
    writer = load_twin("c", "disk").Writer()
    watched = (ctypes.c_int * 2)(writer.fileno(), select.POLLIN)
    writer.write(file.fileno(), 0, BIG)
    assert ctypes.PyDLL(None).poll(watched, 1, 60_000) == 1
    assert writer.take_result() == len(BIG)
    writer.close()


# Errors.


@linux_only
def test_failed_write_returns_a_negative_errno(writer, file, tmp_path):
    with open(tmp_path / "closed", "wb") as closed:
        gone = closed.fileno()
    assert result_of(writer, gone, 0, b"x") == -errno.EBADF
    with open("/dev/full", "wb") as full:
        assert result_of(writer, full.fileno(), 0, b"x") == -errno.ENOSPC
    with open("/dev/null", "wb") as null:  # accepts writes and refuses to sync
        assert result_of(writer, null.fileno(), 0, b"x") == -errno.EINVAL
    assert result_of(writer, file.fileno(), 0, b"goes on") == 7


def test_short_write_returns_its_size_and_is_not_continued(writer, file):
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (100, limits[1]))
    try:
        assert result_of(writer, file.fileno(), 90, b"x" * 50) == 10
        assert result_of(writer, file.fileno(), 100, b"x") == -errno.EFBIG
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert os.fstat(file.fileno()).st_size == 100


WRONG = {
    "fd is None": (None, 0, b"x"),
    "fd is a bool": (True, 0, b"x"),
    "offset is a float": (0, 1.0, b"x"),
    "data is a bytearray": (0, 0, bytearray(b"x")),
    "fd is negative": (-1, 0, b"x"),
    "fd is too large": (1 << 31, 0, b"x"),
    "fd is huge": (1 << 70, 0, b"x"),
    "offset is negative": (0, -1, b"x"),
    "offset is too large": (0, 1 << 63, b"x"),
}


@pytest.mark.parametrize("case", WRONG)
def test_write_refuses_invalid_arguments_immediately(writer, file, case):
    fd, offset, data = WRONG[case]
    is_number = type(fd) is int and type(offset) is int and type(data) is bytes
    with pytest.raises(OverflowError if is_number else TypeError, match=r"^(fd must be from|write needs an int)"):
        writer.write(fd, offset, data)
    assert result_of(writer, file.fileno(), 0, b"x") == 1


def test_calls_in_the_wrong_order_raise_invariant_violation(writer, file):
    assert writer.take_result() is None
    with pytest.raises(InvariantViolation, match="the thread has no link"):
        writer.take_back()
    writer.write(file.fileno(), 0, b"x")
    with pytest.raises(InvariantViolation, match="the previous write is not finished"):
        writer.write(file.fileno(), 0, b"y")
    select.select([writer], [], [])
    assert writer.take_result() == 1
    assert writer.take_result() is None
    with pytest.raises(TypeError, match="can't be pickled or copied"):
        writer.__reduce__()


def test_take_returns_none_while_the_write_runs(writer, file):
    writer.write(file.fileno(), 0, b"x")
    select.select([writer], [], [])
    signal = os.read(writer.fileno(), 8)  # as if the write were still running
    assert writer.take_result() is None
    os.write(writer.descriptors()[-1], signal)
    assert writer.take_result() == 1


# The end.


@pytest.mark.medium
def test_close_waits_for_the_write(disk, file):
    before = threads()
    writer = disk.Writer()
    fd = writer.fileno()
    writer.write(file.fileno(), 0, BIG)
    writer.close()
    assert Path(file.name).read_bytes() == BIG
    assert threads() == before
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(fd)
    writer.close()
    assert writer.fileno() == -1
    for call in (writer.take_result, lambda: writer.write(file.fileno(), 0, b"x")):
        with pytest.raises(InvariantViolation, match="the writer is closed"):
            call()


@pytest.mark.medium
@pytest.mark.parametrize("data", [b"", BIG])
def test_thread_of_a_deleted_writer_ends_after_its_write(disk, file, data):
    before = threads()
    writer = disk.Writer()
    fd = writer.fileno()
    (thread,) = (each for each in threads() if each not in before)
    if data:
        writer.write(file.fileno(), 0, data)
    del writer
    thread.join()
    assert Path(file.name).read_bytes() == data
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(fd)


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_forked_child_cannot_use_the_writer_or_take_its_result(writer, file):
    writer.write(file.fileno(), 0, b"x")
    select.select([writer], [], [])
    child = os.fork()
    if child == 0:
        refused = 0
        try:
            for call in (writer.take_result, lambda: writer.write(file.fileno(), 0, b"y")):
                try:
                    call()
                except InvariantViolation:
                    refused += 1
            writer.close()
        finally:
            os._exit(refused)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 2
    assert writer.take_result() == 1
    assert result_of(writer, file.fileno(), 1, b"z") == 1


@pytest.mark.medium
def test_process_exits_normally_without_closing_its_writers(impl, file):
    code = f"""
from raftfast.hot import disk_{impl}
idle, writing = disk_{impl}.Writer(), disk_{impl}.Writer()
writing.write({file.fileno()}, 0, bytes(1 << 20))
"""
    done = subprocess.run([sys.executable, "-c", code], pass_fds=[file.fileno()], capture_output=True, text=True)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
