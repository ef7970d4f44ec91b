"""Takes the code of an earlier release from git, so that a test can run it in another process."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


def unpack_release(commit: str, folder: Path) -> dict[str, str]:
    """Writes its `src` and `tests/support` into the folder, and returns an environment in which Python imports them.

    Skips the test if git lacks the commit. `.ci/run` fails on such a skip.
    """
    if not shutil.which("git"):
        pytest.skip("needs git, to read an earlier release")
    parts = ["src", "tests/support"]
    archive = subprocess.run(["git", "archive", commit, *parts], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"needs git's history, to read an earlier release: {archive.stderr.decode().strip()}")
    subprocess.run(["tar", "-xf", "-"], input=archive.stdout, cwd=folder, check=True)
    return os.environ | {"PYTHONPATH": os.pathsep.join(str(folder / part) for part in parts)}
