"""When the processes that have not proposed a command learn of its commit (PROTOCOL 5.4 and 17.2)."""

from __future__ import annotations

import pytest

from client_wiring import cluster_with_client
from raftfast.core.consensus.leading import LATE_NOTICE
from raftfast.messages import AppendEntries, Propose
from wiring import Wiring


def step(world: Wiring, seconds: float) -> None:
    """Moves the clock once, and runs the timers that are due."""
    world.now += seconds
    for host in world.hosts.values():
        if world.now >= host.wakes_at:
            host.driver.tick()
    world.flow()


def quiet_cluster() -> Wiring:
    """Returns a cluster with a client of `c`, in which each process has a session."""
    world, _ = cluster_with_client("c")
    for host in world.hosts.values():
        world.done(host.propose(b"warm"))
    world.run(0.1)
    world.until(lambda: world["a"].member.raft.wake_at() > world.now + 0.05)  # no heartbeat tells anything
    return world


def informed(world: Wiring, command: bytes) -> str:
    return "".join(name for name, host in world.hosts.items() if command in host.machine.applied)


@pytest.mark.parametrize("writer", "abx")
def test_all_processes_learn_at_once_of_a_write_after_a_quiet_time(writer: str) -> None:
    world = quiet_cluster()
    world[writer].propose(b"x")
    world.flow()
    assert informed(world, b"x") == "abcx"


def test_last_write_of_a_burst_takes_one_short_wait_for_each_hop() -> None:
    world = quiet_cluster()
    for command in (b"x", b"y", b"z"):
        world["a"].propose(command)
        world.flow()
    assert informed(world, b"z") == "a"
    step(world, LATE_NOTICE)
    assert informed(world, b"z") == "abc"
    step(world, LATE_NOTICE)
    assert informed(world, b"z") == "abcx"


def test_all_processes_learn_at_once_of_a_command_that_the_state_machine_announces() -> None:
    world = quiet_cluster()
    world["a"].propose(b"x")
    world.flow()
    for host in world.hosts.values():
        apply, announce = host.machine.apply, host.driver._announce
        host.machine.apply = lambda index, command, apply=apply, announce=announce: announce() or apply(index, command)
    world["a"].propose(b"awaited")
    world.flow()
    assert informed(world, b"awaited") == "abcx"


def test_steady_writer_causes_few_messages_to_idle_processes() -> None:
    world = quiet_cluster()
    world.passed.clear()
    for _ in range(100):
        world["b"].propose(b"x")
        step(world, 0.0005)
    appends = [(to, message) for _, to, message in world.passed if isinstance(message, AppendEntries)]
    assert 4 <= sum(to == "x" for to, _ in appends) <= 8
    assert sum(to == "c" and not message.lines for to, message in appends) == 1


def test_writer_that_calls_again_at_once_needs_no_timer_for_notices() -> None:
    world = quiet_cluster()
    leader = world["a"]
    answer = leader.answer
    left = [b"last", b"z", b"y"]
    timers: list[float] = []

    def call_again(answers: list[object]) -> None:
        if answers and left:
            leader.propose(left.pop())
        answer(answers)

    leader.answer = call_again
    leader.wake = timers.append
    leader.propose(b"x")
    world.flow()
    assert informed(world, b"last") == "a"
    assert timers == [world.now + LATE_NOTICE]


def client_with_open_command() -> Wiring:
    """Returns a cluster that has committed `other`, while a command of the client is on its way to the leader."""
    world = quiet_cluster()
    world.held = lambda sender, to, message: sender.name == "c" and isinstance(message, Propose)
    world["x"].propose(b"own")
    world.flow()
    world["a"].propose(b"other")
    world.flow()
    step(world, LATE_NOTICE)
    assert informed(world, b"other") == "abc"
    return world


def test_client_gets_the_entries_of_others_with_its_own() -> None:
    world = client_with_open_command()
    world.passed.clear()
    world.release()
    world.flow()
    assert world["x"].machine.applied[-2:] == [b"other", b"own"]
    assert sum(to == "x" for _, to, _ in world.passed) == 1


def test_client_whose_command_hangs_gets_the_entries_of_others_after_a_pause() -> None:
    world = client_with_open_command()
    step(world, 0.01)
    assert informed(world, b"other") == "abcx"
    assert not informed(world, b"own")


def test_client_that_has_written_is_fed_while_its_member_pauses_for_a_snapshot() -> None:
    world = quiet_cluster()
    world["c"].driver.guard(world["c"].member.begin_pause, world.now)
    for writer, command in ("x", b"own"), ("a", b"other"):
        world[writer].propose(command)
        world.flow()
        step(world, 0.01)
        step(world, LATE_NOTICE)
        assert informed(world, command) == "abx"


@pytest.mark.medium
@pytest.mark.parametrize("trim_keep_time", [0.0, 0.05])
def test_client_whose_command_hangs_needs_no_snapshot(trim_keep_time: float, monkeypatch: pytest.MonkeyPatch) -> None:
    world, client = cluster_with_client("c", trim_keep_time=trim_keep_time)
    world.done(client.propose(b"warm"))
    monkeypatch.setattr(client.driver.jobs, "swap_in", lambda _: pytest.fail("the client has loaded a snapshot"))
    world.held = lambda sender, to, message: sender.name == "c" and isinstance(message, Propose)
    own = client.propose(b"own")
    for _ in range(400):
        world["a"].propose(b"other")
        step(world, trim_keep_time / 100 or 0.0001)
    world.release()
    world.done(own)


def test_timers_of_notices_run_no_other_timer_of_the_member(monkeypatch: pytest.MonkeyPatch) -> None:
    """Some of those send a message each time."""
    world = quiet_cluster()
    world.steady = False
    world.settle()
    ticks: list[float] = []
    tick = world["a"].member.tick
    monkeypatch.setattr(world["a"].member, "tick", lambda now: ticks.append(now) or tick(now))
    for _ in range(10):
        world["a"].propose(b"x")
        world.flow()
        step(world, LATE_NOTICE)
    assert len(world["b"].machine.applied) == len(world["a"].machine.applied)
    assert len(ticks) <= 1
