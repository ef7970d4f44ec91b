"""The mutation tool runs, and its change reaches the tests however the package is installed."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

TOOL = Path(__file__).resolve().parents[2] / "tools" / "mutations.py"


@pytest.mark.slow
def test_a_changed_commit_rule_is_noticed() -> None:
    tests = "tests/core/consensus/test_commit_rule.py"
    options = ["--only", "Leadership.maybe_commit#", "--every", "1000", "--tests", tests]
    done = subprocess.run([sys.executable, TOOL, "core/consensus/leading.py", *options], capture_output=True, text=True)
    assert done.stdout.startswith("0 of 1 mutants survived"), done.stdout + done.stderr
