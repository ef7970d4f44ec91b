"""What links count, and how often their faults are logged."""

from __future__ import annotations

import logging

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from recorder import HELLO, Recorder, open_link

from raftfast.hot import wire
from raftfast.messages import Hello, Module, Publish, Unknown, Welcome
from raftfast.runtime.net.stats import _MAX_PEERS, FaultLog


async def test_link_counts_messages_by_type_and_payloads_in_bytes() -> None:
    """The counters must be the same however the received bytes are split."""
    came = [Welcome(), Publish(False, b"ch", b"hello"), Welcome(), Module(1, 2, b"abc"), Welcome()]
    data = b"".join(map(wire.encode, came)) + b"RAFT\x00\x00\x00\x0cWHAT"
    counts = []
    for size in (1, 7, len(data)):
        link, _ = open_link(Recorder())
        for start in range(0, len(data), size):
            link.data_received(data[start : start + size])
        assert link.send_many([Welcome(), HELLO])
        assert link.send(HELLO)
        counts.append(link.stats.counters())
        assert link.stats.messages_in == {Welcome: 3, Publish: 1, Unknown: 1, Module: 1}
        assert link.stats.messages_out == {Welcome: 1, Hello: 2}
        assert (link.stats.publish_bytes_in, link.stats.module_bytes_in) == (7, 3)
        link.close("enough")
    assert counts[0] == counts[1] == counts[2]
    assert counts[0]["messages_in"] == 6
    assert counts[0]["messages_in_Welcome"] == 3
    assert counts[0]["messages_out_Hello"] == 2
    assert all(isinstance(number, int) for number in counts[0].values())


def test_faults_of_a_peer_are_logged_once_per_interval_and_counted(caplog: pytest.LogCaptureFixture) -> None:
    faults = FaultLog()
    with caplog.at_level(logging.WARNING, logger="raftfast.net"):
        said = [faults.warn(peer, "bad", now) for peer, now in [("a", 0.0), ("a", 0.5), ("b", 0.5), ("a", 0.9)]]
        assert said == [True, False, True, False]
        assert faults.warn("a", "worse", 1.0)
        assert faults.warn("a", "worst", 2.0)
    texts = [record.getMessage() for record in caplog.records]
    assert texts == ["a: bad", "b: bad", "a: worse (2 more since the last line)", "a: worst"]


def test_control_characters_from_a_peer_are_escaped_in_the_log(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.WARNING, logger="raftfast.net"):
        FaultLog().warn("", "verb \x1b[2J\nforged: line", 0.0)
    assert [record.getMessage() for record in caplog.records] == [
        "unknown address: 'verb \\x1b[2J\\nforged: line'",
    ]


@pytest.mark.medium
@settings(max_examples=30)
@given(st.lists(st.tuples(st.integers(0, 3000), st.floats(0, 2)), max_size=50), st.integers(1, 3000))
def test_fault_log_remembers_a_limited_number_of_peers(steps: list[tuple[int, float]], flood: int) -> None:
    faults, now, last = FaultLog(), 0.0, dict[str, float]()
    logging.getLogger("raftfast.net").disabled = True
    try:
        for peer, pause in [*steps, *((number, 0.0) for number in range(flood)), *steps]:
            now += pause
            name = str(peer)
            if faults.warn(name, "bad", now):
                assert now - last.get(name, -10.0) >= 1.0
                last[name] = now
            assert len(faults._last_lines) <= _MAX_PEERS
    finally:
        logging.getLogger("raftfast.net").disabled = False


def test_full_fault_log_takes_new_peers_after_the_interval() -> None:
    faults = FaultLog()
    for number in range(_MAX_PEERS):
        assert faults.warn(str(number), "bad", 0.0)
        faults.warn(str(number), "bad", 0.1)
    assert not faults.warn("one more", "bad", 0.5)
    assert faults.warn("one more", "bad", 1.0)
