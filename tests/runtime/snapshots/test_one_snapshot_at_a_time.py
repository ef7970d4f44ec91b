"""A node calls `snapshot` only after the last result was read or closed, whoever wants the two."""

from __future__ import annotations

import asyncio
import itertools
import threading
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from raftfast import Config, Node, State
from raftfast.core.orders import SnapshotOrder
from raftfast.machine_calls import SnapshotCalls
from raftfast.node import state_digest
from raftfast.node.state_digest import digest_steps
from raftfast.runtime import procedures
from raftfast.runtime.snapshots.compaction import Reason
from raftfast.testing import CALM, Cluster, SimulationFailure
from raftfast.typed.machine.router import Router
from strict import StrictSimulation
from wiring import Commands, Host, Wiring


class Counting(Commands):
    """Counts the calls of `snapshot`, and those that come too early."""

    snapshot_is_copy = True

    calls = early_calls = 0
    is_unread = False

    def snapshot(self) -> Iterator[bytes]:
        self.calls += 1
        self.early_calls += self.is_unread
        self.is_unread = True
        return self.rows(list(self.applied))

    def rows(self, commands: list[bytes]) -> Iterator[bytes]:
        for command in commands:
            self.before_piece()
            yield command + b"\n"
        self.is_unread = False

    def before_piece(self) -> None:
        pass


class CopyOnSelf(Counting):
    snapshot_is_copy = False

    def snapshot(self) -> Iterator[bytes]:
        self.copy = super().snapshot()
        return self.read_copy()

    def read_copy(self) -> Iterator[bytes]:
        yield from self.copy


def lone_member(machine: type[Counting] = Counting) -> Host:
    """Returns a member with new entries, whose "state" worker is held."""
    world = Wiring("a", machine=machine, trim_keep=1, trim_keep_time=0.0)
    world.run(0.1)
    for command in (b"1", b"2", b"3", b"4", b"5"):
        world.done(world["a"].propose(command))
    world["a"].machine.calls = 0
    world["a"].install_held = True
    return world["a"]


def start(host: Host) -> Iterator[None]:
    host.driver.compaction.start()
    yield


def send(host: Host, *, is_for_member: bool) -> Iterator[None]:
    host.member.outgoing_snapshots.order(SnapshotOrder(host.member.raft.last_applied, is_for_member))
    yield


USES: dict[str, Callable[[Host], Iterator[object]]] = {
    "compaction": start,
    "compact()": lambda host: procedures.compact(host.driver),
    "backup": lambda host: procedures.lend_snapshot(host.driver),
    "late member": partial(send, is_for_member=True),
    "client": partial(send, is_for_member=False),
    "stop": lambda host: procedures.end(host.driver),
}


def advance(host: Host, *uses: Iterator[object]) -> None:
    for _ in range(5):
        for use in uses:
            next(use, None)
            host.wiring.settle()


@pytest.mark.medium
@pytest.mark.parametrize(
    ("first", "second"),
    [
        *itertools.product(["backup"], USES),
        *itertools.product(["compaction"], ["compact()", "backup", "late member", "client"]),
        *itertools.product(["late member", "client"], ["compaction", "compact()", "backup", "stop"]),
    ],
)
def test_second_snapshot_waits_for_the_first_and_then_follows(first: str, second: str) -> None:
    host = lone_member()
    uses = [USES[first](host), USES[second](host)]
    advance(host, uses[0])
    host.wiring.done(host.propose(b"6"))
    advance(host, *uses)
    assert host.machine.calls == 1
    host.install_held = False
    advance(host, *uses)
    assert (host.machine.calls, host.machine.early_calls) == (2, 0)
    assert not host.member.snapshot_calls.is_busy
    if second in ("compaction", "compact()", "stop"):
        assert host.disk.stored_index == host.member.raft.last_applied


def test_stop_ends_only_after_its_compaction() -> None:
    host = lone_member()
    backup = procedures.lend_snapshot(host.driver)
    next(backup)
    for _ in procedures.end(host.driver):
        host.install_held = False
        host.wiring.settle()
    assert host.disk.stored_index == host.member.raft.last_applied


def test_waiting_compaction_goes_before_a_snapshot_to_send() -> None:
    host = lone_member()
    advance(host, backup := procedures.lend_snapshot(host.driver), send(host, is_for_member=True), start(host))
    host.do_job("state")
    advance(host, backup)
    assert host.driver.compaction.in_progress is not None


def test_compaction_that_waits_for_a_snapshot_that_hangs_gets_a_warning() -> None:
    host = lone_member()
    backup = procedures.lend_snapshot(host.driver)
    next(backup)
    host.driver.compaction.start(Reason.SIZE)
    host.wiring.run(21)
    (warning,) = host.warnings
    assert warning.startswith("a compaction makes no progress")


def test_caller_who_leaves_a_digest_unread_holds_up_no_compaction() -> None:
    host = lone_member()
    host.install_held = False
    host.is_time_up = lambda began: True  # type: ignore[method-assign]
    *_, expected = digest_steps(host.member)
    first = digest_steps(host.member)
    next(first)
    second = digest_steps(host.member)
    assert list(second)[-1] == list(first)[-1] == expected
    unread = digest_steps(host.member)
    advance(host, start(host))
    host.wiring.run(host.member.config.node_timeout)
    assert host.disk.stored_index == host.member.raft.last_applied
    assert list(unread) == [expected]
    assert host.machine.early_calls == 0


