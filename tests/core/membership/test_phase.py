"""What a node is to its cluster after each event, in each phase (PROTOCOL 8)."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from raftfast.core.member import Phase
from raftfast.core.metadata.entries import NodeForget, NodeJoin
from raftfast.core.metadata.state import VerdictKind
from raftfast.hot import nodesconf
from raftfast.messages import AddMe, AppendEntriesAck, Hello, Hi, Meet, Message, Removed, Welcome
from raftfast.records import Address
from raftfast.runtime.ready import waits_for
from wiring import Host, Token, Wiring

OTHER = "f" * 40
ADDRESS = nodesconf.format_address(Address("10.0.0.9", 7000, 17000, "", {"tls-port": "0", "shard-id": "e" * 40}))


def node_in(phase: Phase) -> Host:
    """A node in this phase that hears no other node."""
    has_peers = phase in (Phase.FREE, Phase.FOUNDING)
    world = Wiring("ab" if has_peers else "a", peers="ab" if has_peers else "")
    if phase is Phase.FOUNDING:
        world.held = lambda sender, to, message: isinstance(message, AppendEntriesAck) and message.index == 2
        world.start("ab")
        world.run(0.3)
        world["a"].crash()
    elif phase is Phase.FREE:
        world.start("b")
    host = world["b" if has_peers else "a"]
    if phase in (Phase.MEMBER, Phase.FORGOTTEN):
        world.done(host.propose(b"x"))
    if phase is Phase.FORGOTTEN:
        host.member.lifecycle.on_forgotten(world.now)
    if phase is Phase.JOINING:
        host.member.lifecycle.become_joiner(None, world.now)
    assert host.member.phase is phase
    return host


def comes(message: Message) -> Callable[[Host], None]:
    """Another node sends the message: MEET on its own link, answers to a MEET on ours."""

    def happens(host: Host) -> None:
        member, now, link = host.member, host.wiring.now, 1_000_000
        target = None
        if not isinstance(message, Meet):
            member.meet(Token(), ("10.0.0.9", 17000), now)
            (target,) = member.meetings.asked
            member.meetings.asked[target].sent = True
        greeting = (Hello if target is None else Hi)(OTHER, ADDRESS, "-", 9)
        member.on_link_opened(link, target, "10.0.0.9", host.address.ip, now)
        member.on_messages(link, [greeting, message], now)

    return happens


def is_named(host: Host) -> None:
    """The applied state names this node and another one."""
    member = host.member
    for node_id, address in ((host.id, member.identity.text), (OTHER, ADDRESS)):
        member.state.apply(0, NodeJoin(node_id, address, False))
    member.lifecycle.join_if_listed(host.wiring.now)
    member.peers.publish_members()


def forgets_itself(host: Host) -> None:
    old = host.member.state.view()
    host.member.lifecycle.on_entry_applied(99, NodeForget(host.id, 0), VerdictKind.VALID, old, host.wiring.now)


def is_told_that_it_was_forgotten(host: Host) -> None:
    member, now = host.member, host.wiring.now
    member.on_link_opened(1_000_000, OTHER, "10.0.0.9", host.address.ip, now)
    member.on_messages(1_000_000, [Hi(OTHER, ADDRESS, "-", 9), Removed(99, 99)], now)


def hears_no_leader(host: Host) -> None:
    host.wiring.run(5.0)


EVENTS = {
    "meet": comes(Meet("singleton")),
    "add_me": comes(AddMe()),
    "welcome": comes(Welcome()),
    "named": is_named,
    "forget": forgets_itself,
    "removed": is_told_that_it_was_forgotten,
    "silence": hears_no_leader,
}

# A free node, and one that joins, are not in their own log: REMOVED may be older than their join. A founder waits for
# the others as long as necessary.
AFTER = {
    # phase: free       founding  joining  alone      member     forgotten
    "meet": "free       founding  joining  joining    member     forgotten",
    "add_me": "free     founding  joining  alone      member     forgotten",
    "welcome": "free    founding  joining  joining    member     forgotten",
    "named": "member    member    member   member     member     forgotten",
    "forget": "free     founding  joining  forgotten  forgotten  forgotten",
    "removed": "free    free      joining  forgotten  forgotten  forgotten",
    "silence": "free    founding  alone    alone      member     forgotten",
}


@pytest.mark.medium
@pytest.mark.parametrize("phase", Phase, ids=lambda phase: phase.value)
@pytest.mark.parametrize("trigger", EVENTS)
def test_each_event_in_each_phase(trigger: str, phase: Phase) -> None:
    host = node_in(phase)
    EVENTS[trigger](host)
    assert host.member.phase.value == AFTER[trigger].split()[list(Phase).index(phase)]


def test_a_joining_node_says_that_it_waits_to_be_added() -> None:
    assert waits_for(node_in(Phase.JOINING).member) == "waiting to be added to the cluster"
