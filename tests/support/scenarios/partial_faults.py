"""Runs in which a disk or a port fails while its member goes on answering, and the fault lasts (PROTOCOL 10).

The other runs have these faults too, but check progress only after healing. Here the cluster must serve meanwhile. No
random fault happens, so nothing excuses an election. The node timeout T is a second.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import cast

from raftfast.config import Config
from raftfast.core.member import Member, StoreJob
from raftfast.runtime.ready import is_ready, waits_for
from raftfast.testing.world.process import SimulatedNode
from raftfast.testing.world.settings import Faults
from strict import StrictSimulation

__all__ = ["PartialFaults"]

_MAX_BYTES = 2000
"""The limit of the log in memory, and of each member's pending commands."""

Check = Callable[[SimulatedNode, list[SimulatedNode]], None]


def _member(node: SimulatedNode) -> Member:
    return cast(Member, node.member)


class PartialFaults:
    """A run with one seed. Each check gets the leader and the followers of a healthy cluster."""

    def __init__(self, seed: int, nodes: int = 3, *, keep: int = 400) -> None:
        """Takes the seed and the number of nodes, at least 3. `keep` is the number of trace lines to keep."""
        self.simulation = StrictSimulation(
            seed,
            nodes,
            config=Config(node_timeout=1.0, max_voters=nodes, max_log_bytes=_MAX_BYTES, max_pending_bytes=_MAX_BYTES),
            faults=Faults(delay=Random(seed).choice((0.0005, 0.002))),
            keep=keep,
            again=f"PartialFaults({seed}, {nodes}).run() runs it again",
        )
        self._rng = self.simulation.rng
        self._term = 0

    def run(self, *checks: Check) -> None:
        """Forms a cluster and runs the given checks, or else all in a random order. Raises SimulationFailure."""
        simulation = self.simulation
        every = [getattr(self, name) for name in dir(self) if name.startswith("check_")]
        simulation.form()
        for check in checks or self._rng.sample(every, len(every)):
            simulation._wait_for_convergence()
            simulation.trace.note(simulation.timeline.now, 0, check.__name__)
            leader = cast(SimulatedNode, simulation.leader())
            others = [node for node in simulation.nodes if node is not leader]
            self._rng.shuffle(others)
            self._term = _member(leader).raft.current_term
            check(leader, others)
            simulation.heal()
        simulation.converge()

    def _require(self, holds: object, otherwise: str) -> None:
        if not holds:
            self.simulation.fail(otherwise)

    def _require_elections(self, most: int) -> None:
        count = max(node.member.raft.current_term for node in self.simulation.nodes if node.member) - self._term
        self._require(count <= most, f"the fault has cost {count} elections")

    def _require_blames_disk(self, node: SimulatedNode) -> None:
        member = _member(node)
        self._require(not is_ready(member) and "disk" in waits_for(member), f"node {node.number} hides its hung disk")

    def _write(self, node: SimulatedNode, seconds: float) -> None:
        for _ in range(round(seconds / 0.2)):
            self.simulation.propose(node, b"r0 x")
            self.simulation.run_for(0.2)

    def _require_service(self, node: SimulatedNode, attempts: int = 1) -> None:
        for _ in range(attempts):
            call = self.simulation.propose(node, b"r0 x")
            self.simulation.run_until(lambda: call.state != "open", 4.0)  # noqa: B023
            if call.state == "done":
                return
        self.simulation.fail(f"node {node.number} serves no command")

    def _slow_down(self, nodes: list[SimulatedNode], seconds: float) -> None:
        """Lets each write take 0.3 to 1.3 times `seconds`."""
        for node in nodes:
            node.slow_disk(seconds / self.simulation.faults.disk_delay)

    # ------------------------------------------------------------------ one disk

    def check_hung_leader(self, leader: SimulatedNode, others: list[SimulatedNode]) -> None:
        """A leader whose disk hangs says so, and hands over in the end."""
        leader.stall_disk(20.0)
        self._write(others[0], 4.0)
        self._require_blames_disk(leader)
        self.simulation.run_for(13.0)
        self._require(self.simulation.leader() in others, "a member leads with a hung disk")
        self._require_service(others[0])
        self._require_elections(1)

    def check_slow_leader(self, leader: SimulatedNode, others: list[SimulatedNode]) -> None:
        """A leader hands over if its disk moves, but stays far behind."""
        self._slow_down([leader], 2.5)
        self._write(others[0], 25.0)
        self._require(self.simulation.leader() in others, "a member leads with a disk that is too slow")
        self._require_elections(1)

    def check_hung_follower(self, leader: SimulatedNode, others: list[SimulatedNode]) -> None:
        """A follower whose disk hangs says so, also if it has applied everything."""
        others[0].stall_disk(6.0)
        self._require_service(leader)
        self.simulation.run_for(4.0)
        self._require_blames_disk(others[0])
        self._require_elections(0)

    def check_memory(self, leader: SimulatedNode, others: list[SimulatedNode]) -> None:
        """The entries that wait for a leader's disk are bounded, and a short stall costs no election."""
        leader.stall_disk(2.6)
        for _ in range(100):
            self.simulation.propose(self._rng.choice([leader, others[0]]), b"r0 " + b"x" * (_MAX_BYTES // 4))
            self.simulation.run_for(0.025)
        jobs = [job for job in leader.driver.writes.waiting if isinstance(job, StoreJob)]
        held = sum(len(line) for job in jobs for line in job.lines)
        self._require(held < (self.simulation.size + 4) * _MAX_BYTES, f"{held} bytes wait for the disk")
        self.simulation.run_for(2.0)
        self._require_elections(0)

    # ------------------------------------------------------------------ all disks

    def check_shared_stall(self, leader: SimulatedNode, others: list[SimulatedNode]) -> None:
        """A stall of all disks costs no election, also if the leader's begins a write earlier and ends later."""
        seconds = self._rng.uniform(3.5, 6.0)
        leader.stall_disk(seconds + 0.3)
        self._require_service(leader)
        for node in others:
            node.stall_disk(seconds)
        for node in (leader, others[0]):  # an overfull log makes a hand-over due
            self.simulation.propose(node, b"r0 " + b"x" * (_MAX_BYTES * 3 // 4))
        for _ in range(round(seconds / 0.2) + 5):
            self._write(leader, 0.2)
            self._require(_member(leader).raft.accepts_proposals, "the leader hands over after a shared stall")
        self._require_elections(0)

    def check_slow_disks(self, leader: SimulatedNode, others: list[SimulatedNode]) -> None:
        """If all disks are slow, the cluster serves and keeps its leader."""
        self._slow_down([leader, *others], 1.2)
        self._write(others[0], 8.0)
        self._require_service(others[0], attempts=3)
        self._require_elections(0)

    def check_slow_election(self, leader: SimulatedNode, others: list[SimulatedNode]) -> None:
        """An election ends although syncs take longer than T."""
        self._slow_down(others, 2.2)
        leader.crash()
        is_led = self.simulation.run_until(lambda: self.simulation.leader() is not None, 40.0)
        self._require(is_led, "no elections end on slow disks")
        self._require_elections(5)

    # ------------------------------------------------------------------ ports

    def check_closed_port(self, leader: SimulatedNode, others: list[SimulatedNode]) -> None:
        """The followers serve if none of them can connect to the leader."""
        self.simulation.network.close_port(leader, others)
        self._write(leader, 1.0)
        self._require_service(others[0])
        self.simulation.run_for(4.0)
        self._require_elections(1)

    def check_port_closed_to_one(self, leader: SimulatedNode, others: list[SimulatedNode]) -> None:
        """One follower that can't connect deposes nobody."""
        self.simulation.network.close_port(leader, others[:1])
        self._write(others[0], 5.0)
        self._require_service(others[1])
        self._require_elections(0)
