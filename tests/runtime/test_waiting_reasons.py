"""A member that is not ready names its true reason."""

from __future__ import annotations

from copy import deepcopy

import pytest

from raftfast.messages import SnapshotPiece
from raftfast.runtime.disk_space import DiskSpace
from raftfast.runtime.ready import is_ready, waits_for
from wiring import Wiring

TRIMMING = {"trim_keep": 0, "trim_keep_time": 0.0, "max_log_bytes": 500, "snapshot_piece_bytes": 100}


def write(world: Wiring, count: int) -> None:
    for _ in range(count):
        world.done(world.leader.propose(b"x" * 20))


def by_name(**knobs: object) -> Wiring:
    """Returns a cluster that has founded itself."""
    world = Wiring("abc", peers="abc", **knobs)
    world.start("abc")
    world.until(lambda: all(is_ready(host.member) for host in world.hosts.values()))
    return world


@pytest.mark.medium
def test_new_member_says_that_it_catches_up_from_the_time_when_the_leader_has_added_it() -> None:
    world = by_name(**TRIMMING)
    leader = world.leader
    new = next(host for host in world.hosts.values() if host is not leader)
    new.lose()
    write(world, 40)
    leader.install_held = True  # the leader's snapshot is not written
    new.start()
    world.run(0.2)
    assert waits_for(new.member).startswith("waiting to be added; ")
    world.until(lambda: bool(leader.workers["state"]) and leader.member.knows(new.id))
    world.run(0.3)
    assert waits_for(new.member) == f"catching up: waiting for {leader.name}:17000 to prepare a snapshot"
    world.held = lambda sender, to, message: isinstance(message, SnapshotPiece) and message.offset > 0
    leader.install_held = False
    world.until(lambda: new.member.snapshot_receiver.ordered > 0)
    assert " % of a snapshot of " in waits_for(new.member)
    world.release()
    world.until(lambda: is_ready(new.member))


def test_member_says_that_its_snapshot_waits_for_space(monkeypatch: pytest.MonkeyPatch) -> None:
    world = Wiring("abc", **TRIMMING)
    world.form("abc")
    late = world["c"]
    late.crash()
    write(world, 40)
    late.start()
    with monkeypatch.context() as patch:
        patch.setattr(DiskSpace, "fits", lambda space, *_: space is not late.driver.disk.space)
        world.until(lambda: late.member.snapshot_receiver.ordered > 0)
        world.run(0.3)
        assert waits_for(late.member).startswith("waiting for space on the disk for a snapshot of ")
    world.held = lambda sender, to, message: isinstance(message, SnapshotPiece)
    late.driver.transfers.write_held_pieces()
    world.settle()
    assert " % of a snapshot of " in waits_for(late.member)
    world.release()
    world.until(lambda: is_ready(late.member))


def test_member_on_an_old_copy_of_its_folder_says_so_while_that_leader_leads() -> None:
    world = Wiring("abc")
    world.form("abc")
    old = world["c"]
    copy = deepcopy(old.disk)
    write(world, 5)
    world.run(0.2)
    for _ in range(2):  # after the second start, the leader sends it no entries at all
        old.crash()
        old.disk = deepcopy(copy)
        old.start()
        world.run(3.0)
        assert "runs on an old copy of its data directory" in waits_for(old.member)
    world["a"].member.transfer(world["b"].id, world.now)
    world.until(lambda: is_ready(old.member))
    assert waits_for(old.member) == ""
    world.isolate("c")
    world.until(lambda: not is_ready(old.member))
    assert "old copy" not in waits_for(old.member)
