"""A leader keeps its log for a silent member while that is cheaper than a snapshot (PROTOCOL 7)."""

from __future__ import annotations

from collections.abc import Iterable

import pytest

from raftfast import SnapshotError
from raftfast.statemachine import LeveledMachine
from wiring import Commands, Wiring

pytestmark = pytest.mark.medium

STATE_BYTES = 50_000


class Sized(Commands):
    def snapshot_bytes(self) -> int:
        return STATE_BYTES


class Refusing(Sized, LeveledMachine):
    """Like a `State`, it can't be written while it has a wrong value."""

    def is_wrong(self) -> bool:
        return [each for each in self.applied if each in (b"wrong", b"corrected")][-1:] == [b"wrong"]

    def has_wrong_value(self) -> bool:
        return self.is_wrong()

    def snapshot(self) -> Iterable[bytes]:
        if self.is_wrong():
            raise SnapshotError("a field can't be written")
        return super().snapshot()


def write(world: Wiring, nbytes: int) -> None:
    for _ in range(nbytes // 250):
        world.leader.propose(b"x" * 200)
        world.run(0.02)


def returns_by_snapshot(world: Wiring, name: str, missed_bytes: int) -> bool:
    """Restarts a member after a few node timeouts. Returns whether it needed a snapshot."""
    host = world[name]
    host.crash()
    world.run(3.0)
    write(world, missed_bytes)
    world.run(1.0)
    host.start()
    world.until(lambda: host.machine.applied == world.leader.machine.applied)
    world.run(1.0)
    assert len(world.leader.member.raft.log) <= 4
    return "snapshots_installed" in host.member.counters


def filled(machine: type[Commands], **knobs: int) -> Wiring:
    world = Wiring("abc", machine=machine, trim_keep=2, trim_keep_time=0.0, **knobs)
    world.form("abc")
    write(world, STATE_BYTES)
    return world


@pytest.mark.parametrize("machine", [Sized, Commands], ids=["reported size", "unknown size"])
@pytest.mark.parametrize("name", ["c", "a"], ids=["follower", "former leader"])
@pytest.mark.parametrize(("missed", "needs_snapshot"), [(STATE_BYTES // 2, False), (2 * STATE_BYTES, True)])
def test_member_gets_the_cheaper_of_log_and_snapshot(
    machine: type[Commands], name: str, missed: int, needs_snapshot: bool
) -> None:
    assert returns_by_snapshot(filled(machine), name, missed) is needs_snapshot


def test_log_for_a_silent_member_stays_within_its_limit() -> None:
    assert returns_by_snapshot(filled(Sized, max_log_bytes=5_000), "c", STATE_BYTES // 2)


@pytest.mark.parametrize("name", ["c", "a"], ids=["follower", "former leader"])
def test_member_catches_up_although_no_snapshot_can_be_written(name: str) -> None:
    world = filled(Refusing)
    world.done(world.leader.propose(b"wrong"))
    assert not returns_by_snapshot(world, name, 2 * STATE_BYTES)


def test_log_that_is_kept_for_a_state_stays_within_its_limit() -> None:
    world = filled(Refusing, max_log_bytes=5_000)
    world.done(world.leader.propose(b"wrong"))
    world["c"].crash()
    write(world, STATE_BYTES)
    assert world.leader.member.raft.log.nbytes <= 5_000


class Searched(Refusing):
    """Its snapshot is smaller than any log. It counts the searches for a wrong value."""

    searches = 0

    def snapshot_bytes(self) -> int:
        return 1

    def has_wrong_value(self) -> bool:
        self.searches += 1
        return self.is_wrong()


def repeat(world: Wiring, command: bytes, heartbeats: int) -> None:
    for _ in range(heartbeats):
        world.leader.propose(command)
        world.run(world.config.heartbeat_interval)


@pytest.mark.parametrize("is_wrong", [False, True], ids=["sound", "wrong value"])
@pytest.mark.parametrize(("count", "seconds"), [(20, 0.0), (1, 4.0)], ids=["kept by number", "kept by time"])
def test_leader_searches_once_before_it_drops_the_log(count: int, seconds: float, is_wrong: bool) -> None:
    world = Wiring("abc", machine=Searched, trim_keep=count, trim_keep_time=seconds)
    world.form("abc")
    leader = world.leader
    world.done(leader.propose(b"wrong" if is_wrong else b"sound"))
    world.run(0.2)
    needed = leader.member.raft.log.last_index
    world["c"].crash()
    repeat(world, b"x", 80)
    assert leader.machine.searches == 1
    assert (leader.member.raft.log.boundary_index <= needed) is is_wrong
    repeat(world, b"corrected", 100)
    assert leader.machine.searches == 1 + is_wrong
    assert leader.member.raft.log.boundary_index > needed


@pytest.mark.medium
@pytest.mark.parametrize("is_corrected", [False, True])
def test_leader_searches_again_early_if_the_log_grows_quickly(is_corrected: bool) -> None:
    world = Wiring("abc", machine=Searched, trim_keep=1, trim_keep_time=0.0)
    world.form("abc")
    leader = world.leader
    world.done(leader.propose(b"wrong"))
    world.run(0.2)
    needed = leader.member.raft.log.last_index
    world["c"].crash()
    repeat(world, b"x", 40)
    repeat(world, b"corrected" if is_corrected else b"x", 1)
    assert leader.machine.searches == 1
    repeat(world, b"x" * 400_000, 23)  # too few for a third search, because the pauses grow with the log
    assert leader.machine.searches == 2
    assert (leader.member.raft.log.boundary_index > needed) is is_corrected


@pytest.mark.medium
def test_search_that_finds_nothing_ends_the_pause() -> None:
    world = Wiring("abc", machine=Searched, trim_keep=1, trim_keep_time=0.0)
    world.form("abc")
    log = world.leader.member.raft.log
    for _ in range(2):
        repeat(world, b"wrong", 2)
        needed = log.last_index
        world["c"].crash()
        repeat(world, b"x", 35)
        assert log.boundary_index <= needed
        repeat(world, b"corrected", 1)
        repeat(world, b"x" * 1_000_000, 8)
        assert log.boundary_index > needed
        world["c"].start()
        repeat(world, b"x", 20)
        assert world["c"].member.raft.log.last_index == log.last_index
