"""Tests of docs/testing.md: its examples pass, and it and the reference agree with the code."""

from __future__ import annotations

import re
from dataclasses import fields
from datetime import UTC, datetime
from pathlib import Path

import pytest
import time_machine
from user_pytest import ROOT, UserPytest

from node_cluster import CONFIG, PATIENCE
from raftfast import blocking
from raftfast.testing import BlockingCluster, Faults, SimulatedNode, Simulation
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


@pytest.mark.medium
@pytest.mark.parametrize(("year", "tick"), [(2001, False), (2090, True)])
def test_running_cluster_works_while_time_machine_sets_the_date(tmp_path: Path, year: int, tick: bool):
    assert "`time-machine`" in TEXT
    with BlockingCluster(directory=tmp_path, config=CONFIG) as cluster, blocking.timeout(PATIENCE):
        node = cluster.followers()[0]
        visits = node.dict("visits", datetime)

        def visit(name: str) -> None:
            with visits.transaction(lease=lease) as t:
                t.set(name, datetime.now(UTC), ttl=1000)
                t.set("brief", datetime.now(UTC), ttl=0.01)
            node.wait_for(lambda: "brief" not in visits)
            lease.check()

        with node.lock("visits", ttl=1000) as lease:
            visit("before")
            with time_machine.travel(datetime(year, 6, 1, tzinfo=UTC), tick=tick):
                visit("during")
            visit("after")
        assert visits.keys() == ["before", "during", "after"]
        assert visits["during"].year == year


def test_the_reference_describes_each_fault():
    assert [field.name for field in fields(Faults) if f"`{field.name}`" not in Faults.__doc__] == []


@pytest.mark.parametrize("kind", [Simulation, SimulatedNode])
def test_the_reference_describes_the_steps(kind: type):
    reference = (ROOT / "docs" / "reference" / "testing.md").read_text(encoding="utf-8")
    (line,) = re.findall(rf"testing\.{kind.__name__}`\]\S+: ([^-]+)", reference)
    assert [name for name in re.findall(r"\w+", line) if not getattr(kind, name).__doc__] == []
    assert {"answer", "index", "error", "state"} <= set(dir(Operation)) | set(Operation.__init__.__code__.co_names)
