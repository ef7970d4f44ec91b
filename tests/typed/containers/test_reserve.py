"""Which commands of the shared containers may use the reserve of a disk that is short of space."""

from __future__ import annotations

import pytest

from raftfast.typed.containers.reserve import RULES
from raftfast.typed.containers.tables.job_tables import JobTables
from raftfast.typed.machine.router import TABLES, Router


def is_accepted(command: bytes) -> bool:
    return Router(None).makes_room(TABLES + command)


def test_each_command_of_the_tables_has_a_rule() -> None:
    assert RULES.keys() == {verb.decode() for verb in JobTables()._inner.plan.commands}


@pytest.mark.parametrize("table", ["dict:x", "set:x", "counter:x"])
def test_write_of_user_data_is_refused_also_beside_a_deletion(table: str) -> None:
    deletion = (table, {}, {"old": None}, 0.0)
    addition = (table, {}, {"new": ""}, 0.0)
    assert is_accepted(JobTables.write.encode(*deletion))
    assert is_accepted(JobTables.write_counted.encode({}, [deletion]))
    assert not is_accepted(JobTables.write.encode(*addition))
    assert not is_accepted(JobTables.write_unchanged.encode({}, {}, [deletion, addition]))


def test_writes_that_renew_a_job_or_return_it_are_accepted() -> None:
    assert is_accepted(JobTables.write_all.encode([("taken:x", {"7": 9}, {}, 0.0), ("held:x", {}, {"7": "1.0"}, 5.0)]))
    assert is_accepted(JobTables.write.encode("later:x", {}, {"7": "the item"}, 5.0))


@pytest.mark.parametrize("command", [b"", b"\xff", b"write", b"write 1", b"write [1,2,3,4]", b"write_all []", b"other"])
def test_malformed_command_is_refused(command: bytes) -> None:
    assert not is_accepted(command)
