"""Changes that hold already, or whose cause is over, leave the cluster as it is (PROTOCOL 6.4, 10)."""

from __future__ import annotations

from mixed import Mixed
from raftfast.core.metadata.entries import (
    AddVoter,
    DelVoter,
    NodeForget,
    NodeJoin,
    NodeRecover,
    SetReplicaOf,
    SlotChange,
)
from raftfast.messages import AppendEntries, Unchanged


def test_entry_that_holds_is_appended_and_changes_no_member() -> None:
    world = Mixed("abV")
    world.form("abV")
    a, b = world["a"], world["b"]
    world.done(a.entry(SlotChange(None, 0, a.id, 0, ((1, 1),))))
    before = world.agree().copy()
    gone = "f" * 40
    for entry in (
        AddVoter(b.id),
        DelVoter(gone),
        NodeForget(gone, 0),
        NodeJoin(b.id, b.member.identity.text, False),
        NodeRecover(a.id),
        SlotChange(gone, 7, a.id, 7, ((1, 1),)),
    ):
        index = a.member.raft.log.last_index
        world.done(b.entry(entry))
        assert a.member.raft.log.last_index == index + 1
    world.run(0.5)
    assert world.agree() == before
    assert not any(isinstance(message, Unchanged) for _, _, message in world.passed)


def test_primary_that_catches_up_keeps_its_replica_if_it_has_a_slot_again() -> None:
    world = Mixed("abc")
    world.form("abc")
    a, b, c = world["a"], world["b"], world["c"]
    world.done(a.entry(SlotChange(None, 0, a.id, 0, ((2, 2),))))
    world.done(a.entry(SlotChange(None, 0, b.id, 0, ((1, 1),))))
    world.done(c.entry(SetReplicaOf(c.id, c.shard, 0, b.id, b.shard, 0)))
    world.held = lambda sender, to, message: to is b and isinstance(message, AppendEntries)
    world.done(a.entry(SlotChange(b.id, 1, a.id, 0, ((1, 1),))))
    world.done(a.entry(SlotChange(a.id, 0, b.id, 1, ((1, 1),))))
    world.release()
    world.run(1.0)
    assert a.member.state.primary_of(c.id) == b.id
