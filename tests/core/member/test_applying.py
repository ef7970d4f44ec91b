"""Applied entries: one without effect changes no voters (PROTOCOL 8), and quick ones may have more commands."""

from __future__ import annotations

import pytest

from wiring import Wiring

NOBODY = b"f" * 40
ADDRESS = b"10.0.0.9:7000@17000,,tls-port=0,shard-id=" + NOBODY


@pytest.mark.medium
@pytest.mark.parametrize(
    "entry",
    [
        b"ADD_VOTER nobody",
        b"ADD_VOTER " + NOBODY,
        b"ADD_VOTER nobody else",
        b"DEL_VOTER nobody",
        b"DEL_VOTER " + NOBODY,
        b"NODE_JOIN " + NOBODY + b" nowhere learner",
        b"NODE_JOIN " + NOBODY + b" nowhere voter",
        b"NODE_JOIN " + NOBODY + b" " + ADDRESS + b" voter",
        b"NODE_JOIN nobody voter",
        b"NODE_FORGET nobody 0",
        b"NOOP x",
    ],
)
def test_an_entry_without_effect_leaves_the_voters_as_they_are(entry: bytes) -> None:
    """A restart reads them from the node lines. If the two differed, two majorities might share no voter."""
    world = Wiring("ab")
    world.form("ab")
    a, b = world["a"], world["b"]
    voters = a.member.raft.voters
    a.member.raft._append([entry])
    token = a.propose(b"x")
    world.until(lambda: token.answered and b.machine.applied == [b"x"])
    assert a.member.raft.voters == b.member.raft.voters == a.member.state.voters() == b.member.state.voters() == voters


@pytest.mark.parametrize(
    ("commands", "milliseconds", "busy", "most"),
    [
        pytest.param(100, 4, 4, 125, id="5 ms of processor time"),
        pytest.param(8, 9, 9, 4, id="slow commands"),
        pytest.param(10, 0.1, 0.1, 40, id="four times what was measured"),
        pytest.param(100, 21, 1, 95, id="the process waited for a core"),
        pytest.param(1, 101, 1, 1, id="apply slept for longer than a heartbeat"),
    ],
)
def test_entries_are_sized_by_the_time_of_a_command(commands: int, milliseconds: float, busy: float, most: int) -> None:
    world = Wiring("a")
    host = world["a"]
    member = host.member
    member.tick(world.now)
    member.proposals.pace.on_answered(commands, 0.0)

    def run(now: float, is_time_up: object) -> bool:
        member.raft.last_applied += 1
        member.applier.command_count = commands
        world.now += milliseconds / 1000
        host.processor_clock = lambda: busy / 1000  # type: ignore[method-assign]
        return True

    member.applier.run = run  # type: ignore[method-assign]
    assert host.driver._apply(world.now)
    assert member.proposals.pace.next_entry() == most
