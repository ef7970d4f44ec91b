"""The compiled modules never read past the end of their input, which is followed by an unreadable page of memory.

A read of one byte too many ends the process, so the cases (guard_pages.py) run in a child process. If the child dies,
the test reports the case at which it died.
"""

from __future__ import annotations

import os
import signal
import struct
import subprocess
import sys
from pathlib import Path

import pytest

from twins import IMPLEMENTATIONS

pytestmark = pytest.mark.skipif("c" not in IMPLEMENTATIONS, reason="RAFTFAST_PURE_TESTS: there is no compiled module")
SEED = 20_261_124
FAULTS = (-signal.SIGSEGV, -signal.SIGBUS)


def _run(name: str, where: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, str(Path(__file__).with_name("guard_pages.py")), name, str(SEED), str(where)],
        env={**os.environ, "PYTHONPATH": os.pathsep.join(["", *sys.path])},
        capture_output=True,
        text=True,
        timeout=400,
    )


def _case(where: Path) -> str:
    """Returns the last case that the child began."""
    noted = where.read_bytes()
    return noted[4 : 4 + struct.unpack("i", noted[:4])[0]].decode()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "least"),
    [("batch", 2_000), ("wire", 50_000), ("log", 2_000), ("nodesconf", 20_000), ("codec", 20_000), ("tables", 8_000)],
)
def test_compiled_module_reads_no_byte_outside_its_input(module: str, least: int, tmp_path: Path) -> None:
    where = tmp_path / "case"
    done = _run(module, where)
    assert done.returncode == 0, f"seed {SEED}: ended with {done.returncode} at {_case(where)}\n{done.stderr}"
    assert int(done.stdout) > least


@pytest.mark.slow
@pytest.mark.parametrize("name", ["past", "ahead"])
def test_read_outside_the_input_ends_the_process(name: str, tmp_path: Path) -> None:
    assert _run(name, tmp_path / "case").returncode in FAULTS
