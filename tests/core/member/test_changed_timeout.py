"""A node timeout that is changed while the node runs applies to everything that begins afterwards."""

from __future__ import annotations

import pytest

from raftfast import Config
from raftfast.core.metadata.entries import SlotChange
from raftfast.errors import Expired
from raftfast.runtime.net import LinkStats, PeerAuth
from raftfast.runtime.net.strangers import Strangers
from wiring import Wiring


@pytest.mark.parametrize("steady", [True, False])
def test_proposals_wait_for_three_of_the_new_timeouts(steady: bool) -> None:
    world = Wiring("a", steady=steady)
    host = world["a"]
    world.done(host.propose(b"opens the session"))
    world.config.change_node_timeout(4.0)
    world.run(1.0)
    host.disk_held = True
    tokens = [host.propose(b"x")]
    world.flow()
    tokens.append(host.entry(SlotChange(None, 0, host.id, 0, ((1, 1),))))
    world.run(11.0)
    assert not any(token.answered for token in tokens)
    world.run(2.0)
    assert all(isinstance(token.error, Expired) for token in tokens)


async def test_strangers_get_the_new_timeout() -> None:
    config = Config(node_timeout=0.3)
    strangers = Strangers(PeerAuth.by_secrets((b"k" * 32,)), config, LinkStats())
    config.change_node_timeout(2.0)
    assert strangers.timeout == 2.0
