"""Callers that wait for the last result of `snapshot` go in order, so that backups without a break starve nobody."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from raftfast.runtime import procedures
from raftfast.runtime.driver import Driver
from wiring import Commands, Host, Wiring


class Counting(Commands):
    snapshot_is_copy = True

    calls = 0

    def snapshot(self) -> Iterator[bytes]:
        self.calls += 1
        return iter([b""])


def member_in_a_backup() -> Host:
    """Returns a member whose "state" worker has not yet read a backup."""
    world = Wiring("a", machine=Counting)
    world.run(0.1)
    host = world["a"]
    world.done(host.propose(b"1"))
    host.install_held = True
    next(procedures.lend_snapshot(host.driver))
    host.machine.calls = 0
    return host


@pytest.mark.parametrize("procedure", [procedures.compact, procedures.lend_snapshot])
def test_new_backup_does_not_pass_a_caller_that_waits(procedure: Callable[[Driver], Iterator[None]]) -> None:
    host = member_in_a_backup()
    next(earlier := procedure(host.driver))
    host.do_job("state")
    next(later := procedures.lend_snapshot(host.driver))
    assert host.machine.calls == 0
    next(earlier)
    assert host.machine.calls == 1
    host.do_job("state")
    next(later)
    assert host.machine.calls == 2


def test_cancelled_caller_holds_up_nobody() -> None:
    host = member_in_a_backup()
    next(cancelled := procedures.compact(host.driver))
    next(backup := procedures.lend_snapshot(host.driver))
    host.do_job("state")
    cancelled.close()
    next(backup)
    assert host.machine.calls == 1
