"""Tests of docs/testing.md: its examples pass, and its tables agree with the code."""

from __future__ import annotations

import re
from dataclasses import fields

import pytest
from user_pytest import ROOT, UserPytest

from raftfast.testing import Faults, SimulatedNode, Simulation
from raftfast.testing.workload import Operation

TEXT = (ROOT / "docs" / "testing.md").read_text(encoding="utf-8")


@pytest.mark.slow
def test_examples_in_the_document_pass(user: UserPytest):
    """The examples have one fixed seed and short runs. test_simulation tries new seeds."""
    user.write("test_page.py", "\n\n".join(re.findall(r"^```python\n(.*?)^```", TEXT, re.MULTILINE | re.DOTALL)))
    done = user.run("--raft-seed-count", "1", RAFTFAST_SIM_SEED="11")
    assert done.outcomes == {"passed": 12}, done.stdout


@pytest.mark.slow
def test_document_names_all_options_of_the_plugin(user: UserPytest):
    named = set(re.findall(r"--raft-[a-z-]+", TEXT))
    assert named == set(re.findall(r"--raft-[a-z-]+", user.run("--help").stdout))


def test_each_fault_has_a_row_with_its_default():
    rows = {row[0]: row[1] for row in re.findall(r"^\| `(\w+)` \|(.*)\|$", TEXT.split("## Faults")[1], re.MULTILINE)}
    for field in fields(Faults):
        assert field.name in rows, f"{field.name} is missing"
        last = rows[field.name].split("|")[-1].strip()
        assert float(last) == field.default if re.fullmatch(r"[\d.]+", last) else field.default == 0.0


@pytest.mark.parametrize(("part", "kind"), [("of a simulation", Simulation), ("of a node", SimulatedNode)])
def test_steps_in_the_tables_exist(part: str, kind: type):
    table = TEXT.split(f"| {part} |")[1].split("\n\n")[0]
    named = {name for row in re.findall(r"^\| (.*?) \|", table, re.MULTILINE) for name in re.findall(r"`(\w+)", row)}
    assert len(named) > 7
    made = vars(Simulation(1, 1)) if kind is Simulation else {}
    assert [name for name in named if not hasattr(kind, name) and name not in made] == []
    assert {"answer", "index", "error", "state"} <= set(dir(Operation)) | set(Operation.__init__.__code__.co_names)


def test_readme_and_architecture_link_to_the_document():
    for path in ("README.md", "docs/internals/architecture.md"):
        assert "testing.md)" in (ROOT / path).read_text(encoding="utf-8")
