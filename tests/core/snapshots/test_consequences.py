"""A snapshot has the consequences of the entries that it replaces (PROTOCOL 7)."""

import pytest

from raftfast.core.member import Event
from raftfast.core.metadata.entries import DelVoter, SetReplicaOf, SlotChange
from raftfast.messages import Propose, ReplOffsets
from wiring import Host, Wiring

pytestmark = pytest.mark.medium


def control_plane() -> Wiring:
    world = Wiring("abcd", machine=lambda: None, trim_keep=1)
    world.form("abcd")
    return world


def move(world: Wiring, slot: int, source: Host | None, target: Host) -> None:
    state = world["a"].member.state
    epochs = [state.shard_epoch(state.shard_of(host.id) or "") if host else 0 for host in (source, target)]
    world.done(world["a"].entry(SlotChange(source and source.id, epochs[0], target.id, epochs[1], ((slot, slot),))))


def replicate(world: Wiring, replica: Host, primary: Host) -> None:
    state = world["a"].member.state
    own, target = (state.shard_of(host.id) or "" for host in (replica, primary))
    entry = SetReplicaOf(replica.id, own, state.shard_epoch(own), primary.id, target, state.shard_epoch(target))
    world.done(world["a"].entry(entry))


def return_by_snapshot(world: Wiring, host: Host) -> None:
    world.run(5.0)
    for slot in range(1000, 1040):
        move(world, slot, None, world["a"])
        world.run(0.1)
    world.heal()
    if not host.up:
        host.start()
    world.until(lambda: host.member.caught_up_by == "snapshot")


@pytest.mark.parametrize("crashes", ["never", "before", "after"])
def test_primary_whose_last_slot_has_moved_becomes_a_replica(crashes: str) -> None:
    world = control_plane()
    b, c = world["b"], world["c"]
    move(world, 1, None, b)
    world.run(0.1)
    b.crash() if crashes == "before" else world.isolate("b")
    move(world, 1, b, c)
    world.held = lambda sender, to, message: isinstance(message, Propose) and crashes == "after"
    return_by_snapshot(world, b)
    if crashes == "after":
        world.run(0.1)
        b.crash()
        world.release()
        b.start()
    world.until(lambda: b.member.state.primary_of(b.id) == c.id)
    assert b.member.heir is None


def test_primary_stays_one_if_the_entry_that_gave_it_a_slot_was_never_committed() -> None:
    """It may have the only copy of the keys that were migrated for that entry."""
    world = control_plane()
    a, b, c = world["a"], world["b"], world["c"]
    move(world, 1, None, c)
    a.member.transfer(b.id, world.now)
    world.until(lambda: b.member.raft.accepts_proposals)
    world.run(0.1)
    world.isolate("b")
    b.entry(SlotChange(c.id, 0, b.id, 0, ((1, 1),)))
    world.run(0.1)
    assert b.member.raft.log.last_index > b.member.raft.commit_index
    b.crash()
    return_by_snapshot(world, b)
    world.run(1.0)
    assert b.member.state.owner_of(1) == c.id
    assert b.member.state.is_primary(b.id)


@pytest.mark.parametrize("by_snapshot", [False, True])
def test_primary_that_imports_a_slot_stays_one(by_snapshot: bool) -> None:
    world = control_plane()
    b, c = world["b"], world["c"]
    move(world, 1, None, b)
    move(world, 2, None, c)
    b.member.open_slots = b.member.open_slots.having(2, source=c.id)
    if by_snapshot:
        world.isolate("b")
    move(world, 1, b, c)
    if by_snapshot:
        return_by_snapshot(world, b)
    world.run(1.0)
    assert b.member.state.owner_of(1) == c.id
    assert b.member.state.is_primary(b.id)


def test_heir_of_a_primary_with_slots_is_dropped() -> None:
    """Release 0.19 keeps the stored heir without reading it, so it may be outdated after a rollback."""
    world = control_plane()
    b = world["b"]
    move(world, 1, None, b)
    world.run(0.1)
    b.member.heir = world["c"].id
    world.run(1.0)
    assert b.member.heir is None


def test_primary_that_has_another_slot_by_then_stays_a_primary() -> None:
    world = control_plane()
    b = world["b"]
    move(world, 1, None, b)
    world.isolate("b")
    move(world, 1, b, world["c"])
    move(world, 2, None, b)
    return_by_snapshot(world, b)
    world.run(1.0)
    assert b.member.state.is_primary(b.id)
    assert b.member.heir is None


@pytest.mark.parametrize("by_snapshot", [False, True])
def test_offset_of_a_replica_that_has_moved_with_its_primary_is_forgotten(by_snapshot: bool) -> None:
    world = control_plane()
    b, c, d = world["b"], world["c"], world["d"]
    replicate(world, c, d)
    b.member.repl_offsets = {c.id: 500}
    world.held = lambda sender, to, message: to is b and isinstance(message, ReplOffsets)
    if by_snapshot:
        world.isolate("b")
    replicate(world, d, world["a"])
    if by_snapshot:
        return_by_snapshot(world, b)
    world.until(lambda: b.member.state.primary_of(c.id) == world["a"].id)
    assert c.id not in b.member.repl_offsets


def test_member_gets_the_events_that_a_snapshot_has_replaced() -> None:
    world = control_plane()
    b = world["b"]
    events: list[Event] = []
    b.tell = events.append  # type: ignore[method-assign]
    world.isolate("b")
    world.done(world["a"].entry(DelVoter(b.id)))
    return_by_snapshot(world, b)
    assert {("voter-removed", b.id), ("node-failed", b.id)} <= {(event.kind, event.node_id) for event in events}
