"""Checks that the tests named in tests/scenarios.md exist."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

pytestmark = pytest.mark.medium

TESTS = Path(__file__).parents[1]


def test_each_test_that_the_page_names_exists() -> None:
    text = (TESTS / "scenarios.md").read_text(encoding="utf-8")
    named = re.findall(r"`(test_\w+)(?:::(test_\w+))?`|`(\w+\.txt)`", text)
    assert len(named) > 50
    for file, test, story in named:
        (found,) = TESTS.rglob(story or f"{file}.py")
        assert f"def {test}(" in found.read_text(encoding="utf-8") or not test, test
