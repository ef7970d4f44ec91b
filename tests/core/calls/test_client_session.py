"""The window of sequence numbers that a client session must keep to (PROTOCOL 6.3)."""

from __future__ import annotations

from raftfast.core.calls.pending import ClientSession


def test_outstanding_sequence_number_never_leaves_the_window() -> None:
    """Members remember only the window of a session. Commands with older numbers might be applied twice, or never."""
    session = ClientSession("1" * 40)
    for _ in range(4):
        assert session.has_window(4)
        session.take_sequence()
    assert not session.has_window(4)
    session.done(2)
    assert not session.has_window(4), "1 is outstanding still"
    session.done(1)
    for _ in range(2):
        assert session.has_window(4)
        session.take_sequence()
    assert not session.has_window(4), "from 3 to 6"