def test_error_of_a_digest_reaches_its_caller_and_not_the_node() -> None:
    host = lone_member()
    host.machine.before_piece = lambda: {}["gone"]
    steps = digest_steps(host.member)
    host.wiring.run(host.member.config.node_timeout)
    assert not host.member.snapshot_calls.is_busy
    with pytest.raises(KeyError):
        list(steps)


def test_digest_gives_up_waiting_for_a_reader_that_hangs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state_digest, "time", SimpleNamespace(monotonic=itertools.count().__next__))
    host = lone_member(CopyOnSelf)
    *_, expected = digest_steps(host.member)
    host.compact()
    assert list(digest_steps(host.member))[-1] == expected
    monkeypatch.setattr(state_digest, "time", None)  # it does not wait a second time
    assert list(digest_steps(host.member))[-1] == expected


def test_only_a_state_with_its_own_snapshot_makes_a_digest_wait() -> None:
    own = type("Own", (State,), {"snapshot": lambda self: b"", "restore": lambda self, pieces: None})
    assert [Router(state).has_user_snapshot() for state in (None, State(), own())] == [False, False, True]


async def test_state_digest_waits_for_the_thread_of_a_compaction(tmp_path: Path) -> None:
    machine = CopyOnSelf()
    may_read = threading.Event()
    async with Node(tmp_path, state_machine=machine, config=Config(node_timeout=60)) as node:
        await node.propose(b"1")
        expected = node.state_digest()
        machine.before_piece = partial(may_read.wait, 60)
        compaction = asyncio.create_task(node.compact())
        while not machine.is_unread:
            await asyncio.sleep(0)
        threading.Timer(0.05, may_read.set).start()
        assert node.state_digest() == expected
        await compaction
    assert machine.early_calls == 0


async def test_node_reads_no_piece_of_a_state_digest_that_runs_in_another_thread(tmp_path: Path) -> None:
    machine = Counting()
    may_read = threading.Event()
    async with Node(tmp_path, state_machine=machine) as node:
        await node.propose(b"1")
        expected = node.state_digest()
        loop = asyncio.get_running_loop()
        is_reading = asyncio.Event()
        machine.before_piece = lambda: (loop.call_soon_threadsafe(is_reading.set), may_read.wait(60))
        in_thread = asyncio.create_task(asyncio.to_thread(node.state_digest))
        await is_reading.wait()
        compaction = asyncio.create_task(node.compact())
        await node.propose(b"2")
        await node.propose(b"3")
        may_read.set()
        assert await in_thread == expected
        await compaction
    assert machine.early_calls == 0


def test_digest_that_its_caller_closes_is_not_read_to_its_end() -> None:
    host = lone_member()
    steps = digest_steps(host.member, is_read_at_once=True)
    next(steps)
    steps.close()
    assert not host.member.snapshot_calls.is_busy


@pytest.mark.slow
@pytest.mark.usefixtures("quick_comparisons")
async def test_compaction_waits_for_the_comparison() -> None:
    may_read = threading.Event()

    class Compared(Counting):
        is_compared = False

        def compared_state(self) -> tuple[str, Iterator[bytes]]:
            self.is_compared = True
            self.before_piece = partial(may_read.wait, 60)
            return "1", self.snapshot()

    machines: list[Compared] = []
    async with Cluster(2, state_machine=lambda: machines.append(Compared()) or machines[-1]) as cluster:
        while not any(machine.is_compared and machine.is_unread for machine in machines):
            await cluster.nodes[0].propose(b"x")
            await asyncio.sleep(0.02)
        compactions = asyncio.gather(*(node.compact() for node in cluster.nodes))
        await asyncio.sleep(0.02)
        may_read.set()
        await compactions
    assert [machine.early_calls for machine in machines] == [0] * len(machines)


class Strict(Counting):
    def snapshot(self) -> Iterator[bytes]:
        assert not self.is_unread
        return super().snapshot()


def simulate_backup_during_compaction() -> None:
    simulation = StrictSimulation(1, 1, state_machine=Strict, command=lambda rng: b"x", faults=CALM)
    simulation.form()
    (node,) = simulation.nodes
    for _ in range(2):
        write = simulation.propose(node, b"x")
        assert simulation.run_until(lambda: write.state == "done", 5)  # noqa: B023
        if node.driver.compaction.in_progress is None:
            node._workers["state"].busy_until = simulation.timeline.now + 1
            assert node.compact()
    node.now(node._run_procedure, procedures.lend_snapshot(node.driver))
    assert simulation.run_until(lambda: not node._procedures, 5)


def test_simulator_keeps_the_rule_and_notices_a_node_that_breaks_it(monkeypatch: pytest.MonkeyPatch) -> None:
    simulate_backup_during_compaction()
    monkeypatch.setattr(SnapshotCalls, "is_busy", False)
    with pytest.raises(SimulationFailure, match="again before the last result was read"):
        simulate_backup_during_compaction()
