"""Exact executions of a client and its members (PROTOCOL 17), in virtual time."""

from __future__ import annotations

import mmap
import weakref
from collections.abc import Iterable, Iterator

import pytest

from client_wiring import add_client, cluster_with_client
from raftfast.core.metadata.entries import NodeForget
from raftfast.errors import SnapshotError
from raftfast.messages import Module, Propose
from raftfast.runtime.ready import waits_for
from wiring import Commands, Wiring


def test_first_commands_of_a_client_outlive_an_earlier_one_that_expires() -> None:
    world, client = cluster_with_client("b")
    world.held = lambda sender, to, message: sender.name == "b" and isinstance(message, Propose)
    early = client.propose(b"early")
    world.run(2.0)
    late = client.propose(b"late")
    world.until(lambda: early.answered)
    world.run(0.3)
    world.cut_all(world["b"], world["a"])
    world.release()
    world.done(late)
    assert client.machine.applied == [b"first", b"late"]


def test_read_of_a_client_does_not_wait_for_a_pause_of_its_member() -> None:
    world, client = cluster_with_client("b")
    world["b"].driver.schedule()
    world["b"].member.begin_pause(world.now)
    world.done(world["a"].propose(b"second"))
    world.done(client.barrier())
    assert client.machine.applied == [b"first", b"second"]
    assert world["b"].machine.applied == [b"first"]


def test_calls_of_a_client_do_not_time_out_in_its_own_pause() -> None:
    world, client = cluster_with_client("b")
    client.member.begin_pause(world.now)
    command = client.propose(b"second")
    world.run(0.1)
    read = client.barrier()
    world.run(5.0)
    client.member.end_pause(world.now)
    world.done(command)
    world.done(read)


def test_client_keeps_its_link_while_its_long_frame_arrives() -> None:
    world, client = cluster_with_client("b")
    (link,) = (end for end in world.ends.values() if world.peer_of(end) is client)
    world.held = lambda sender, to, message: sender is client and isinstance(message, Module | Propose)
    command = client.propose(b"long")
    for _ in range(20):
        link.partial_bytes += 1000
        world.run(0.1)
    assert link.id in world.ends
    world.release()
    world.done(command)


def test_client_sends_its_command_to_another_member_if_its_own_is_forgotten() -> None:
    world, client = cluster_with_client("b", later="a")
    world.done(world["a"].entry(NodeForget(world["b"].id, 0)))
    world.done(client.propose(b"second"))
    assert client.machine.applied == [b"first", b"second"]


@pytest.mark.medium
@pytest.mark.parametrize("fails_at_once", [False, True])
def test_client_does_not_make_members_repeat_a_snapshot_that_fails(fails_at_once: bool) -> None:
    world = Wiring("abc", trim_keep=1, trim_keep_time=0.0)  # so that no stored state is new enough
    world.form("abc")
    world.done(world["a"].propose(b"first"))
    world.run(0.3)
    attempts = []

    def failing_pieces() -> Iterator[bytes]:
        raise SnapshotError("a value of a wrong type")
        yield b""

    def snapshot() -> Iterable[bytes]:
        attempts.append(world.now)
        return list(failing_pieces()) if fails_at_once else failing_pieces()

    for name in "abc":
        world[name].machine.snapshot = snapshot
    client = add_client(world, "abc")
    world.run(3.0)
    assert len(attempts) == 3
    assert waits_for(client.member).count("a value of a wrong type") == 3
    for name in "abc":
        del world[name].machine.snapshot
    world.until(lambda: client.machine.applied == [b"first"])


@pytest.mark.medium
def test_client_unmaps_each_piece_when_its_restore_has_read_it(monkeypatch: pytest.MonkeyPatch) -> None:
    mapped: weakref.WeakSet[mmap.mmap] = weakref.WeakSet()
    counts: list[int] = []

    class Noted(mmap.mmap):
        def __init__(self, *_: int) -> None:
            mapped.add(self)

    class Counting(Commands):
        def restore(self, pieces: Iterable[bytes]) -> None:
            super().restore(counts.append(len(mapped)) or piece for piece in pieces)

    world = Wiring("a", machine=Counting)
    world.run(0.1)
    world.done(world["a"].propose(b"x" * (2 << 20)))
    monkeypatch.setattr(mmap, "mmap", Noted)
    client = add_client(world, "a")
    world.until(lambda: client.machine.applied == world["a"].machine.applied)
    assert counts == list(reversed(range(len(counts))))
    assert len(counts) > 3
