"""The quick election after the links of a leader have ended, and the cases in which it must not happen (PROTOCOL 4)."""

from __future__ import annotations

import pytest

from raftfast.messages import AppendEntries, PreVoteRequest, VoteRequest
from wiring import Wiring


def cluster(names: str = "abc", **knobs: object) -> Wiring:
    world = Wiring(names, **knobs)  # type: ignore[arg-type]
    world.form(names)
    world.passed.clear()
    return world


def term(world: Wiring) -> int:
    return max(host.member.raft.current_term for host in world.hosts.values())


@pytest.mark.medium
@pytest.mark.parametrize("names", ["abc", "abcde"])
def test_first_write_after_a_crash_of_the_leader_waits_for_no_timeout(names: str) -> None:
    world = cluster(names)
    for _ in range(3):  # also one crash after the other
        leader, before = world.leader, term(world)
        leader.crash()
        write = next(host for host in world.hosts.values() if host.up).propose(b"x")
        world.flow()
        world.run(0.02)
        assert write.ok
        assert term(world) == before + 1
        world.run(0.3)
        leader.start()
        world.run(0.5)


def test_next_voter_campaigns_if_the_log_of_the_first_is_behind() -> None:
    world = cluster()
    world.held = lambda sender, to, message: (sender.name, to.name) == ("a", "b")
    world.done(world["a"].propose(b"x"))
    world["a"].crash()
    world.run(0.06)
    assert world.leader is world["c"]


def test_leader_stays_if_it_still_reaches_a_majority() -> None:
    world = cluster()
    before = term(world)
    world.part("a", "b")
    world.run(3.0)
    assert any(isinstance(message, PreVoteRequest) for _, _, message in world.passed)
    assert (world.leader, term(world)) == (world["a"], before)


@pytest.mark.parametrize("names", ["abc", "abcde"])
def test_links_that_return_during_the_election_cost_no_timeout(names: str) -> None:
    """The candidate has raised its term, which deposes the leader. But the others have newer entries by then."""
    world = cluster(names)
    before = term(world)
    world.held = lambda sender, to, message: isinstance(message, VoteRequest)
    world.isolate("a")
    write = world["a"].propose(b"x")
    world.flow()
    world.run(0.02)
    assert term(world) == before + 1
    world.heal()
    world.until(lambda: not world["a"].member.raft.is_leader)
    world.release()
    world.run(0.3)
    assert write.ok


def test_deposed_leader_leaves_its_successor_alone() -> None:
    world = cluster()
    before = term(world)
    world.isolate("a")
    world.run(0.1)
    world.held = lambda sender, to, message: to.name == "a" and isinstance(message, AppendEntries)
    world.heal()
    world.run(0.4)
    assert ("a", "c", PreVoteRequest) in [(sender, to, type(message)) for sender, to, message in world.passed]
    assert (world.leader, term(world)) == (world["b"], before + 1)


def test_one_closed_link_is_no_reason_to_campaign() -> None:
    world = cluster()
    for name in "bc":
        world.cut(world["a"].member.links.outbound[world[name].id].link)
    world.run(1.0)
    assert not any(isinstance(message, PreVoteRequest) for _, _, message in world.passed)


@pytest.mark.medium
@pytest.mark.parametrize("order", ["abc", "cba"])
def test_proxy_that_cuts_all_links_again_and_again_causes_no_election(order: str) -> None:
    """The links between the followers come back first."""
    world = cluster()
    before = term(world)
    for _ in range(10):
        for name in order:
            world.isolate(name)
        world.run(0.02)
        world.apart.remove(frozenset("bc"))
        world.run(0.3)
        world.heal()
        world.run(0.3)
    assert (world.leader, term(world)) == (world["a"], before)


@pytest.mark.medium
def test_proxy_that_cuts_the_links_of_each_leader_causes_one_election() -> None:
    world = cluster()
    before = term(world)
    for _ in range(40):
        world.isolate(world.leader.name)
        world.run(0.1)
        world.heal()
        world.run(0.9)
    assert term(world) == before + 1
    world.run(21.0)  # the members trust the end of links again
    world.leader.crash()
    world.run(0.06)
    assert term(world) == before + 2


def test_control_plane_waits_for_the_node_timeout() -> None:
    world = cluster(machine=lambda: None)
    world["a"].crash()
    world.run(0.8)
    assert not any(isinstance(message, PreVoteRequest) for _, _, message in world.passed)


def test_deposed_leader_of_a_control_plane_waits_for_the_node_timeout() -> None:
    world = cluster(machine=lambda: None)
    world["b"].member.raft.observe_term(term(world) + 1, world.now, None)
    world.until(lambda: not world["a"].member.raft.is_leader)
    world.run(0.6)
    assert not any(isinstance(message, PreVoteRequest) for _, _, message in world.passed)
