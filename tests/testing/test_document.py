"""Tests of docs/testing.md: its examples pass, and it and the reference agree with the code."""

from __future__ import annotations

import re
from dataclasses import fields

import pytest
from user_pytest import ROOT, UserPytest

from raftfast.testing import Faults, SimulatedNode, Simulation
from raftfast.testing.checks.workload import Operation

TEXT = (ROOT / "docs" / "testing.md").read_text(encoding="utf-8")


@pytest.mark.slow
def test_examples_in_the_document_pass(user: UserPytest):
    """The examples have one fixed seed and short runs. test_simulation tries new seeds."""
    user.write("test_page.py", "\n\n".join(re.findall(r"^```python\n(.*?)^```", TEXT, re.MULTILINE | re.DOTALL)))
    done = user.run("--raft-seed-count", "1", RAFTFAST_SIM_SEED="11")
    assert done.outcomes == {"passed": 8}, done.stdout


@pytest.mark.slow
def test_document_names_all_options_of_the_plugin(user: UserPytest):
    named = set(re.findall(r"--raft-[a-z-]+", TEXT))
    assert named == set(re.findall(r"--raft-[a-z-]+", user.run("--help").stdout))


def test_the_reference_describes_each_fault():
    assert [field.name for field in fields(Faults) if f"`{field.name}`" not in Faults.__doc__] == []


@pytest.mark.parametrize("kind", [Simulation, SimulatedNode])
def test_the_reference_describes_the_steps(kind: type):
    reference = (ROOT / "docs" / "reference" / "testing.md").read_text(encoding="utf-8")
    (line,) = re.findall(rf"testing\.{kind.__name__}`\]\S+: ([^-]+)", reference)
    assert [name for name in re.findall(r"\w+", line) if not getattr(kind, name).__doc__] == []
    assert {"answer", "index", "error", "state"} <= set(dir(Operation)) | set(Operation.__init__.__code__.co_names)
