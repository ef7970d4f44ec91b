"""A member or a client needs a snapshot while a compaction stores a state that it could get (PROTOCOL 7)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest

from raftfast.core.orders import SnapshotOrder
from raftfast.errors import StorageError
from raftfast.runtime import procedures
from wiring import Commands, Host, Wiring

each_receiver = pytest.mark.parametrize("is_for_member", [True, False], ids=["member", "client"])


class Counting(Commands):
    calls = 0

    def snapshot(self) -> Iterable[bytes]:
        self.calls += 1
        return super().snapshot()


def before_the_rename(*, is_for_member: bool = True, **knobs: Any) -> Host:
    """Returns a member whose compaction has written its state, and which has ordered a snapshot meanwhile."""
    world = Wiring("a", machine=Counting, trim_keep=1, trim_keep_time=0.0, **knobs)
    world.run(0.1)
    host = world["a"]
    for command in (b"1", b"2", b"3", b"4", b"5"):
        world.done(host.propose(command))
    host.machine.calls = 0
    host.disk_held = True
    host.compact()
    least_index = 0 if is_for_member else host.member.raft.last_applied
    host.member.outgoing_snapshots.order(SnapshotOrder(least_index, is_for_member))
    world.settle()
    assert host.driver.compaction.in_progress is not None
    return host


def rename(host: Host) -> None:
    host.disk_held = False
    host.wiring.settle()
    assert host.driver.compaction.in_progress is None


@each_receiver
def test_receiver_gets_the_state_that_the_compaction_stores(is_for_member: bool) -> None:
    host = before_the_rename(is_for_member=is_for_member)
    rename(host)
    snapshot = host.member.outgoing_snapshots.newest
    assert snapshot is not None
    assert snapshot.stored == host.disk.stored_state.app
    assert host.machine.calls == 1


@each_receiver
def test_snapshot_begins_at_once_if_only_the_rename_fails(is_for_member: bool) -> None:
    def refuse(*_: object) -> None:
        raise StorageError("the quota is used up")

    host = before_the_rename(is_for_member=is_for_member)
    host.disk.rewrite = refuse  # type: ignore[method-assign,assignment]
    rename(host)
    assert host.driver.compaction.backoff.is_waiting
    assert host.member.outgoing_snapshots.newest is not None
    assert host.machine.calls == 2


def test_backup_before_the_rename_does_not_hold_up_the_stored_state() -> None:
    host = before_the_rename()
    host.install_held = True
    next(backup := procedures.lend_snapshot(host.driver))
    rename(host)
    assert host.member.snapshot_calls.is_busy
    assert host.member.outgoing_snapshots.newest is not None
    backup.close()


def test_stop_before_the_rename_ends() -> None:
    host = before_the_rename()
    stop = procedures.end(host.driver)
    next(stop)
    rename(host)
    host.wiring.until(lambda: next(stop, "ended") == "ended", 1.0)
    assert host.machine.calls == 1
