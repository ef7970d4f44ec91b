"""The manual's tables of arguments, settings, environment variables, metrics and examples agree with the code."""

from __future__ import annotations

import ast
import inspect
import os
import re
from dataclasses import fields
from pathlib import Path

import pytest

import raftfast
from raftfast import blocking, metrics
from raftfast.node.internals import engine_of
from raftfast.node.settings import environment

ROOT = Path(__file__).parents[2]
SETTINGS = [field.name for field in fields(raftfast.Config)]


def tables_of(page: str, heading: str) -> list[list[list[str]]]:
    """Returns the cells of the page's tables whose first column has this heading."""
    text = (ROOT / "docs" / page).read_text(encoding="utf-8")
    bodies = re.findall(rf"^\| {heading} \|.*\n\|-.*\n((?:\|.*\n)+)", text, re.MULTILINE)
    return [[line[2:-2].split(" | ") for line in body.splitlines()] for body in bodies]


def rows_of(page: str, heading: str) -> list[list[str]]:
    return [row for table in tables_of(page, heading) for row in table]


def names_in(rows: list[list[str]]) -> list[str]:
    return [name for row in rows for name in re.findall(r"`(\w+)`", row[0])]


def test_arguments_of_a_node_are_listed_with_their_defaults() -> None:
    rows = rows_of("reference/node.md", "argument")
    listed = {name: ast.literal_eval(row[1].strip("`")) for row in rows for name in names_in([row])}
    assert listed == {name: each.default for name, each in inspect.signature(raftfast.Node).parameters.items()}
    of_threads = {*inspect.signature(blocking.Node).parameters, *environment.NodeOptions.__annotations__}
    assert of_threads - {"options", "loop_factory"} == set(listed)


def test_settings_are_listed() -> None:
    listed = names_in(rows_of("limits.md", "setting") + rows_of("reference/config.md", "settings"))
    assert sorted(listed) == sorted(SETTINGS)


def test_variables_of_from_env_are_listed() -> None:
    listed = set(names_in(tables_of("reference/config.md", "variable")[0]))
    of_settings = {f"RAFTFAST_{name.upper()}" for name in SETTINGS}  # one row stands for all of them
    assert listed | of_settings == {f"RAFTFAST_{name.upper()}" for name in environment._PARSERS}


def test_other_variables_are_listed() -> None:
    source = "\n".join(file.read_text(encoding="utf-8") for file in (ROOT / "src").rglob("*.py"))
    of_from_env, others = map(names_in, tables_of("reference/config.md", "variable"))
    assert set(re.findall(r'"(RAFTFAST_\w+)"', source)) - set(of_from_env) == set(others)


def test_from_env_calls_no_listed_variable_ignored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    others = names_in(tables_of("reference/config.md", "variable")[1])
    monkeypatch.setattr(os, "environ", dict.fromkeys(others, "1"))
    raftfast.Node.from_env(tmp_path)
    assert caplog.messages == []


async def test_metrics_are_listed_with_their_types_and_labels(tmp_path: Path) -> None:
    async def clean_up() -> None:
        pass

    class Office(raftfast.State):
        jobs = raftfast.Outbox("jobs", str)

        @raftfast.command
        def work(self) -> None:
            pass

    async with raftfast.Node(tmp_path, state=Office()) as node:
        node.queue("jobs", str)
        node.every(60)(clean_up)
        for name in metrics._OF_COUNTERS:  # some appear only after their first event
            engine_of(node).member.count(name)
        families = list(metrics.NodeCollector(node).collect())
    exported = []
    for family in families:
        name = family.name + {"counter": "_total", "info": "_info"}.get(family.type, "")
        labels = ", ".join(family.samples[0].labels if family.type == "info" else vars(family)["_labelnames"])
        exported.append([f"`{name}{{{labels}}}`" if labels else f"`{name}`", family.type])
    assert sorted(row[:2] for row in rows_of("reference/metrics.md", "metric")) == sorted(exported)


def test_examples_are_listed() -> None:
    listed = [row[0][1 : row[0].index("]")] for row in rows_of("examples.md", "example")]
    examples = [*ROOT.glob("examples/*.py"), *(file.parent for file in ROOT.glob("examples/*/manage.py"))]
    assert sorted(listed) == sorted(each.name for each in examples)
