"""The state machine of examples/sqlite_table.py. tests/processes/test_examples.py kills its processes."""

from __future__ import annotations

import json
import random
import runpy
import shutil
import sqlite3
import tempfile
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from raftfast.testing import Faults
from strict import StrictSimulation

Table = runpy.run_path(str(Path(__file__).parents[2] / "examples" / "sqlite_table.py"))["Table"]


def new_table(parent: Path) -> Any:
    return Table(Path(tempfile.mkdtemp(dir=parent)))


def rows(table: Any) -> Any:
    return table.select("SELECT * FROM items ORDER BY key")


def digest(table: Any) -> bytes:
    return repr(rows(table)).encode()


def some_rows(rng: random.Random) -> bytes:
    return json.dumps({str(rng.randrange(20)): str(rng.random()) for _ in range(3)}).encode()


@pytest.mark.medium
def test_table_survives_the_simulator(tmp_path: Path) -> None:
    faults = Faults(crash=0.5, compact=0.5)
    StrictSimulation(
        1, 3, state_machine=partial(new_table, tmp_path), command=some_rows, digest=digest, faults=faults
    ).run()


def test_snapshot_lacks_later_commands_and_restore_replaces_all_rows(tmp_path: Path) -> None:
    table = Table(tmp_path)
    table.apply(1, b'{"a": "old"}')
    pieces = table.snapshot()
    table.apply(2, json.dumps({"a": "new", "b": "x" * 5_000_000}).encode())  # enough for a checkpoint
    table.restore(list(pieces))
    assert rows(table) == [("a", "old", 1)]
    assert len(list(tmp_path.rglob("*.db"))) == 1


def test_start_removes_only_the_former_database(tmp_path: Path) -> None:
    running = Table(tmp_path / "running")
    running.apply(1, b'{"a": "old"}')
    killed = shutil.copytree(running.folder, tmp_path / "killed")
    (killed / "notes").touch()
    table = Table(killed)
    assert rows(table) == []
    assert list(killed.rglob("*.db")) == [table.database.path]
    assert (killed / "notes").exists()


def test_second_start_leaves_the_database_of_a_running_member(tmp_path: Path) -> None:
    table = Table(tmp_path)
    table.apply(1, b'{"a": "old"}')
    assert rows(Table(tmp_path)) == []
    table.restore(list(table.snapshot()))
    assert rows(table) == [("a", "old", 1)]


def test_refused_snapshot_leaves_the_rows(tmp_path: Path) -> None:
    table = Table(tmp_path)
    table.apply(1, b'{"a": "old"}')
    with pytest.raises(sqlite3.DatabaseError):
        table.restore([b"no database" * 1000])
    assert rows(table) == [("a", "old", 1)]


@pytest.mark.parametrize("value", [None, [], 1 << 70, "\ud800"], ids=ascii)
def test_bad_command_changes_nothing_and_stops_no_node(tmp_path: Path, value: object) -> None:
    table = Table(tmp_path)
    with pytest.raises((sqlite3.Error, OverflowError, ValueError)):
        table.apply(1, json.dumps({"a": "good", "b": value}).encode())
    assert rows(table) == []


@pytest.mark.parametrize(
    "change",
    [
        "ALTER TABLE items ADD COLUMN extra CHECK (json_type(value) = 'object')",
        "ALTER TABLE items RENAME COLUMN version TO revision",
        "CREATE TRIGGER large AFTER INSERT ON items BEGIN SELECT zeroblob(1 << 40); END",
        "CREATE TRIGGER mismatch AFTER INSERT ON items BEGIN UPDATE items SET rowid = 'text'; END",
    ],
)
def test_error_that_all_members_get_from_a_changed_schema_stops_no_node(tmp_path: Path, change: str) -> None:
    table = Table(tmp_path)
    table.select(change)
    with pytest.raises(sqlite3.Error):
        table.apply(1, b'{"a": "{}", "b": "{oops"}')
    assert rows(table) == []


def test_deeply_nested_command_stops_no_node(tmp_path: Path) -> None:
    with pytest.raises((ValueError, sqlite3.ProgrammingError)):
        Table(tmp_path).apply(1, b'{"a": %b%b}' % (b"[" * 20_000, b"]" * 20_000))


def test_full_database_raises_the_error_that_stops_a_node(tmp_path: Path) -> None:
    table = Table(tmp_path)
    table.select("PRAGMA max_page_count = 5")
    with pytest.raises(OSError, match="full"):
        table.apply(1, json.dumps({"a": "x" * 100_000}).encode())
