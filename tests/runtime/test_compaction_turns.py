"""Members with a large state begin their compactions apart, although their logs grow alike."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import pairwise

from wiring import Commands, Wiring

HEARTBEAT = 0.1
LARGE = 100 << 20


def gaps_between_compactions(state_bytes: int, free_bytes: int | None = None) -> list[float]:
    """Makes one compaction due on each of three members. Returns the seconds between their starts."""
    began: list[float] = []

    class Sized(Commands):
        def snapshot_bytes(self) -> int:
            return state_bytes

        def snapshot(self) -> Iterable[bytes]:
            began.append(world.now)
            return super().snapshot()

    world = Wiring("abc", machine=Sized, rewrite_min_bytes=20_000)
    world.form("abc")
    world.run(2.0)
    for host in world.hosts.values():
        host.driver.disk.space.free = free_bytes
    began.clear()
    world.done(world["a"].propose(b"x" * 30_000))
    world.run(HEARTBEAT)
    world.done(world["a"].propose(b"x" * 25_000))  # a member decides after a write, by what it has applied
    world.until(lambda: len(began) >= 3)
    return [later - earlier for earlier, later in pairwise(began[:3])]


def test_large_states_are_compacted_one_after_the_other() -> None:
    assert min(gaps_between_compactions(LARGE)) >= HEARTBEAT


def test_small_states_do_not_wait() -> None:
    assert max(gaps_between_compactions(1 << 20)) < HEARTBEAT


def test_large_states_do_not_wait_if_the_log_is_about_to_fill_the_disk() -> None:
    assert max(gaps_between_compactions(LARGE, free_bytes=130_000)) < HEARTBEAT
