"""How a replica replaces a failed primary, in virtual time (PROTOCOL 10)."""

from __future__ import annotations

import pytest

from raftfast import DataPlane
from raftfast.core.metadata.entries import Failover, NodeInfo, SetReplicaOf, SlotChange
from raftfast.core.metadata.members import ClusterMember
from raftfast.messages import AppendEntries, Message
from wiring import Host, Wiring


class Data(DataPlane):
    """A data plane whose offset the test sets. It records for how long writes are paused."""

    def __init__(self, offset: int) -> None:
        self.at = offset
        self.pauses: list[float] = []

    def offset(self) -> int:
        return self.at

    def pause_writes(self, seconds: float) -> None:
        self.pauses.append(seconds)


class Follower(Data):
    """A data plane that drops its data when it gets another primary."""

    def follow(self, primary: ClusterMember) -> None:
        self.at = 0


def replicate(world: Wiring, replica: str, primary: str) -> None:
    state, (mine, theirs) = world.leader.member.state, (world[replica], world[primary])
    epochs = [state.shard_epoch(host.shard) for host in (mine, theirs)]
    world.done(world.leader.entry(SetReplicaOf(mine.id, mine.shard, epochs[0], theirs.id, theirs.shard, epochs[1])))


def shard(primary: str = "p", **offsets: int) -> Wiring:
    """Returns a cluster that `a` leads. `primary` has the slots 0 to 9. The others of `p`, `q` and `r` replicate it."""
    world = Wiring("apqr")
    world.form("apqr")
    for name, offset in ({primary: 100, "p": 100, "q": 100, "r": 100} | offsets).items():
        world[name].member.roles.data_plane = Data(offset)
    world.done(world["a"].entry(SlotChange(None, 0, world[primary].id, 0, ((0, 9),))))
    for name in sorted({"p", "q", "r"} - {primary}):
        replicate(world, name, primary)
    world.run(1.0)
    return world


def owner(world: Wiring) -> Host | None:
    """Returns the owner of slot 0 in the state of the leader."""
    return next((host for host in world.hosts.values() if host.id == world.leader.member.state.owner_of(0)), None)


@pytest.mark.medium
def test_replica_with_the_most_data_replaces_a_failed_primary() -> None:
    for offsets, expected in (({"q": 90, "r": 95}, "r"), ({"q": 95, "r": 90}, "q"), ({}, "q")):
        world = shard(**offsets)
        world.run(5.0)
        assert owner(world) is world["p"]
        world["p"].crash()
        world.until(lambda world=world: owner(world) is not world["p"])
        assert owner(world) is world[expected]
        state = world.leader.member.state
        assert state.replicas_of(world[expected].id) == sorted(
            {world[name].id for name in "pqr"} - {world[expected].id}
        )
        before = state.shard_epoch(world["p"].shard)
        world["p"].start()
        world.run(5.0)
        assert owner(world) is world[expected]
        assert state.shard_epoch(world["p"].shard) == before
        assert world["p"].member.state == state


@pytest.mark.medium
def test_deposed_leader_does_not_repeat_its_failover_when_the_primary_has_recovered() -> None:
    """The old leader had only lost its own link with the primary, which has more data than the replicas."""
    world = shard(q=90, r=95)
    a = world["a"]

    def is_failover(sender: Host, to: Host, message: Message) -> bool:
        return (
            sender is a and isinstance(message, AppendEntries) and any(b" FAILOVER " in each for each in message.lines)
        )

    world.held = is_failover
    world.part("a", "p")
    world.until(lambda: world.is_kept(AppendEntries, "r"))
    world.isolate("a")
    others = [world[name].member for name in "pqr"]
    world.until(lambda: any(each.raft.is_leader for each in others))
    world.until(lambda: not any(each.state.nodes[world["p"].id].failed for each in others))
    world.heal()
    world.release()
    world.run(10.0)
    assert not world.leader.member.state.nodes[world["p"].id].failed
    assert owner(world) is world["p"]


@pytest.mark.medium
def test_replica_without_data_or_with_nofailover_does_not_take_over() -> None:
    world = shard(q=0, r=90)
    r = world["r"].member.identity
    world.done(world["r"].entry(NodeInfo(r.node_id, r.info_text, True)))
    world["p"].crash()
    world.until(lambda: world.leader.member.state.nodes[world["p"].id].failed)
    world.run(5.0)
    assert owner(world) is world["p"]
    world["q"].member.roles.data_plane = Data(1)
    world.until(lambda: owner(world) is world["q"])


def test_new_leader_knows_that_the_failed_primary_had_data() -> None:
    world = shard("a", p=0, q=0, r=0)
    world["a"].crash()
    world.until(lambda: any(world[name].member.raft.is_leader for name in "pqr"))
    world.run(5.0)
    assert world.leader.member.state.nodes[world["a"].id].failed
    assert owner(world) is world["a"]


