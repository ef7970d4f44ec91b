"""A leader hands over if most voters can't connect to it, although its own links work (PROTOCOL 10)."""

from __future__ import annotations

import pytest

from raftfast.messages import Module, TimeoutNow
from wiring import Host, Wiring

T = 1.0


class Firewalled(Wiring):
    refused: frozenset[str] = frozenset()

    def connect(self, host: Host, target: str, address: tuple[str, int]) -> None:
        if any(pair[0] == host.name and self.is_at(self[pair[1]], address) for pair in self.refused):
            host.driver.dial_failed(target, "refused")
        else:
            super().connect(host, target, address)


def refusing(names: str, pairs: str) -> Firewalled:
    """Returns a cluster that `a` leads. With the pair `ba`, `b` can't connect to `a`."""
    world = Firewalled(names)
    world.form(names)
    world.refused = frozenset(pairs.split())
    for pair in pairs.split():
        world.cut(world[pair[0]].member.links.outbound[world[pair[1]].id].link)
    world.passed.clear()
    return world


def attempts(world: Wiring) -> int:
    return sum(isinstance(message, TimeoutNow) for *_, message in world.passed)


@pytest.mark.medium
@pytest.mark.parametrize(("names", "pairs"), [("abc", "ba ca"), ("abcde", "ca da ea")])
def test_majority_that_cannot_connect_gets_a_new_leader_and_loses_no_call(names: str, pairs: str) -> None:
    world = refusing(names, pairs)
    world.done(world["c"].propose(b"x"))
    world.run(10 * T)
    assert world.leader.name + "a" in world.refused
    assert attempts(world) == 1


@pytest.mark.medium
@pytest.mark.parametrize(("names", "pairs"), [("abc", "ba"), ("abcde", "ba ca"), ("ab", "ba"), ("abc", "ba ca bc cb")])
def test_leader_stays_if_its_followers_would_not_do_better(names: str, pairs: str) -> None:
    world = refusing(names, pairs)
    world.run(10 * T)
    world.done(world["a"].propose(b"x"))
    world.until(lambda: world["b"].machine.applied == [b"x"])
    assert attempts(world) == 0


def test_port_that_opens_again_soon_costs_no_election() -> None:
    world = refusing("abc", "ba ca")
    world.run(1.5 * T)
    world.refused = frozenset()
    world.run(5 * T)
    assert attempts(world) == 0


def test_notices_of_different_times_do_not_add_up() -> None:
    world = refusing("abc", "ba")
    world.run(3 * T)
    world.refused = frozenset({"ca"})
    world.cut(world["c"].member.links.outbound[world["a"].id].link)
    world.run(5 * T)
    assert attempts(world) == 0


def test_leader_serves_between_attempts_that_fail() -> None:
    world = refusing("abc", "ba ca")
    world.held = lambda sender, to, message: isinstance(message, TimeoutNow)
    world.until(lambda: not world["a"].member.raft.accepts_proposals)
    world.run(2.2 * T)
    assert world["a"].member.raft.accepts_proposals
    world.until(lambda: not world["a"].member.raft.accepts_proposals)


def test_valkey_leader_gets_no_notice() -> None:
    world = refusing("abc", "ba")
    world["b"].member.links.inbound[world["a"].id].is_valkey = True
    world.run(3 * T)
    assert not any(isinstance(message, Module) for *_, message in world.passed)
