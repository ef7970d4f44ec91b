"""From level 3, a closed session never opens again, and leaves nothing in the table."""

from __future__ import annotations

import pytest

from raftfast.core.metadata.session_table import EntryStatus, stamped_id
from raftfast.core.metadata.sessions import Sessions

OLD_ID = "f" * 40
"""A random id, as raftfast 0.2 makes them."""


def opened(table: Sessions, index: int, level: int = 3) -> str:
    client_id = stamped_id(f"{index:040x}", index - 1)
    assert table.open(client_id, index, level)
    return client_id


@pytest.mark.parametrize(("level", "opens_again"), [(2, True), (3, False)])
def test_late_copy_of_an_opening_after_many_sessions(level: int, opens_again: bool) -> None:
    table = Sessions(max_sessions=2)
    first = opened(table, 1, level)
    for index in range(2, 100):
        opened(table, index, level)
    table = Sessions.decode(table.copy().encode(), max_sessions=2)
    assert table.open(first, 100, level) is opens_again


def test_closed_session_leaves_only_the_floor() -> None:
    table = Sessions()
    client_id = opened(table, 7)
    table.close(client_id)
    assert table.status_of(client_id, 1) is EntryStatus.NOT_OPEN
    assert table.is_closed_for_good(client_id, 9)
    assert table.encode() == b"v3 0 0 0 7\n"
    opened(table, 9)


@pytest.mark.parametrize("closing_level", [2, 3])
def test_session_of_an_older_release_stays_closed(closing_level: int) -> None:
    table = Sessions(max_sessions=1)
    table.open(OLD_ID, 1, 2)
    opened(table, 2, closing_level)
    assert not table.open(OLD_ID, 3, 3)
    assert not table.open(OLD_ID, 4, 3)
    opened(table, 5)
