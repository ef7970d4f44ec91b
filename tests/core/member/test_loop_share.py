"""How long a node applies its backlog in each pass of a busy event loop, in virtual time (PROTOCOL 5.8)."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from client_wiring import add_client
from raftfast.runtime.ready import is_ready
from wiring import Commands, Host, Wiring

pytestmark = pytest.mark.medium

T = 1.0
STEP = 0.002
COMMAND = 0.001
"""Seconds that one command takes."""

SLACK = STEP + 2 * COMMAND
"""By how much a step may exceed its extra time."""


class Backlog:
    """A cluster in which some nodes have many committed entries to apply. `a` leads, and `x` is a client."""

    def __init__(self, names: str) -> None:
        class Timed(Commands):
            def apply(self, index: int, command: bytes) -> bytes:
                if any(host.machine is self for host in behind):
                    world.now += COMMAND
                return super().apply(index, command)

        behind: list[Host] = []
        world = self.world = Wiring("abcde" if len(names) > 1 else "abc", machine=Timed, node_timeout=T)
        world.form("".join(world.hosts))
        if "x" in names:
            client = add_client(world, "b")
            world.until(lambda: is_ready(client.member))
        proposer = next(host for name, host in reversed(world.hosts.items()) if name not in names + "x")
        world.done(proposer.propose(b"first"))
        behind = self.hosts = [world[name] for name in names]
        for host in behind:
            host.member.pause.readers += 1
        for _ in range(300):
            world.done(proposer.propose(b"command"))
        world.run(0.2)
        for host in behind:
            host.member.pause.readers -= 1
            host.is_time_up = lambda began: world.now - began > STEP

    def passes(self, other_work: Callable[[int], float]) -> list[tuple[float, float]]:
        """Runs the nodes on one event loop until the first has no backlog. Returns its step and the time of each pass.

        `other_work` returns the seconds that the service needs after so many commands were applied.
        """
        world, first = self.world, self.hosts[0]
        found = []
        while True:
            began, applied = world.now, len(first.machine.applied)
            first.turn()
            step = world.now - began
            for host in self.hosts[1:]:
                host.turn()
            if first.member.raft.last_applied == first.member.raft.commit_index:
                return found
            world.now += other_work(len(first.machine.applied) - applied)
            found.append((step, world.now - began))


@pytest.mark.parametrize("name", ["a", "b", "x"], ids=["leader", "follower", "client"])
def test_node_that_is_behind_gets_half_of_a_busy_loop(name: str) -> None:
    steps = [step for step, _ in Backlog(name).passes(lambda count: 0.02)]
    assert steps[0] <= SLACK, "no entry has waited for the loop yet"
    assert steps[8:]
    assert all(0.02 < step <= 0.02 + SLACK for step in steps[8:])


@pytest.mark.parametrize("name", ["a", "b"], ids=["leader", "follower"])
def test_steps_stay_short_on_an_idle_loop(name: str) -> None:
    assert max(step for step, _ in Backlog(name).passes(lambda count: 0.0)) <= SLACK


@pytest.mark.parametrize(
    ("name", "other_work", "extra"),
    [("a", 0.04, T / 20 - 0.04), ("a", 0.06, 0.0), ("b", 0.06, T / 10 - 0.06), ("b", 0.095, T / 100)],
)
def test_step_shrinks_in_a_long_pass_and_sooner_on_the_leader(name: str, other_work: float, extra: float) -> None:
    longest = max(step for step, _ in Backlog(name).passes(lambda count: other_work))
    assert extra < longest <= extra + SLACK


@pytest.mark.parametrize("factor", [3, 10, 30])
def test_pass_stays_short_if_each_command_makes_work_for_the_service(factor: int) -> None:
    passes = Backlog("b").passes(lambda count: count * factor * COMMAND)
    assert max(whole for _, whole in passes) < T / 5


@pytest.mark.parametrize("delay", [3, 4])
def test_pass_stays_short_if_that_work_comes_some_passes_later(delay: int) -> None:
    counts = [0] * delay

    def other_work(count: int) -> float:
        counts.append(count)
        return counts.pop(0) * 30 * COMMAND

    assert max(whole for _, whole in Backlog("b").passes(other_work)) < 2 * T / 3


def test_pass_stays_short_with_several_nodes_on_one_loop() -> None:
    passes = Backlog("bcd").passes(lambda count: 0.01)
    assert T / 20 < max(whole for _, whole in passes) < T / 5
