"""Members with a large state begin their compactions apart, although their logs grow alike."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import pairwise

import pytest

from raftfast.core.metadata.entries import DelVoter, NodeForget
from raftfast.runtime import procedures
from raftfast.runtime.ready import is_ready
from raftfast.statemachine import LeveledMachine
from wiring import Commands, Wiring

HEARTBEAT = 0.1
LARGE = 100 << 20


def formed(state_bytes: int, *, pauses: bool = False, yields: bool = False) -> tuple[Wiring, list[float]]:
    """Returns three members, and a list that gets the time of each later snapshot."""
    began: list[float] = []

    class Sized(Commands, LeveledMachine):
        snapshot_is_copy = False

        def needs_pause(self) -> bool:
            return pauses

        def snapshot_bytes(self) -> int:
            return state_bytes

        def snapshot(self) -> Iterable[bytes]:
            began.append(world.now)
            return self.rows() if yields else super().snapshot()

        def rows(self) -> Iterable[bytes]:
            yield from super().snapshot()

    world = Wiring("abc", machine=Sized, rewrite_min_bytes=20_000)
    world.form("abc")
    world.run(2.0)
    began.clear()
    return world, began


def gaps_between_compactions(state_bytes: int, free_bytes: int | None = None, *, yields: bool = False) -> list[float]:
    """Makes one compaction due on each member, and then sets the free space. Returns the seconds between the starts."""
    world, began = formed(state_bytes, yields=yields)
    world.done(world["a"].propose(b"x" * 30_000))
    world.run(HEARTBEAT)
    world.done(world["a"].propose(b"x" * 25_000))  # a member decides after a write, by what it has applied
    for host in world.hosts.values():
        host.driver.disk.space.free = free_bytes
    world.until(lambda: len(began) >= 3)
    return [later - earlier for earlier, later in pairwise(began[:3])]


def test_large_states_are_compacted_one_after_the_other() -> None:
    assert min(gaps_between_compactions(LARGE)) >= HEARTBEAT


def test_members_whose_snapshot_returns_a_generator_without_a_copy_take_turns() -> None:
    assert min(gaps_between_compactions(1 << 20, yields=True)) >= HEARTBEAT


def test_small_states_do_not_wait() -> None:
    assert max(gaps_between_compactions(1 << 20)) < HEARTBEAT


def test_large_states_stop_waiting_if_the_log_is_about_to_fill_the_disk() -> None:
    assert sum(gaps_between_compactions(LARGE, free_bytes=130_000)) < 2 * HEARTBEAT


def test_new_member_is_ready_before_its_first_pause_although_it_has_the_smallest_id() -> None:
    was_ready: list[bool] = []

    class Pausing(Commands, LeveledMachine):
        def needs_pause(self) -> bool:
            return True

        def snapshot(self) -> Iterable[bytes]:
            if self is new.machine:
                was_ready.append(is_ready(new.member))
            return super().snapshot()

    world = Wiring("abc", machine=Pausing, trim_keep=0, trim_keep_time=0.0)
    new, leader = world["a"], world["b"]
    assert new.id == min(host.id for host in world.hosts.values())
    world.form("bc")
    world.done(leader.propose(b"x"))
    world.run(2.0)
    leader.compact()
    world.run(2.0)
    world.done(leader.meet(new))
    world.until(lambda: bool(was_ready))
    assert any("Installed snapshot" in line for line in new.said)
    assert was_ready == [True]


@pytest.mark.parametrize("pauses", [False, True])
def test_large_member_stores_that_it_was_forgotten(pauses: bool) -> None:
    """Without a pause it does so at once. Otherwise a graceful stop does it, although nothing was applied."""
    world, _ = formed(LARGE, pauses=pauses)
    leader, host = world["a"], world["c"]
    host.compact()
    world.run(0.3)
    world.isolate("c")
    world.done(leader.entry(DelVoter(host.id)))
    world.done(leader.entry(NodeForget(host.id, leader.member.state.shard_epoch(host.shard))))
    world.heal()
    world.until(lambda: any("was forgotten" in line for line in host.said))
    world.flow()
    phase = host.member.phase
    for _ in procedures.end(host.driver) if pauses else ():
        world.flow()
    host.crash()
    host.start()
    assert host.member.phase == phase
