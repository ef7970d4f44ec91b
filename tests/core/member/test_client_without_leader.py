"""A client that knows of no leader keeps its commands (PROTOCOL 17.3). In virtual time."""

from __future__ import annotations

import pytest

from client_wiring import ClientHost, cluster_with_client
from raftfast.errors import Dropped
from raftfast.messages import AppendEntries
from wiring import Wiring


def without_leader(*, steady: bool = True) -> tuple[Wiring, ClientHost]:
    """Returns a cluster whose leader is down and whose followers are apart. The client has just learned of that."""
    world, client = cluster_with_client("b", steady=steady)
    world.done(client.propose(b"before"))
    world.isolate("c")
    world["a"].crash()
    world.until(lambda: client.member.raft.leader_id is None)
    assert client.member.request_link is not None
    return world, client


def deny_leader(client: ClientHost) -> None:
    """Lets the client poll now, and answers that no leader is known."""
    member = client.member
    for source in list(member.upstreams.by_link.values()):
        member._poll(source)
        member.orders.sends.pop()
        member.on_messages(source.info.link, [source.offer._replace(leader_id=None).encode()], client.clock())


@pytest.mark.medium
@pytest.mark.parametrize("steady", [False, True])
def test_calls_in_an_outage_have_no_effect(steady: bool) -> None:
    world, client = without_leader(steady=steady)
    calls = []
    for _ in range(10):
        calls.append(client.propose(b"dropped"))
        world.run(0.4)
    world.run(3.0)
    assert all(isinstance(call.error, Dropped) and not call.error.may_take_effect for call in calls)
    world.heal()
    world.until(lambda: client.member.raft.leader_id is not None)
    world.done(client.propose(b"after"))
    assert b"dropped" not in client.machine.applied


def test_command_does_not_wait_for_the_next_poll_after_an_election() -> None:
    world, client = without_leader()
    world.held = lambda sender, to, message: isinstance(message, AppendEntries)
    world.apart.remove(frozenset("bc"))
    world.until(lambda: bool(world.kept))
    deny_leader(client)
    call = client.propose(b"waits")
    world.settle()
    world.release()
    world.done(world["b"].propose(b"of the member"))
    world.run(0.02)  # the member collects entries for its clients
    assert call.ok


def test_client_asks_for_a_leader_at_its_next_heartbeat() -> None:
    world, client = cluster_with_client("b")
    deny_leader(client)
    assert client.member.upstreams.current.poll_at <= world.now + world.config.heartbeat_interval


def test_client_that_stops_during_an_election_leaves_its_commands_with_its_member() -> None:
    world, client = without_leader()
    for _ in range(4):  # more than a turn sends
        client.propose(b"x" * 600_000)
    client.propose(b"not awaited")
    world.settle()
    client.member.say_goodbye()
    world.settle()
    client.crash()
    world.heal()
    world.until(lambda: b"not awaited" in world["b"].machine.applied)
