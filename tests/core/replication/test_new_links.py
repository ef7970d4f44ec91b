"""A follower loses its links to the leader for a moment, and the leader stays (PROTOCOL 5.6 and 6.2)."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from raftfast.core.calls.pending import ClientSession
from raftfast.core.metadata.entries import AddVoter, SlotChange
from raftfast.errors import Rejected
from raftfast.messages import AppendEntries, Module, Propose, Reject, Unchanged
from wiring import Host, Token, Wiring


@pytest.fixture
def world() -> Wiring:
    """Returns a cluster that `a` leads. The session of `b` is open."""
    world = Wiring("abc")
    world.form("abc")
    world.done(world["b"].propose(b"first"))
    return world


def lose_with_links(world: Wiring, call: Callable[[Host], Token]) -> Token:
    """Makes a call on `b` that is lost with the links to the leader. Returns when `b` knows no leader."""
    b = world["b"]
    world.held = lambda sender, to, message: sender is b
    token = call(b)
    world.settle()
    assert world.kept
    world.part("a", "b")
    world.release()
    world.until(lambda: b.member.raft.leader_id is None, 0.5)
    return token


def link_before_heartbeat(world: Wiring) -> None:
    """Lets `b` connect to the leader, and only then hear from it."""
    a, b = world["a"], world["b"]
    world.held = lambda sender, to, message: to is b and isinstance(message, AppendEntries)
    world.heal()
    world.until(lambda: a.id in b.member.links.outbound)
    assert b.member.raft.leader_id is None
    world.release()


def break_repeatedly(world: Wiring, other: Host) -> None:
    """Cuts the link from `b` to another member five times, and waits each time until it is back."""
    outbound = world["b"].member.links.outbound
    for _ in range(5):
        world.cut(outbound[other.id].link)
        world.until(lambda: other.id in outbound)


def copies_of(world: Wiring, command: bytes) -> int:
    """Returns how many PROPOSE messages with the command have arrived."""
    return sum(isinstance(message, Propose) and command in message.entry for _, _, message in world.passed)


def propose_list(host: Host) -> Token:
    token = Token()
    proposals = host.member.proposals
    ((commands, size),) = proposals.intake.cut([b"one", b"two"])
    proposals.calls.enqueue(token, commands, size, host.clock(), as_list=True)
    return token


def propose_as_renewal(host: Host) -> Token:
    with host.member.proposals.calls.overtaking(host.clock()):
        return host.propose(b"renewal")


def forward_for_client(host: Host) -> Token:
    token = Token()
    key = ClientSession(host.member.new_session_id()).key(0)
    host.member.proposals.add_forwarded(key, b"APP " + key, token, host.clock())
    return token


CALLS: dict[str, Callable[[Host], Token]] = {
    "command": lambda host: host.propose(b"lost"),
    "list": propose_list,
    "renewal": propose_as_renewal,
    "client": forward_for_client,
    "read": Host.barrier,
    "change": lambda host: host.entry(SlotChange(None, 0, host.id, 0, ((0, 0),))),
}


@pytest.mark.medium
@pytest.mark.parametrize("kind", CALLS)
def test_call_is_sent_again_if_the_link_is_back_before_the_leader(world: Wiring, kind: str) -> None:
    term = world["a"].member.raft.current_term
    token = lose_with_links(world, CALLS[kind])
    link_before_heartbeat(world)
    world.done(token)
    assert world.leader.member.raft.current_term == term


def test_lost_command_goes_before_later_ones(world: Wiring) -> None:
    lose_with_links(world, CALLS["command"])
    later = world["b"].propose(b"later")
    link_before_heartbeat(world)
    world.done(later)
    assert world["b"].machine.applied == [b"first", b"lost", b"later"]


@pytest.mark.parametrize("knows_leader", [True, False])
def test_new_links_to_a_third_member_cause_no_copy(world: Wiring, knows_leader: bool) -> None:
    b = world["b"]
    world.held = lambda sender, to, message: to is b and isinstance(message, AppendEntries)
    token = b.propose(b"once")
    world.until(lambda: knows_leader or b.member.raft.leader_id is None)
    break_repeatedly(world, world["c"])
    assert (b.member.raft.leader_id is not None) == knows_leader
    assert not token.answered
    world.release()
    world.done(token)
    assert copies_of(world, b"once") == 1


def test_new_links_to_a_silent_leader_cause_one_copy_together(world: Wiring) -> None:
    a, b = world["a"], world["b"]
    token = lose_with_links(world, CALLS["command"])
    world.held = lambda sender, to, message: to is b and isinstance(message, AppendEntries)
    world.heal()
    world.until(lambda: a.id in b.member.links.outbound)
    break_repeatedly(world, a)
    world.release()
    world.done(token)
    assert copies_of(world, b"lost") == 1


def test_refusal_counts_while_the_follower_asks_for_pre_votes(world: Wiring) -> None:
    """The link of the answer stays, so the follower would not ask again."""
    b = world["b"]
    world.held = lambda sender, to, message: to is b and isinstance(message, (AppendEntries, Reject))
    token = b.entry(AddVoter("f" * 40))
    world.until(lambda: b.member.raft.leader_id is None)
    assert world.is_kept(Reject, "b")
    world.release()
    world.until(lambda: token.answered)
    assert isinstance(token.error, Rejected)


def test_unchanged_counts_while_the_follower_asks_for_pre_votes(world: Wiring) -> None:
    """Only Valkey's leaders send this answer."""
    a, b = world["a"], world["b"]
    entry = AddVoter(b.id)
    world.held = lambda sender, to, message: b in (sender, to) and isinstance(message, (AppendEntries, Module, Propose))
    token = b.entry(entry)
    world.until(lambda: b.member.raft.leader_id is None)
    world.post(a.member.links.inbound[b.id].link, Unchanged(b.member.raft.last_applied, entry.encode()))
    world.settle()
    assert token.ok
