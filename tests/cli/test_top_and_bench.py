"""`raftfast top` on a terminal of 80 columns, and a short `raftfast bench`."""

from __future__ import annotations

import json
import os
import pty
import re
import signal
import struct
import subprocess
import sys
import termios
import time
from fcntl import ioctl
from pathlib import Path
from xml.etree import ElementTree

import pytest

from raftfast import State, blocking
from raftfast.cli import run
from raftfast.cli.node_process import HOST, unused_ports
from raftfast.cli.plot import plot

WITH_CTRL_C = """
import runpy, signal
signal.signal(signal.SIGINT, signal.default_int_handler)
runpy.run_module("raftfast", run_name="__main__")
"""
"""Runs `raftfast`. A shell starts background jobs with SIGINT ignored, and children of the tests inherit that."""


@pytest.mark.medium
@pytest.mark.parametrize("end", ["q", "Ctrl-C"])
def test_top_shows_a_live_view_and_leaves_the_terminal_as_it_was(end: str, tmp_path: Path) -> None:
    port = unused_ports(1)[0]
    screen, terminal = pty.openpty()
    ioctl(terminal, termios.TIOCSWINSZ, struct.pack("HHHH", 24, 80, 0, 0))
    before = termios.tcgetattr(terminal)
    with blocking.Node(tmp_path / "n", peers=[f"{HOST}:{port}"], state=State()):
        command = [sys.executable, "-c", WITH_CTRL_C, "top", f"{HOST}:{port}", "--interval", "0.1"]
        top = subprocess.Popen(command, stdin=terminal, stdout=terminal, stderr=terminal, start_new_session=True)
        shown = b""
        deadline = time.monotonic() + 60
        while shown.count(b"WRITES/S") < 2 and time.monotonic() < deadline:
            shown += os.read(screen, 4096)
        if end == "q":
            os.write(screen, b"q")
        else:
            top.send_signal(signal.SIGINT)
        while b"\x1b[?1049l" not in shown:  # the normal screen is back
            shown += os.read(screen, 4096)
        assert top.wait(60) == 0
    assert f"{HOST}:{port} leads 1 member".encode() in shown
    assert b"Traceback" not in shown
    assert termios.tcgetattr(terminal) == before
    os.close(screen)
    os.close(terminal)


def test_top_needs_a_terminal(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["top", f"{HOST}:1"]) == 2
    assert "use `raftfast status` in scripts" in capsys.readouterr().err


@pytest.mark.processes
def test_bench_starts_a_cluster_and_measures_it(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    load = ["--seconds", "0.5", "--clients", "4", "--pipeline", "4", "--nodes", "1"]
    assert run(["bench", *load, "--json", "--plot", str(tmp_path / "a.svg")]) == 0
    found = json.loads(capsys.readouterr().out)
    assert found["writes"] > 0
    assert 0 < found["p50_ms"] <= found["p99_ms"]
    words, lines = drawn((tmp_path / "a.svg").read_text())
    assert words[0] == f"{found['writes_per_second']:,} writes per second, 4 clients, values of 64 bytes"
    assert len(lines) == 4


def test_a_plot_that_cannot_be_written_is_an_error_before_the_load(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["bench", "--plot", str(tmp_path / "none" / "a.svg")]) == 2
    assert "No such file or directory" in capsys.readouterr().err


def test_a_plot_shows_throughput_and_latency_and_a_time_without_answers() -> None:
    ends = [n / 100 for n in range(500) if not 200 <= n < 300]
    words, (rate, *latencies) = drawn(plot("Title", [(end, 0.002) for end in ends], 10, 5.0))
    assert words[:2] == ["Title", "writes per second"]
    assert {"1,000", "p50", "p90", "p99", "2", "seconds"} <= set(words)
    assert rate.count("M") == 1
    assert [line.count("M") for line in latencies] == [2, 2, 2]


@pytest.mark.parametrize("duration", [1e-6, 0.001, 0.0123, 100.0])
def test_a_plot_of_one_request_stays_within_its_panels(duration: float) -> None:
    _, lines = drawn(plot("Title", [(duration, duration)], 1, duration))
    heights = [[float(height) for height in re.findall(r" ([\d.]+)", line)] for line in lines]
    assert all(75 <= height <= 255 for height in heights[0])
    assert all(325 <= height <= 505 for line in heights[1:] for height in line)


def drawn(svg: str) -> tuple[list[str], list[str]]:
    """Returns the texts of a plot and the paths of its lines."""
    root = ElementTree.fromstring(svg)
    paths = root.iterfind("{*}path[@stroke-width]")
    return [each.text or "" for each in root.iterfind("{*}text")], [each.attrib["d"] for each in paths]
