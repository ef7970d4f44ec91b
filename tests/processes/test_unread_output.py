"""A node whose standard error is a full pipe, because nobody reads it. It still works, and can be stopped."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from real_cluster import PATIENCE

from platforms import linux_only
from raftfast.cli.node_process import HOST, poll, serve_command, unused_ports
from raftfast.cli.resp_client import RespClient


class Pipe:
    """A pipe for the standard error of a process."""

    def __init__(self) -> None:
        self.read_end, self.write_end = os.pipe()
        os.set_blocking(self.read_end, False)
        self.text = b""

    def said(self, words: bytes) -> bool:
        try:
            self.text += os.read(self.read_end, 1 << 16)
        except BlockingIOError:
            return False
        return words in self.text

    def fill(self) -> None:
        """Fills the pipe. Opens it again, because all who share a descriptor also share whether it blocks."""
        own = os.open(f"/proc/self/fd/{self.write_end}", os.O_WRONLY | os.O_NONBLOCK)
        for size in (4096, 1):
            try:
                while True:
                    os.write(own, b"x" * size)
            except BlockingIOError:
                continue
        os.close(own)


@pytest.fixture
def pipe() -> Iterator[Pipe]:
    made = Pipe()
    yield made
    os.close(made.read_end)
    os.close(made.write_end)


@pytest.fixture
def started(pipe: Pipe, tmp_path: Path) -> Iterator[tuple[subprocess.Popen[bytes], int, int]]:
    """Gives a node that logs into the pipe, its client port and its peer port."""
    port, bus_port = unused_ports(2)
    command = serve_command(tmp_path / "node", port, bus_port, ["--node-timeout", "15000"])
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=pipe.write_end, start_new_session=True) as process:
        yield process, port, bus_port
        process.kill()


@linux_only
def test_node_whose_output_nobody_reads_works_and_can_be_stopped(
    pipe: Pipe, started: tuple[subprocess.Popen[bytes], int, int]
) -> None:
    process, port, bus_port = started
    poll(lambda: pipe.said(b"ready:"), within=PATIENCE, what="the node is ready")
    pipe.fill()
    with socket.create_connection((HOST, bus_port), timeout=PATIENCE) as stranger:
        stranger.sendall(b"what the node logs a warning of")
        assert stranger.recv(1) == b""
    client = RespClient(HOST, port, timeout=PATIENCE)
    assert client.call("SET", "key", "value") == "OK"
    client.close()
    process.send_signal(signal.SIGTERM)
    assert process.wait(PATIENCE) == 0


@linux_only
def test_failed_start_ends_though_nobody_reads_its_output(pipe: Pipe, tmp_path: Path) -> None:
    (port,) = unused_ports(1)
    pipe.fill()
    with socket.create_server((HOST, 0)) as taken:
        command = serve_command(tmp_path / "node", port, taken.getsockname()[1], [])
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=pipe.write_end) as process:
            try:
                assert process.wait(PATIENCE) == 1
            finally:
                process.kill()
