"""The scenarios for whole clusters in tests/scenarios.md that have no other test, in virtual time."""

from __future__ import annotations

import itertools

import pytest

from raftfast.core.metadata.entries import AddVoter, DelVoter, SetReplicaOf
from wiring import Host, Wiring


def voters(world: Wiring) -> str:
    """Returns the names of the voters, as the leader sees them."""
    return "".join(name for name, host in world.hosts.items() if host.id in world.leader.member.raft.voters)


@pytest.mark.medium
def test_cluster_has_max_voters_and_keeps_voters_that_were_added_by_hand() -> None:
    world = Wiring("abcde", max_voters=3)
    for name in "bcde":
        world.done(world["a"].meet(world[name]))
    world.run(5.0)
    assert voters(world) == "abc"
    world["c"].up = False  # stopped, not gone: its place stays its own
    world.run(5.0)
    assert voters(world) == "abc"
    world["c"].up = True
    world.run(1.0)
    world.done(world["a"].entry(AddVoter(world["d"].id)))
    world.run(5.0)
    assert voters(world) == "abcd"
    world["a"].crash()
    world.until(lambda: any(host.up and host.member.raft.is_leader for host in world.hosts.values()))
    world.done(world.leader.entry(AddVoter(world["e"].id)))
    world["a"].start()
    world.run(5.0)
    assert voters(world) == "abcde"
    for name in "abc":
        world.done(world["e"].entry(DelVoter(world[name].id)))
    world.run(5.0)
    assert len(voters(world)) == 3, "a learner takes the place"


@pytest.mark.medium
def test_two_nodes_can_meet_even_if_their_links_break_at_any_moment() -> None:
    for lost in itertools.count():
        world, numbers = Wiring("ab"), itertools.count()

        def breaks(sender: Host, to: Host, message: object, *, world=world, numbers=numbers, lost=lost) -> bool:
            if next(numbers) != lost:
                return False
            world.closing += [(link, "broken") for link in world.ends]
            return True

        world.held = breaks
        for _ in range(3):  # the second one may meet a node that gives up the first one in that moment
            token = world["a"].meet(world["b"])
            world.until(lambda token=token: token.answered)
            if token.ok:
                break
        assert token.ok, token.error
        world.until(lambda world=world: all(len(host.member.raft.voters) == 2 for host in world.hosts.values()))
        if not world.kept:
            break
    assert lost > 5, "all of it came through"


def test_shards_are_equal_on_all_members_and_after_a_restart() -> None:
    world = Wiring("abcd")
    world.form("abcd")
    for replica, primary in ("ca", "db"):
        state, (mine, theirs) = world["a"].member.state, (world[replica], world[primary])
        epochs = state.shard_epoch(mine.shard), state.shard_epoch(theirs.shard)
        world.done(mine.entry(SetReplicaOf(mine.id, mine.shard, epochs[0], theirs.id, theirs.shard, epochs[1])))
    world.run(1.0)
    shards = world["a"].member.state.view().shards
    assert sorted(shards.values()) == sorted([(world["a"].id, world["c"].id), (world["b"].id, world["d"].id)])
    for host in world.hosts.values():
        host.crash()
    world.start("abcd")
    world.until(lambda: any(host.member.raft.is_leader for host in world.hosts.values()))
    world.run(1.0)
    assert all(host.member.state.view().shards == shards for host in world.hosts.values())
