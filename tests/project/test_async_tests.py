"""An `async def` test really runs, and fails for what it leaves behind."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

TESTS = """
import asyncio
import pytest

async def test_clean(tmp_path):
    await asyncio.sleep(0)

async def test_failure():
    await asyncio.sleep(0)
    raise AssertionError("the body ran")

async def test_leaked_task():
    asyncio.create_task(asyncio.sleep(60))

async def test_loop_error():
    asyncio.get_running_loop().call_soon(lambda: 1 / 0)

@pytest.mark.both_loops
async def test_loop():
    raise AssertionError(type(asyncio.get_running_loop()).__module__)
"""


@pytest.mark.medium
def test_async_test_fails_for_an_exception_a_leaked_task_and_an_error_on_the_loop(tmp_path: Path) -> None:
    (tmp_path / "tests").mkdir()
    for name in ("pyproject.toml", "conftest.py", "tests/conftest.py", "tests/support"):
        (tmp_path / name).symlink_to(ROOT / name)
    (tmp_path / "tests/test_it.py").write_text(TESTS)
    environ = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    command = [sys.executable, "-m", "pytest", "-q", "--color=no"]
    done = subprocess.run(command, cwd=tmp_path, env={**environ, "COLUMNS": "200"}, capture_output=True, text=True)
    assert "5 failed, 1 passed" in done.stdout, done.stdout + done.stderr
    assert dict(re.findall(r"^FAILED \S+::(\S+) - AssertionError: ([a-z ]+)", done.stdout, re.MULTILINE)) == {
        "test_failure": "the body ran",
        "test_leaked_task": "tasks left behind",
        "test_loop_error": "errors that reached the loop",
        "test_loop[asyncio]": "asyncio",
        "test_loop[uvloop]": "uvloop",
    }
