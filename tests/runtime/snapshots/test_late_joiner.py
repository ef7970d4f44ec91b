"""A member that needs a snapshot gets a fresh one if that is quicker than the replay, and hardly costs its sender."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import pytest

from raftfast.core.orders import SnapshotOrder
from raftfast.runtime.snapshots.compaction import Reason
from wiring import Commands, Host, Wiring

APPLY_SECONDS = 0.02
STATE = b"x" * (5 << 20)
"""A leader keeps the log after a stored state of this size."""


class Slow(Commands):
    """Its commands and snapshots take time on the world's clock."""

    world: Wiring
    is_leader = is_broken = False
    snapshot_seconds = 0.0
    snapshots = replayed = 0

    def apply(self, index: int, command: bytes) -> bytes:
        self.replayed += 1
        if self.is_leader:
            self.world.now += APPLY_SECONDS
        return super().apply(index, command)

    def snapshot(self) -> Iterable[bytes]:
        self.snapshots += 1
        if self.is_broken:
            raise OSError("the export is out of order")
        if self.is_leader:
            self.world.now += self.snapshot_seconds
        return super().snapshot()


class Pausing(Slow):
    def snapshot(self) -> Iterator[bytes]:
        yield from super().snapshot()


def leader_after(writes: int, *, machine: type[Slow] = Slow, snapshot_seconds: float = 0.0) -> Host:
    """Returns the lone member "a", which has taken so many commands since its compaction."""
    world = Wiring("abc", machine=machine, trim_keep=0, trim_keep_time=0.0)
    world.run(0.1)
    host = world["a"]
    vars(host.machine).update(world=world, is_leader=True, snapshot_seconds=snapshot_seconds)
    world.done(host.propose(STATE))
    host.compact()
    world.run(0.1)
    write(host, writes)
    host.machine.snapshots = 0
    return host


def write(host: Host, count: int) -> None:
    for _ in range(count):
        host.wiring.done(host.propose(b"+"))


def replayed_by(leader: Host, name: str) -> int:
    """Lets a member join. Returns how many commands it has applied itself."""
    new = leader.wiring[name]
    leader.meet(new)
    leader.wiring.until(lambda: new.machine.applied == leader.machine.applied)
    leader.wiring.run(0.1)
    return int(new.machine.replayed)


pytestmark = pytest.mark.medium


def test_one_compaction_spares_all_late_members_the_replay() -> None:
    leader = leader_after(30)
    assert [replayed_by(leader, name) for name in "bc"] == [0, 0]
    assert leader.machine.snapshots == 1
    assert leader.driver.activity.last_compaction.reason is Reason.RECEIVER


def test_member_does_not_get_the_old_snapshot_of_an_earlier_member() -> None:
    leader = leader_after(0)
    replayed_by(leader, "b")
    write(leader, 30)
    assert replayed_by(leader, "c") == 0


def test_short_replay_causes_no_compaction() -> None:
    leader = leader_after(5)
    assert (replayed_by(leader, "b"), leader.machine.snapshots) == (5, 0)


@pytest.mark.parametrize("machine", [Slow, Pausing])
def test_commands_do_not_wait_long_for_a_receiver(machine: type[Slow]) -> None:
    leader = leader_after(30, machine=machine, snapshot_seconds=0.06)
    assert (replayed_by(leader, "b"), leader.machine.snapshots) == (30, 0)


def test_member_gets_the_older_state_if_the_compaction_fails() -> None:
    leader = leader_after(30)
    leader.machine.is_broken = True
    assert replayed_by(leader, "b") == 30
    assert leader.member.counters["compactions_failed"]


def test_client_causes_no_compaction() -> None:
    leader = leader_after(30)
    leader.member.outgoing_snapshots.order(SnapshotOrder(0, is_for_member=False))
    leader.driver.schedule()
    leader.wiring.settle()
    assert leader.member.counters["compactions"] == 1
    assert leader.machine.snapshots == 0
