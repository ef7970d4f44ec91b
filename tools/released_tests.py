"""Runs the tests of the last release against the installed package, and lists those that fail.

    python tools/released_tests.py [--commit COMMIT] [paths and options of pytest]

The tests come from git, and so do the examples and documents that they read. Without a path, the tests of the public
calls run. Each failure is a test of internals, a corrected wrong result, or a break that must be mended.
"""

from __future__ import annotations

import argparse
import re
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]

PUBLIC_TESTS = (
    "tests/cli tests/node tests/processes tests/released tests/typed tests/valkey tests/testing/test_cluster.py "
    "tests/testing/test_document.py tests/testing/test_plugin.py tests/testing/test_updating.py"
)


def last_release() -> str:
    """Returns the last commit in the table of releases."""
    return re.findall(r"\| ([0-9a-f]{7,}) \|", (ROOT / "tests/released/README.md").read_text())[-1]


def main() -> int:
    """Returns the exit code of pytest."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter, allow_abbrev=False
    )
    parser.add_argument("--commit", default=last_release(), help="the release (default: %(default)s)")
    options, for_pytest = parser.parse_known_args()
    archive = subprocess.run(["git", "archive", options.commit, ":!src"], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        parser.error(f"git can't read the commit {options.commit}: {archive.stderr.decode().strip()}")
    with tempfile.TemporaryDirectory(prefix="raftfast-released-") as folder:
        subprocess.run(["tar", "-xf", "-"], input=archive.stdout, cwd=folder, check=True)
        Path(folder, "src").symlink_to(ROOT / "src")
        defaults = ["-q", "-rfE", "--tb=line", "--continue-on-collection-errors", "-o", f"testpaths={PUBLIC_TESTS}"]
        return subprocess.call([sys.executable, "-m", "pytest", *defaults, *for_pytest], cwd=folder)


if __name__ == "__main__":
    sys.exit(main())
