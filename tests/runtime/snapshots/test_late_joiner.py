"""A member that needs a snapshot gets a fresh one if that is quicker than the replay, and hardly costs its sender."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest

import raftfast
from raftfast.core.orders import SnapshotOrder
from raftfast.node.internals import run_of
from raftfast.runtime.snapshots.compaction import Reason
from raftfast.statemachine import LeveledMachine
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


class BuiltIn(Slow, LeveledMachine):
    """Like the machines of raftfast, it tells whether commands would wait for a snapshot."""

    is_large = False

    def needs_pause(self) -> bool:
        return self.is_large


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


@pytest.mark.parametrize(("writes", "replayed", "snapshots"), [(2, 2, 0), (4, 0, 1)])
def test_only_a_replay_of_over_50_ms_causes_a_compaction(writes: int, replayed: int, snapshots: int) -> None:
    leader = leader_after(writes)
    assert (replayed_by(leader, "b"), leader.machine.snapshots) == (replayed, snapshots)


@pytest.mark.parametrize("machine", [Slow, Pausing])
def test_commands_do_not_wait_long_for_a_receiver(machine: type[Slow]) -> None:
    leader = leader_after(30, machine=machine, snapshot_seconds=0.06)
    assert (replayed_by(leader, "b"), leader.machine.snapshots) == (30, 0)


@pytest.mark.parametrize(
    ("machine", "is_large", "replayed"), [(BuiltIn, False, 0), (BuiltIn, True, 30), (Slow, False, 30)]
)
def test_restarted_leader_compacts_only_if_it_knows_that_commands_go_on(
    machine: type[Slow], *, is_large: bool, replayed: int
) -> None:
    leader = leader_after(0, machine=machine)
    leader.crash()
    leader.start()
    vars(leader.machine).update(world=leader.wiring, is_leader=True, is_large=is_large)
    leader.wiring.run(0.1)
    write(leader, 30)
    assert replayed_by(leader, "b") == replayed


@pytest.mark.parametrize("field", ["rows", "plain"])
async def test_only_plain_fields_make_a_long_pause(tmp_path: Path, field: str) -> None:
    class Data(raftfast.State):
        rows: raftfast.LargeDict[str, str]
        plain: dict[str, str]

        @raftfast.command
        def fill(self, field: str) -> None:
            getattr(self, field).update({str(number): "x" * 1000 for number in range(100)})

    async with raftfast.Node(tmp_path, state=Data()) as node:
        await node.state.fill(field)
        machine = run_of(node).known().member.state_machine
        assert (machine.needs_pause(), machine.may_pause_long()) == (True, field == "plain")


def test_compaction_before_an_install_tells_nothing_of_the_pause() -> None:
    world = Wiring("abc", machine=Slow, trim_keep=0, trim_keep_time=0.0, max_log_bytes=1)
    world.form("abc")
    leader, late = world["a"], world["c"]
    write(leader, 1)
    world.run(0.5)
    late.compact()
    world.isolate("c")
    world.run(3.0)
    for command in (STATE, b"+"):
        world.done(leader.propose(command))
    world.run(0.5)
    world.heal()
    world.until(lambda: late.machine.applied == leader.machine.applied)
    vars(late.machine).update(world=world, is_leader=True, snapshot_seconds=0.06)
    write(leader, 30)
    world.run(0.5)
    assert not late.driver.compaction.start_for_receiver()


def test_member_gets_the_older_state_if_the_compaction_fails() -> None:
    leader = leader_after(30)
    leader.machine.is_broken = True
    assert replayed_by(leader, "b") == 30
    assert leader.member.counters["compactions_failed"]


@pytest.mark.parametrize(
    ("snapshot_seconds", "share", "is_kept"), [(0.0, 0.2, True), (0.0, 0.4, False), (0.06, 0.4, True)]
)
def test_long_log_stays_in_memory_only_if_a_member_would_get_it(
    snapshot_seconds: float, share: float, *, is_kept: bool
) -> None:
    leader = leader_after(30, snapshot_seconds=snapshot_seconds)
    leader.wiring.done(leader.propose(b"+" * int(share * len(STATE))))
    leader.wiring.run(0.5)
    assert (leader.member.raft.log.nbytes > 0.1 * len(STATE)) == is_kept
    assert replayed_by(leader, "b") == (31 if snapshot_seconds else 0)


def test_client_causes_no_compaction() -> None:
    leader = leader_after(30)
    leader.member.outgoing_snapshots.order(SnapshotOrder(0, is_for_member=False))
    leader.driver.schedule()
    leader.wiring.settle()
    assert leader.member.counters["compactions"] == 1
    assert leader.machine.snapshots == 0
