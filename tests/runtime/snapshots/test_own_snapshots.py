"""Each obvious way to write `snapshot` is right, and none ends a member. A failed `restore` is never stored."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import pytest

from raftfast import Config, SnapshotError, StorageError
from raftfast.node.state_digest import digest_steps
from raftfast.runtime import procedures
from raftfast.runtime.ready import waits_for
from raftfast.runtime.snapshots.compaction import Reason
from wiring import Commands, Host, Wiring


def member_with(snapshot: Callable[..., Any], *, is_copy: bool = False) -> Host:
    world = Wiring("a", machine=type("Own", (Commands,), {"snapshot": snapshot, "snapshot_is_copy": is_copy}))
    world.run(0.1)
    for command in (b"1", b"2", b"3"):
        world.done(world["a"].propose(command))
    return world["a"]


def compact_during_a_command(host: Host) -> None:
    """Begins a compaction, and commits a command before the worker has done anything."""
    host.install_held = True
    assert host.driver.compaction.start()
    host.propose(b"4")
    host.wiring.run(0.02)


def after_a_crash(host: Host) -> list[bytes]:
    host.install_held = False
    host.wiring.run(0.1)
    assert host.member.counters["compactions"] == 1
    host.crash()
    host.start()
    host.wiring.run(0.1)
    return host.machine.applied


def with_yield(self: Commands) -> Iterator[bytes]:
    yield from Commands.snapshot(self)


def with_one_buffer(self: Commands) -> Iterator[bytearray]:
    buffer = bytearray()
    for buffer[:] in Commands.snapshot(self):
        yield buffer


@functools.wraps(with_yield)
def decorated(self: Commands) -> Iterator[bytes]:
    return with_yield(self)


def with_own_buffer(self: Any) -> list[bytearray]:
    """Returns a buffer that later commands extend."""
    buffer = bytearray(b"".join(Commands.snapshot(self)))
    self.apply = lambda index, command: buffer.extend(command + b"\n") or Commands.apply(self, index, command)
    return [buffer]


@pytest.mark.parametrize(
    ("snapshot", "is_copy", "pauses"),
    [
        (with_yield, False, True),
        (with_yield, True, True),
        (decorated, True, True),
        (with_one_buffer, False, True),
        (with_own_buffer, False, True),
        (lambda self: b"".join(Commands.snapshot(self)), False, False),
        (lambda self: tuple(Commands.snapshot(self)), False, False),
        (lambda self: (command + b"\n" for command in self.applied), False, True),
        (lambda self: map(b"%b\n".__mod__, self.applied), False, True),
        (lambda self: (piece for piece in Commands.snapshot(self)), True, False),
    ],
)
def test_each_command_is_applied_once(snapshot: Callable[..., Any], *, is_copy: bool, pauses: bool) -> None:
    host = member_with(snapshot, is_copy=is_copy)
    compact_during_a_command(host)
    assert (b"4" not in host.machine.applied) is pauses
    assert after_a_crash(host) == [b"1", b"2", b"3", b"4"]
    assert not host.warnings


@pytest.mark.parametrize("snapshot", [with_yield, with_one_buffer, lambda self: self.applied])
def test_digest_leaves_out_later_commands(snapshot: Callable[..., Any]) -> None:
    host = member_with(snapshot)
    *_, before = digest_steps(host.member)
    steps = digest_steps(host.member)
    host.wiring.done(host.propose(b"4"))
    assert list(steps)[-1] == before


@pytest.mark.parametrize("is_large", [False, True])
def test_only_a_small_generator_is_read_into_memory(monkeypatch: pytest.MonkeyPatch, *, is_large: bool) -> None:
    def snapshot(self: Commands) -> Iterator[bytes]:
        for command in self.applied:
            read.append(command)
            yield command + b"\n"

    read: list[bytes] = []
    if is_large:
        monkeypatch.setattr("raftfast.machine_calls._MAX_FROZEN_BYTES", 1)
    host = member_with(snapshot)
    compact_during_a_command(host)
    host.do_job("state")
    host.wiring.run(0.02)
    assert (len(read), len(host.machine.applied)) == ((2, 3) if is_large else (3, 4))
    assert after_a_crash(host) == [b"1", b"2", b"3", b"4"]


@pytest.mark.parametrize("snapshot", [with_yield, lambda self: with_yield(self)])
def test_long_pause_gets_one_warning(snapshot: Callable[..., Any]) -> None:
    host = member_with(snapshot)
    for _ in range(2):
        compact_during_a_command(host)
        host.wiring.run(0.5)
        host.install_held = False
        host.wiring.run(0.1)
    (warning,) = host.warnings
    assert "Own.snapshot(), because its result may read the state itself" in warning
    assert "snapshot_is_copy" in warning
    assert "yield" not in warning


class Halfway(Commands):
    """While it is troubled, its `restore` changes the state, and then raises."""

    is_troubled = False

    def restore(self, pieces: Iterable[bytes]) -> None:
        super().restore(pieces)
        if self.is_troubled:
            del self.applied[1:]
            raise OSError("the database is locked")


WRITTEN = [b"first", *[b"x"] * 5]


def member_whose_restore_has_failed() -> tuple[Wiring, Host]:
    world = Wiring("abc", machine=Halfway, trim_keep=0, trim_keep_time=0.0, max_log_bytes=1)
    world.form("abc")
    world.done(world["a"].propose(WRITTEN[0]))
    world.run(0.5)
    host = world["c"]
    world.isolate("c")
    world.run(3.0)
    for command in WRITTEN[1:]:
        world.done(world["a"].propose(command))
    world.run(0.5)
    host.machine.is_troubled = True
    world.heal()
    world.until(lambda: "snapshots_refused" in host.member.counters)
    host.machine.applied = [b"wrong"]
    return world, host


def test_member_stores_nothing_until_a_later_restore_has_succeeded() -> None:
    world, host = member_whose_restore_has_failed()
    attempt = host.driver.compaction.force(Reason.REQUEST)
    assert "restore() has failed" in str(attempt.error)
    assert "restore() has failed" in waits_for(host.member)
    assert any("the database is locked" in warning for warning in host.warnings)
    host.machine.is_troubled = False
    world.done(world["a"].propose(b"last"))
    world.until(lambda: host.machine.applied == [*WRITTEN, b"last"])
    assert host.driver.compaction.force(Reason.REQUEST).error is None


def test_member_stops_if_it_gets_entries_after_a_failed_restore() -> None:
    """The others have read their whole logs again, so none of them sends a snapshot."""
    world, host = member_whose_restore_has_failed()
    machine = host.machine
    for name in "ab":
        world[name].crash()
        world[name].config = Config(node_timeout=1.0)
        world[name].start()
    with pytest.raises(SnapshotError, match="start this node again"):
        world.run(10.0)
    assert machine.applied == [b"wrong"]
    host.crash()
    host.start()
    world.until(lambda: host.machine.applied == WRITTEN)


def raises_after_yield(self: Commands) -> Iterator[bytes]:
    yield b"1\n"
    raise KeyError("gone")


@pytest.mark.parametrize(
    ("snapshot", "text", "tracebacks"),
    [
        (lambda self: {}["gone"], "KeyError: 'gone'", 1),
        (lambda self: map({}.__getitem__, ["gone"]), "KeyError: 'gone'", 1),
        (raises_after_yield, "KeyError: 'gone'", 1),
        (lambda self: None, "Own.snapshot() must return bytes or an iterable of bytes, not NoneType", 0),
        (lambda self: "{}", "Own.snapshot() must give bytes, not str", 0),
        (lambda self: [(b"key", b"value")], "Own.snapshot() must give bytes, not tuple", 0),
    ],
)
def test_failure_is_reported_and_tried_again(snapshot: Callable[..., Any], text: str, tracebacks: int) -> None:
    host = member_with(snapshot)
    host.compact()
    host.wiring.run(2.7)
    assert host.member.counters["compactions_failed"] == 3
    assert host.warnings[0].endswith(f"the log keeps growing: {text}")
    assert sum("Traceback" in line for line in host.warnings) == tracebacks
    host.wiring.done(host.propose(b"4"))
    del type(host.machine).snapshot
    host.wiring.run(1.0)
    assert after_a_crash(host) == [b"1", b"2", b"3", b"4"]


@pytest.mark.parametrize("count", [0, 2])
def test_pieces_are_closed_if_the_disk_fails(monkeypatch: pytest.MonkeyPatch, count: int) -> None:
    def write_app(index: int, pieces: Iterator[bytes], *_: object, **__: object) -> None:
        for _number in range(count):
            next(pieces)
        raise StorageError("no space left")

    generator = (b"piece" for _ in range(10))
    host = member_with(lambda self: generator)
    monkeypatch.setattr(host.disk, "write_app", write_app)
    host.compact()
    host.wiring.run(0.1)
    assert list(generator) == []


@pytest.mark.medium
def test_compaction_that_hangs_gets_a_warning_and_a_slow_one_does_not() -> None:
    host = member_with(Commands.snapshot)
    compact_during_a_command(host)
    for _ in range(2):
        host.wiring.run(15)
        host.driver.disk.space.rewritten_bytes += 1
    assert not host.warnings
    host.wiring.run(21)
    (warning,) = host.warnings
    assert warning.startswith("a compaction makes no progress")


def test_stop_gives_up_an_outdated_compaction() -> None:
    host = member_with(Commands.snapshot)
    compact_during_a_command(host)
    for _ in procedures.end(host.driver):
        host.install_held = False
        host.wiring.run(0.02)
    (line,) = (line for line in host.said if line.startswith("compacted"))
    assert line.endswith("because the node is stopping")
    assert host.disk.stored_index == host.member.raft.last_applied
    assert not host.warnings
