"""The two tables of message types agree."""

from __future__ import annotations

from raftfast.core.member.member import _HANDLERS
from raftfast.core.replication.message_table import TRAFFIC
from raftfast.messages import Hello, Hi


def test_each_message_but_the_greetings_has_a_handler() -> None:
    assert _HANDLERS.keys() == TRAFFIC.keys() - {Hello, Hi}
