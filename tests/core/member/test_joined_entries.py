"""Entries that arrive while the leader writes leave in one message, and wait for no disk that hangs."""

from __future__ import annotations

from typing import Any

import pytest

from raftfast.hot import batch, wire
from raftfast.messages import AppendEntries, AppendEntriesAck
from wiring import Token, Wiring

CLIENT = b"c" * 40


def steady(**settings: Any) -> Wiring:
    world = Wiring("abc", **settings)
    world.form("abc")
    for host in world.hosts.values():
        world.done(host.propose(b"warm"))
    world.run(0.1)
    world.passed.clear()
    return world


def busy_leader(**settings: Any) -> Wiring:
    """Returns a cluster whose leader `a` has just begun a write, which nobody has acknowledged."""
    world = steady(**settings)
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


def from_client(world: Wiring, sequence: int, command: bytes) -> None:
    """Does what the leader does with the entry of a client."""
    key = b"%b:%d" % (CLIENT, sequence)
    world["a"].member.proposals.add_forwarded(key, b"APP %b %b" % (key, command), Token(), world.now)
    world["a"].driver.request_turn()


def appends(world: Wiring) -> list[AppendEntries]:
    return [each for _, to, each in world.passed if to == "c" and isinstance(each, AppendEntries) and each.lines]


def sizes(world: Wiring) -> list[int]:
    """Returns the number of entries in each message to `c` that has any."""
    return [len(message.lines) for message in appends(world)]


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


@pytest.mark.medium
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


def test_own_commands_that_have_waited_obey_max_append_bytes() -> None:
    world = busy_leader(max_append_bytes=4096)
    tokens = []
    for _ in range(60):
        tokens.append(world["a"].propose(b"x" * 1000))
        world.flow()
    world["a"].disk_held = False
    world.release()
    world.flow()
    assert all(token.ok for token in tokens)
    assert max(sum(map(len, each.lines)) for each in appends(world)) <= 4096


def test_entries_of_clients_fit_the_smallest_max_frame() -> None:
    world = steady(max_frame=9 << 20)
    for sequence in range(1000, 2000):
        from_client(world, sequence, b"x" * 998)
    from_client(world, 2000, b"x" * batch.MAX_COMMAND_BYTES)
    world.flow()
    assert max(len(wire.encode(each)) for each in appends(world)) <= 9 << 20


def test_own_commands_do_not_wait_for_a_slow_write() -> None:
    world = busy_leader()
    world["a"].propose(b"1")
    world.flow()
    world.now += 0.01
    if world.now >= world["a"].wakes_at:
        world["a"].driver.tick()
    world["a"].propose(b"2")
    world.flow()
    assert any(line.endswith(b"2") for each in appends(world) for line in each.lines)


def test_copy_that_is_answered_before_its_turn_causes_no_empty_write() -> None:
    """A client sends its entry again after it has changed its member. The first copy is committed just then."""
    world = steady()
    leader = world["a"]
    from_client(world, 0, b"")
    world.flow()
    world.held = lambda sender, to, message: isinstance(message, AppendEntriesAck)
    key = CLIENT + b":1"
    world["b"].member.proposals.add_forwarded(key, b"APP %b x" % key, Token(), world.now)
    world["b"].driver.request_turn()
    world.flow()
    jobs = leader.driver.writes.queued
    last = leader.member.raft.log.last_index
    from_client(world, 1, b"x")
    world.release()
    world.flow()
    assert leader.member.raft.log.last_index == last
    assert leader.driver.writes.queued == jobs
