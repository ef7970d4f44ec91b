"""No function of a compiled module leaks memory. A child process calls each one about 10,000 times.

Nothing is timed. After a warm-up, three figures must stay the same. Blocks of Python's allocator show every small
object. The resident memory also shows large objects, and memory that a module takes directly from malloc. The reference
counts of shared objects (None, numbers, the arguments) are checked too, because a count that only rises takes no
memory. Each case repeats its inputs at least 500 times, so a leak of any of them happens at least 500 times.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from twins import IMPLEMENTATIONS

pytestmark = pytest.mark.skipif("c" not in IMPLEMENTATIONS, reason="RAFTFAST_PURE_TESTS: there is no compiled module")

MAX_BLOCKS = 200
MAX_REFERENCES = 200
MAX_KIB = 6 << 10


def _measured(module: str) -> list[dict[str, Any]]:
    done = subprocess.run(
        [sys.executable, str(Path(__file__).with_name("leak_cases.py")), module],
        env={**os.environ, "PYTHONPATH": os.pathsep.join(["", *sys.path]), "MALLOC_ARENA_MAX": "1"},
        capture_output=True,
        text=True,
        timeout=400,
    )
    assert done.returncode == 0, done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()]


def _leaks(found: dict[str, Any]) -> bool:
    return bool(found["blocks"] > MAX_BLOCKS or abs(found["references"]) > MAX_REFERENCES or found["kib"] > MAX_KIB)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "least"),
    [
        ("batch", 9),
        ("codec", 6),
        ("wire", 14),
        ("log", 20),
        ("nodesconf", 15),
        ("disk", 5),
        ("rows", 7),
        ("entries", 4),
        ("walk", 7),
    ],
)
def test_compiled_module_leaks_no_memory(module: str, least: int) -> None:
    measured = _measured(module)
    assert len(measured) >= least
    assert all(found["rounds"] >= 500 for found in measured)
    assert [found for found in measured if _leaks(found)] == []


@pytest.mark.slow
def test_measurement_detects_a_leak() -> None:
    measured = _measured("leaks")
    assert len(measured) == 3
    assert [found for found in measured if not _leaks(found)] == []
