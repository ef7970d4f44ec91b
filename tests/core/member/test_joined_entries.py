"""Entries that arrive while the leader writes leave in one message, and wait for no disk that hangs."""

from __future__ import annotations

import pytest

from raftfast.messages import AppendEntries, AppendEntriesAck
from wiring import Token, Wiring


def busy_leader() -> Wiring:
    """Returns a cluster whose leader `a` has just begun a write, which nobody has acknowledged."""
    world = Wiring("abc")
    world.form("abc")
    for host in world.hosts.values():
        world.done(host.propose(b"warm"))
    world.run(0.1)
    world["a"].disk_held = True
    world.held = lambda sender, to, message: isinstance(message, AppendEntriesAck)
    world["a"].propose(b"own")
    world.flow()
    world.passed.clear()
    return world


def forward(world: Wiring, *commands: bytes) -> list[Token]:
    tokens = []
    for command in commands:
        tokens.append(world["b"].propose(command))
        world.flow()
    return tokens


def sizes(world: Wiring) -> list[int]:
    """Returns the number of entries in each message to `c` that has any."""
    sent = [message for _, to, message in world.passed if to == "c" and isinstance(message, AppendEntries)]
    return [len(message.lines) for message in sent if message.lines]


def test_forwarded_entries_leave_together_after_the_write() -> None:
    world = busy_leader()
    tokens = forward(world, b"1", b"2", b"3")
    world["a"].disk_held = False
    world.flow()
    assert sizes(world) == [3]
    world.release()
    world.flow()
    assert all(token.ok for token in tokens)


def test_forwarded_entries_are_committed_although_the_disk_of_the_leader_hangs() -> None:
    world = busy_leader()
    tokens = forward(world, b"1", b"2")
    world.release()
    world.flow()
    assert all(token.ok for token in tokens)


def test_forwarded_entries_do_not_wait_for_a_slow_write() -> None:
    world = busy_leader()
    forward(world, b"1")
    world.now += 0.01
    forward(world, b"2", b"3")
    assert sizes(world) == [2, 1]


def test_large_entry_does_not_overtake_those_that_wait() -> None:
    world = busy_leader()
    commands = [b"1", b"x" * 100_000, b"3"]
    tokens = forward(world, *commands)
    world.release()
    world.flow()
    assert all(token.ok for token in tokens)
    assert world["b"].machine.applied[-3:] == commands


def test_own_commands_leave_with_the_forwarded_entries() -> None:
    world = busy_leader()
    tokens = []
    for command in (b"1", b"2"):
        tokens.append(world["a"].propose(command))
        tokens += forward(world, b"forwarded")
    world["a"].disk_held = False
    world.flow()
    assert sizes(world) == [3]
    world.release()
    world.flow()
    assert all(token.ok for token in tokens)


@pytest.mark.parametrize("size", [1, 100_000, 700_000])
@pytest.mark.parametrize("disk_hangs", [False, True])
def test_own_commands_that_wait_are_committed_in_order(size: int, *, disk_hangs: bool) -> None:
    """Later commands ask for no turn while the first one waits, however large they are."""
    world = busy_leader()
    commands = [b"1", b"x" * size, b"y" * size, b"z" * size, b"5"]
    tokens = []
    for command in commands:
        tokens.append(world["a"].propose(command))
        world.flow()
    assert not sizes(world)
    world["a"].disk_held = disk_hangs
    world.release()
    world.flow()
    assert all(token.ok for token in tokens)
    assert world["a"].machine.applied[-5:] == commands
