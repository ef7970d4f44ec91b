"""Which tests pytest runs without `-m`, and what it says about the others."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
ENVIRON = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}


@pytest.mark.slow
def test_pytest_selects_the_snapshot_scenarios_and_says_how_to_run_other_processes() -> None:
    files = ["tests/processes/test_snapshot_scenarios.py", "tests/processes/test_kill_all.py"]
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-p", "no:cacheprovider", *files]
    shown = subprocess.check_output(command, cwd=ROOT, env=ENVIRON, text=True)
    assert [shown.count(f"{file}::") for file in files] == [3, 0]
    assert "add: -m ''" in shown


@pytest.mark.slow
@pytest.mark.parametrize("workers", ["0", "1"])
def test_medium_tests_run_only_with_a_path(workers: str) -> None:
    """The parts of CI for pure and newest Python name paths, and rely on this."""
    file = "tests/project/test_public_modules.py"
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-n", workers, "-o", f"testpaths={file}"]
    codes = [
        subprocess.run([*command, *paths], cwd=ROOT, env=ENVIRON, check=False).returncode for paths in ([], [file])
    ]
    assert codes == [pytest.ExitCode.NO_TESTS_COLLECTED, pytest.ExitCode.OK]


@pytest.mark.slow
def test_short_tests_do_not_import_a_file_that_is_medium_as_a_whole(tmp_path: Path) -> None:
    (tmp_path / "tests").mkdir()
    for name in ("pyproject.toml", "tests/conftest.py", "tests/support"):
        (tmp_path / name).symlink_to(ROOT / name)
    (tmp_path / "tests/test_short.py").write_text("def test_short(): ...")
    (tmp_path / "tests/test_long.py").write_text("import pytest\npytestmark = pytest.mark.medium\nraise ImportError")
    command = [sys.executable, "-m", "pytest", "-q"]
    codes = [subprocess.call([*command, *paths], cwd=tmp_path, env=ENVIRON) for paths in ([], ["tests"])]
    assert codes == [pytest.ExitCode.OK, pytest.ExitCode.INTERRUPTED]


@pytest.mark.slow
@pytest.mark.parametrize("path", ["tests/node/test_blocking.py", "tests/runtime/net/test_channel.py"])
def test_one_line_names_the_extra_if_a_package_is_missing(path: str, tmp_path: Path) -> None:
    """The first file imports uvloop itself. The second one has a conftest.py that does."""
    (tmp_path / "uvloop.py").write_text("raise ModuleNotFoundError(\"No module named 'uvloop'\")")
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", path]
    done = subprocess.run(command, cwd=ROOT, env={**ENVIRON, "PYTHONPATH": str(tmp_path)}, capture_output=True)
    assert done.returncode != pytest.ExitCode.OK
    assert (done.stdout + done.stderr).count(b"Not installed: uvloop. These tests need the extra `test`") == 1
