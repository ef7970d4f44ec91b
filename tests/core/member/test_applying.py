"""Applied entries: one without effect changes no voters (PROTOCOL 8), and quick ones may have more commands."""

from __future__ import annotations

import pytest

from wiring import Wiring

NOBODY = b"f" * 40
ADDRESS = b"10.0.0.9:7000@17000,,tls-port=0,shard-id=" + NOBODY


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
    ("entries", "milliseconds", "busy", "most"),
    [
        (20, 2, 2, 16),
        (1, 1, 1, 16),
        (1, 2, 2, 8),
        (1, 6, 6, 4),
        (20, 20, 20, 4),
        pytest.param(1, 20, 1, 16, id="the process waited for a core"),
        pytest.param(1, 101, 1, 4, id="apply slept for longer than a heartbeat"),
    ],
)
def test_entries_get_more_commands_if_each_entry_is_applied_quickly(
    entries: int, milliseconds: int, busy: int, most: int
) -> None:
    """Under load there is always more to apply, so a turn takes its 2 ms even if the entries are short. Only the time
    for each entry shows that they can be longer again after a slow moment."""
    world = Wiring("a")
    host = world["a"]
    member = host.member
    member.proposals.intake.max_entry_commands = 8

    def run(now: float, is_time_up: object) -> bool:
        member.raft.last_applied += entries
        world.now += milliseconds / 1000
        host.processor_clock = lambda: busy / 1000  # type: ignore[method-assign]
        return True

    member.applier.run = run  # type: ignore[method-assign]
    assert host.driver._apply(world.now)
    assert member.proposals.intake.max_entry_commands == most
