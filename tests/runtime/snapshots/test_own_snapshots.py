"""Each obvious way to write `snapshot` is right or gets a warning, and none ends a member."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from raftfast import StorageError
from raftfast.node.digest import digest_steps
from raftfast.runtime import procedures
from wiring import Commands, Host, Wiring


def member_with(snapshot: Callable[..., Any]) -> Host:
    world = Wiring("a", machine=type("Own", (Commands,), {"snapshot": snapshot}))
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


@pytest.mark.parametrize(
    ("snapshot", "pauses"),
    [
        (with_yield, True),
        (decorated, True),
        (with_one_buffer, True),
        (lambda self: b"".join(Commands.snapshot(self)), False),
        (lambda self: (piece for piece in Commands.snapshot(self)), False),
    ],
)
def test_each_command_is_applied_once(snapshot: Callable[..., Any], *, pauses: bool) -> None:
    host = member_with(snapshot)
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
    assert "Own.snapshot(), because its generator reads the state itself" in warning
    assert "yield" not in warning


@pytest.mark.parametrize(("note", "has_local_copy", "warnings"), [(str, False, 1), (float, False, 0), (str, True, 0)])
def test_guess_that_relies_on_an_attribute_gets_one_warning(note: type, has_local_copy: bool, warnings: int) -> None:
    def snapshot(self: Any) -> Iterator[bytes]:
        self.noted = note(100 + len(self.applied))
        return (piece for piece in Commands.snapshot(self)) if has_local_copy else with_yield(self)

    host = member_with(snapshot)
    for _ in range(2):
        host.wiring.done(host.propose(b"x"))
        host.compact()
        host.wiring.run(0.1)
    assert len(host.warnings) == warnings
    for words in ("Own.snapshot()", "applied twice", "`yield`", "local variable"):
        assert all(words in warning for warning in host.warnings)


def test_warning_about_a_restore_that_raises_says_to_kill_the_process() -> None:
    def restore(pieces: Iterator[bytes]) -> None:
        if list(pieces):
            raise OSError("the old working copy can't be removed")

    world = Wiring("ab", trim_keep=1, trim_keep_time=0.0)
    world.run(0.1)
    for _ in range(5):
        world.done(world["a"].propose(b"x"))
    host = world["b"]
    host.machine.restore = restore
    world["a"].meet(host)
    world.until(lambda: "snapshots_refused" in host.member.counters)
    world.settle()
    assert any("working copy" in warning and "kill the process" in warning for warning in host.warnings)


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
