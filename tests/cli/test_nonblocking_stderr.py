"""Writing to standard error never waits for its reader. Lines are held up to a limit, and lost ones are counted."""

from __future__ import annotations

import io
import logging
import os
import subprocess
import sys
import threading

import pytest

from raftfast.cli.node_process import poll
from raftfast.cli.nonblocking_stderr import NonblockingStream

PATIENCE = 60.0


class Reader(io.RawIOBase):
    """Accepts nothing until `reads` is set, and then everything, three bytes at a time."""

    def __init__(self) -> None:
        self.reads = threading.Event()
        self.writes = threading.Event()
        self.text = b""

    def writable(self) -> bool:
        return True

    def write(self, data: bytes) -> int:
        self.writes.set()
        assert self.reads.wait(PATIENCE)
        self.text += bytes(data[:3])
        return len(data[:3])


def test_lines_arrive_whole_and_in_order() -> None:
    reader = Reader()
    reader.reads.set()
    stream = NonblockingStream(reader)
    for number in range(100):
        print("line", number, file=stream)
    stream.settle(PATIENCE)
    assert reader.text.decode() == "".join(f"line {number}\n" for number in range(100))


def test_lines_beyond_the_limit_are_lost_and_counted_if_nobody_reads(caplog: pytest.LogCaptureFixture) -> None:
    reader = Reader()
    stream = NonblockingStream(reader, most_held=50)
    stream.write("0123456789\n")
    assert reader.writes.wait(PATIENCE)
    for _ in range(9):
        stream.write("0123456789\n")
    stream.settle(0.0)  # waits no longer than the given time
    reader.reads.set()
    poll(lambda: "6 lines were lost" in caplog.text, within=PATIENCE, what="it says how many are gone")
    assert reader.text == b"0123456789\n" * 4
    assert [record.levelno for record in caplog.records] == [logging.WARNING]


def test_line_longer_than_the_limit_is_written_if_no_other_waits() -> None:
    reader = Reader()
    reader.reads.set()
    stream = NonblockingStream(reader, most_held=5)
    stream.write("a traceback, say\n")
    stream.settle(PATIENCE)
    assert reader.text == b"a traceback, say\n"


def test_reader_that_has_closed_the_pipe_causes_no_error() -> None:
    class Gone(io.RawIOBase):
        calls = 0

        def write(self, data: bytes) -> int:
            self.calls += 1
            raise BrokenPipeError

    gone = Gone()
    stream = NonblockingStream(gone)
    for number in (1, 2):
        stream.write("to nobody\n")
        stream.settle(PATIENCE)
        assert gone.calls == number


@pytest.mark.medium
def test_process_of_the_demo_writes_its_whole_traceback() -> None:
    command = [sys.executable, "-m", "raftfast.cli.counting"]
    variables = os.environ | {"RAFTFAST_NODE_TIMEOUT": "soon"}
    ended = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert "ConfigError" in ended.stderr.splitlines()[-1]
