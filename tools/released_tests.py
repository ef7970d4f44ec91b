"""Runs the tests of the last release against the installed package, and lists those that fail.

    python tools/released_tests.py [--commit COMMIT] [paths and options of pytest]

The tests come from git, and so do the examples and documents that they read. Without a path, the tests of the public
calls run. Each failure is a test of internals, a corrected wrong result, or a break that must be mended. If a test
fails only because an internal has moved, add that to `RENAMED`, so that the rest of the test runs.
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

RENAMED = {
    r"typed\.(router|own_state|compared|snapshot\w+|sizes|program_tables|watchdog)\b": r"typed.machine.\1",
    r"typed\.(versions|agreement_delay|client_programs|program_names)\b": r"typed.updates.\1",
    r"typed\.(command_code|code_in_force|spare)\b": r"typed.edits.\1",
}
"""Patterns for internal names of the last release, and their replacements. A public name must never be listed."""

FROM_THIS_CHECKOUT = ("src", "tests/support/wiring.py")
"""The package, and the tests' implementation of its internal `World`, which must match it."""


def adapt(folder: Path) -> None:
    """Makes the tests in `folder` use today's internals."""
    for file in folder.glob("tests/**/*.py"):
        text = file.read_text(encoding="utf-8")
        for pattern, replacement in RENAMED.items():
            text = re.sub(pattern, replacement, text)
        file.write_text(text, encoding="utf-8")
    for name in FROM_THIS_CHECKOUT:
        link = folder / name
        link.parent.mkdir(exist_ok=True)
        link.unlink(missing_ok=True)
        link.symlink_to(ROOT / name)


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
        adapt(Path(folder))
        defaults = ["-q", "-rfE", "--tb=line", "--continue-on-collection-errors", "-o", f"testpaths={PUBLIC_TESTS}"]
        return subprocess.call([sys.executable, "-m", "pytest", *defaults, *for_pytest], cwd=folder)


if __name__ == "__main__":
    sys.exit(main())