def test_all_members_learn_that_a_replica_has_lost_its_data() -> None:
    world = shard()
    world["q"].member.roles.data_plane = Data(0)
    world.run(1.0)
    assert all(host.member.repl_offsets[world["q"].id] == 0 for host in world.hosts.values())


@pytest.mark.medium
def test_empty_replica_does_not_take_over_after_a_restart_of_all_members() -> None:
    """All have forgotten that the primary had data. It would come back as a replica, and copy the empty state."""
    world = shard(q=0, r=0)
    for host in world.hosts.values():
        host.crash()
    world.start("aqr")
    world.until(lambda: any(world[name].member.raft.is_leader for name in "aqr"))
    world.until(lambda: world.leader.member.state.nodes[world["p"].id].failed)
    world.run(5.0)
    assert owner(world) is world["p"]
    world["r"].member.roles.data_plane = Data(90)
    world.until(lambda: owner(world) is world["r"])


def test_replica_without_data_takes_over_if_the_primary_had_none_either() -> None:
    world = shard("a", a=0, p=0, q=0, r=0)
    world["a"].crash()
    world.until(lambda: any(world[name].member.raft.is_leader for name in "pqr"))
    world.until(lambda: owner(world) is world["p"])


def test_replica_does_not_take_over_with_the_data_of_its_former_shard() -> None:
    """It would own the slots without having any of their keys."""
    world = Wiring("apqr")
    world.form("apqr")
    for name, offset in {"a": 0, "p": 900, "q": 0, "r": 5000}.items():
        world[name].member.roles.data_plane = Follower(offset)
    world.done(world["a"].entry(SlotChange(None, 0, world["p"].id, 0, ((0, 9),))))
    world.run(1.0)
    world["p"].crash()
    world.until(lambda: world.leader.member.state.nodes[world["p"].id].failed)
    replicate(world, "r", "p")
    world.run(5.0)
    assert owner(world) is world["p"]
    assert not any(world[name].member.repl_offsets.get(world["r"].id) for name in "aqr")
    world["r"].member.roles.data_plane.at = 1  # type: ignore[attr-defined]
    world.until(lambda: owner(world) is world["r"])


def test_lagging_replica_hears_that_its_primary_leads_another_shard() -> None:
    """A data plane copies only within its shard, so it would never copy again without this call."""
    world = shard()
    leader, old, lagging, heir = (world[name] for name in "apqr")
    followed: list[ClusterMember] = []
    lagging.member.roles.data_plane.follow = followed.append  # type: ignore[method-assign]
    world.isolate("q")
    state = leader.member.state
    first = old.shard
    second = "5" * 40
    world.done(leader.entry(Failover(heir.id, old.id, first, state.shard_epoch(first))))
    world.done(leader.entry(SetReplicaOf(old.id, first, state.shard_epoch(first), None, second, 0)))
    epochs = [state.shard_epoch(each) for each in (first, second)]
    world.done(leader.entry(SetReplicaOf(lagging.id, first, epochs[0], old.id, second, epochs[1])))
    world.heal()
    world.run(2.0)
    assert [(primary.id, primary.shard_id) for primary in followed] == [(old.id, second)]


@pytest.mark.medium
@pytest.mark.parametrize("by_snapshot", [False, True])
def test_lagging_replica_hears_that_its_primary_was_replaced_and_has_returned(by_snapshot: bool) -> None:
    """The primary may have other data by then, so a failover must not trust the replica's offset."""
    world = shard()
    leader, old, lagging, heir = (world[name] for name in "apqr")
    data = lagging.member.roles.data_plane = Follower(100)
    world.isolate("q")
    for new, replaced in (heir, old), (old, heir):
        world.done(leader.entry(Failover(new.id, replaced.id, old.shard, leader.member.state.shard_epoch(old.shard))))
    if by_snapshot:
        leader.member.raft.log.trim_to(leader.member.raft.last_applied)
    world.heal()
    world.run(2.0)
    assert lagging.member.state == leader.member.state
    assert data.offset() == 0


def test_replica_keeps_its_data_if_another_node_joins_its_shard() -> None:
    world = shard()
    data = world["q"].member.roles.data_plane = Follower(100)
    replicate(world, "a", "p")
    world.run(1.0)
    assert data.offset() == 100


def test_primary_is_not_told_to_lead_again_after_a_snapshot_in_which_its_shard_has_grown() -> None:
    world = shard()
    led: list[ClusterMember] = []
    world["p"].member.roles.data_plane.lead = led.append  # type: ignore[method-assign]
    world.isolate("p")
    replicate(world, "a", "p")
    raft = world["a"].member.raft
    raft.log.trim_to(raft.last_applied)
    world.heal()
    world.run(2.0)
    assert world["p"].member.state == world["a"].member.state
    assert led == []
