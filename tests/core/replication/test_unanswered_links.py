"""PROTOCOL 9: a member closes a link without answers. The kernel of a stopped process keeps such a link open."""

from __future__ import annotations

import pytest

from raftfast.messages import AppendEntriesAck, Hi, Message
from wiring import Wiring


@pytest.mark.parametrize(("caller", "answer"), [("b", Hi), ("a", AppendEntriesAck)])
def test_new_link_is_closed_after_half_a_timeout_without_an_answer(caller: str, answer: type[Message]) -> None:
    """A follower waits only for HI on its link to another follower. The leader also waits for AE_ACK."""
    world = Wiring("abc")
    world.form("abc")
    member = world[caller].member
    peer = world["c"]
    timeout = world.config.node_timeout
    world.run(timeout)
    world.held = lambda sender, to, message: sender is peer and isinstance(message, answer)
    world.cut(member.links.outbound[peer.id].link)
    world.until(lambda: world.is_kept(answer, caller))
    links = set(member.links.infos)
    world.run(0.35 * timeout)
    assert "links_silent" not in member.counters
    world.run(0.35 * timeout)
    assert member.counters.get("links_silent") == 1
    assert len(links - set(member.links.infos)) == 1
