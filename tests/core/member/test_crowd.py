"""A leader of a hundred members: its work grows only linearly, and it builds replies once."""

from __future__ import annotations

import sys
from collections.abc import Callable
from types import FrameType

import pytest
from crowd import Crowd, client_of

from raftfast.core.metadata.entries import NodeInfo, SlotChange
from raftfast.runtime.ready import waits_for
from raftfast.valkey.server import cluster_views
from raftfast.valkey.server.request_parser import Parts

pytestmark = pytest.mark.medium


def calls_of(work: Callable[[], object]) -> int:
    """Returns how many Python functions `work` calls."""
    count = 0

    def called(frame: FrameType, event: str, argument: object) -> None:
        nonlocal count
        count += event == "call"

    sys.setprofile(called)
    try:
        work()
    finally:
        sys.setprofile(None)
    return count


def test_work_of_a_leader_grows_linearly_with_the_number_of_members() -> None:
    costs = []
    for size in (25, 100):
        crowd = Crowd(size)
        for host in crowd.hosts.values():
            host.is_time_up = lambda began: False  # type: ignore[method-assign]  # the number of turns does not matter
        crowd.form()
        state, real = crowd.real.member.state, crowd.real
        assert (len(state.nodes), state.size) == (size, crowd.config.max_voters)
        crowd.run(1.0)
        beat = calls_of(lambda crowd=crowd: crowd.run(1.0))
        entry = SlotChange(None, 0, real.id, 0, ((0, 16383),))
        change = calls_of(lambda crowd=crowd, entry=entry: crowd.done(crowd.real.entry(entry)))
        assert state.covered()
        costs.append((beat, change, calls_of(lambda real=real: waits_for(real.member))))
    for few, many in zip(*costs, strict=True):
        assert many < 4.4 * few


def test_reply_is_built_once_per_change_for_each_kind_of_client() -> None:
    crowd = Crowd(100)
    crowd.form()
    real, client = crowd.real, client_of(crowd)
    crowd.done(real.entry(SlotChange(None, 0, real.id, 0, ((0, 16383),))))

    def again(*names: str) -> list[bytes]:
        """Checks that the replies for `names` are built anew. Returns all replies of the next call."""
        for name in names:
            reply = getattr(cluster_views, f"cluster_{name}")(client)
            assert isinstance(reply, Parts), "it was made before"
            assert b"".join(reply.pieces)
        return [getattr(cluster_views, f"cluster_{name}")(client) for name in ("nodes", "slots", "shards")]

    first = again("nodes", "slots", "shards")
    client.resp3 = True
    other = again("nodes", "slots", "shards")
    assert all(one is two for one, two in zip(again(), other, strict=True))
    client.resp3 = False
    assert all(one is two for one, two in zip(again(), first, strict=True))
    info = real.member.identity.info_text.replace("17000,", "17000,new.example")
    crowd.done(real.entry(NodeInfo(real.id, info, False)))
    assert all(b"new.example" in reply for reply in again("nodes", "slots", "shards"))
    client.port.endpoint_type = "hostname"
    assert b"$11\r\nnew.example\r\n:7000" in again("nodes", "slots", "shards")[1]
