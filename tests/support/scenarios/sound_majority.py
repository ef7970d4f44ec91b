"""Runs for one law: if a majority is sound and connected, it serves, whatever the others suffer and for however long.

Random faults end at any moment, and only a majority is healed. Its members and two clients must then answer writes and
reads, and keep a lock. docs/guarantees.md lists the exceptions. The node timeout T is a second.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from itertools import count, permutations
from random import Random
from typing import cast

from raftfast.core.consensus.leading import Leadership
from raftfast.core.member import Member, Origin, StoreJob
from raftfast.errors import RaftError
from raftfast.messages import Role
from raftfast.runtime.ready import is_ready
from raftfast.testing.checks.workload import Barrier, Operation
from raftfast.testing.world.process import SimulatedNode
from raftfast.testing.world.settings import Faults, draw_config, draw_faults
from raftfast.typed.containers.locks import Lock
from raftfast.typed.containers.tables.tables import Tables
from raftfast.typed.machine.router import TABLES, Router

from .client_runs import ClientSimulation
from .lasting_faults import LastingFaults, LastingStorm, is_frozen
from .service import Service

__all__ = ["SoundMajority"]

_MAX_BYTES = 3000
"""The limit of the log in memory, and of each process's pending commands."""

_SETTLE_ROUNDS = (9, 9, 9, 20)
"""Rounds from the healing to the first call that counts. The hand-over after 15 T comes within the count, or before."""

_ROUNDS = 10
"""Each process gets a write and a read in each round. A round takes a second."""

_MIN_ANSWERS = 16
"""A faulty leader may lose its office at any time, so a few calls may fail."""

_MAX_ELECTIONS = 6

_RETRY_FACTOR = 10
"""A member that has failed to write its state waits this many times as long as the attempt took."""

_SLOW_WRITE_SECONDS = 0.5
"""The threshold of the alert RaftfastDiskIsSlow."""

_SAME_VOTERS = dict.fromkeys(("voter_change", "forget", "join", "entry", "reset", "wipe"), 0.0)
"""These faults would change what a majority is."""

_Calls = dict[SimulatedNode, list[Operation | Barrier]]


def _draw_write(rng: Random) -> bytes:
    return TABLES + Tables.write.encode("values", {}, {rng.choice("abc"): "x" * rng.choice((0, 100, 300))}, 0.0)


def _member(node: SimulatedNode) -> Member:
    return cast(Member, node.member)


class _Cluster(ClientSimulation):
    """Its clients stay sound, and take over no folder."""

    def _disturb(self) -> None:
        pass

    def successor_of(self, node: SimulatedNode, origin: Origin) -> None:
        return None


class SoundMajority:
    """A run with one seed."""

    def __init__(self, seed: int, nodes: int = 3, *, keep: int = 400) -> None:
        """Takes the seed and the number of nodes, at least 3. `keep` is the number of trace lines to keep."""
        rng = Random(seed)
        faults = draw_faults(rng)
        self.simulation = _Cluster(
            seed,
            nodes,
            clients=2,
            state_machine=partial(Router, None),
            command=_draw_write,
            config=replace(
                draw_config(rng),
                max_voters=nodes,
                max_log_bytes=_MAX_BYTES,
                max_pending=1000,
                max_pending_bytes=_MAX_BYTES,
                max_sessions=10_000,
                session_window=1024,
                session_result_bytes=2000,
            ),
            faults=replace(faults, clock_drift=min(faults.clock_drift, 0.05), **_SAME_VOTERS),
            keep=keep,
            again=f"SoundMajority({seed}, {nodes}).run() runs it again",
        )
        self.simulation.storm = LastingStorm(self.simulation)
        self.sound: list[SimulatedNode] = []
        self.clients = self.simulation.clients
        self._rng = self.simulation.rng
        self._numbers = count(1 << 40)  # those of the workload begin at 1
        self._were_cut_off: set[SimulatedNode] = set()
        """The members that have lacked a link to the leader during the count, and have said that they are not ready."""
        self._had_majority: set[SimulatedNode] = set()
        """The leaders that have reached a majority during the count. Any other one must be replaced."""
        self._first_bytes: dict[tuple[int, int], int] = {}
        """What each life of a member held at the first look. A start loads the whole log of the file."""

    def run(self) -> None:
        """Runs the whole test. Raises SimulationFailure."""
        simulation = self.simulation
        simulation.form()
        simulation.workload.begin(5.0)
        simulation.storm.begin()
        simulation.run_for(self._rng.uniform(1, 5))
        if self._rng.random() < 0.5:
            self.leave_behind(self._rng.choice(simulation.nodes))
        self._run_to_a_moment()
        simulation.workload.end()
        nodes = self._rng.sample(simulation.nodes, simulation.size)
        if self._rng.random() < 0.7:
            nodes.sort(key=lambda node: node is not simulation.leader())
        faulty = nodes[: (simulation.size - 1) // 2]
        self.heal_all_but(faulty)
        for node in faulty:
            faults = LastingFaults(node, [other for other in (*nodes, *self.clients) if other is not node])
            faults.keep()
            for _ in range(self._rng.choice((0, 1, 1, 1, 2))):
                faults.draw()
        self.check()

    def leave_behind(self, node: SimulatedNode) -> None:
        """Lets a member miss entries that the others then drop, so that it needs a snapshot."""
        node.crash()
        self.simulation.run_for(2.0)
        for other in self.simulation.nodes:
            other.now(other.trim)
        self.simulation.restart_later(node, 0.2)

    def _run_to_a_moment(self) -> None:
        """Runs into an election, a compaction or a transfer of a snapshot, if one comes soon. Or it does nothing."""
        simulation = self.simulation
        is_within: Callable[[SimulatedNode], object] = self._rng.choice(
            (
                lambda node: True,
                lambda node: _member(node).raft.role is Role.CANDIDATE,
                lambda node: node.driver.compaction.is_busy,
                lambda node: _member(node).snapshot_sender.running,
            )
        )
        simulation.run_until(lambda: any(is_within(node) for node in simulation.members()), 3.0)

    def heal_all_but(self, faulty: list[SimulatedNode]) -> None:
        """Ends the random faults. Heals the other members, the clients, and the network between them."""
        simulation = self.simulation
        simulation.storm.end()
        self.sound = [node for node in simulation.nodes if node not in faulty]
        simulation.trace.note(simulation.timeline.now, 0, "healed", [node.number for node in self.sound])
        pairs = set(permutations([process.number for process in (*self.sound, *self.clients)], 2))
        simulation.network.unthrottle(sorted(pairs))
        simulation.network.unblock(pairs)
        simulation.network.refused -= pairs
        simulation.faults = Faults()
        simulation.network.faults = simulation.faults
        for node in self.sound:
            node.recover()
            if not node.is_up:
                node.start()

    # ------------------------------------------------------------------ the law

    def check(self) -> None:
        """Raises SimulationFailure unless the sound members and the clients serve."""
        simulation = self.simulation
        term = self._highest_term()
        latest_retry = (1 + _RETRY_FACTOR) * simulation.timeline.now  # no attempt took longer than the run so far
        self._run_rounds(self._rng.choice(_SETTLE_ROUNDS))
        retry_at = max(node.time_of(node.driver.compaction.backoff._retry_at) for node in self.sound)
        retry_at = min(retry_at, latest_retry)
        if retry_at > simulation.timeline.now - 2:  # until then, a disk that was full gets no snapshot to write
            self._run_rounds(math.ceil(retry_at - simulation.timeline.now) + 2)
        services = [Service(process, self._numbers.__next__) for process in (*self.sound, *self.clients)]
        try:
            first_leader = simulation.leader()
            troubles = self._try_to_serve(services)
            if troubles and first_leader not in (*self.sound, None, simulation.leader()):  # it has gone by itself
                troubles = self._try_to_serve(services)
            if troubles and (leader := self._stuck_leader()) is not None:
                LastingFaults(leader, []).give_death()  # the runbook's cure
                self._run_rounds(min(_SETTLE_ROUNDS))
                troubles = self._try_to_serve(services)
        finally:
            for service in services:
                service.loop.end()
        for process, trouble in troubles.items():
            if process not in self._were_cut_off:
                simulation.fail(f"node {process.number} is sound, but {trouble}")
        elections = self._highest_term() - term
        if elections > _MAX_ELECTIONS:
            simulation.fail(f"the faults of a minority have cost {elections} elections")

    def _highest_term(self) -> int:
        return max(_member(node).raft.current_term for node in self.simulation.nodes if node.is_up)

    def _run_rounds(self, number: int) -> list[_Calls]:
        return [self._run_round() for _ in range(number)]

    def _run_round(self) -> _Calls:
        """Gives each sound process a write and a read, and lets a second pass. Returns these calls."""
        simulation = self.simulation
        calls: _Calls = {}
        for process in (*self.sound, *self.clients):
            if process.is_up:  # a graceful stop may have been under way
                calls[process] = [simulation.propose(process, _draw_write(self._rng)), simulation.read(process)]
        simulation.run_for(1.0)
        for node in simulation.members():
            self._check_memory(node)
        self._note_links()
        return calls

    def _check_memory(self, node: SimulatedNode) -> None:
        raft = _member(node).raft
        in_jobs = sum(
            len(line) for job in node.driver.writes.waiting if isinstance(job, StoreJob) for line in job.lines
        )
        held = max(raft.log.nbytes, in_jobs)
        first = self._first_bytes.setdefault((node.number, node.life), held)
        if held > max(first, raft._trimming.max_bytes) + (self.simulation.size + len(self.clients) + 2) * _MAX_BYTES:
            self.simulation.fail(f"node {node.number} holds {held} bytes of entries")

    def _try_to_serve(self, services: list[Service]) -> dict[SimulatedNode, str]:
        """Lets each sound process write, read and hold a lock. Returns what went wrong, by process."""
        self._were_cut_off.clear()
        self._had_majority.clear()
        holders = {each.node: each.loop.create_task(self._hold_a_lock(each)) for each in services}
        rounds = self._run_rounds(_ROUNDS)
        self.simulation.run_until(lambda: all(holder.done() for holder in holders.values()), 4.0)
        troubles = {}
        for process, holder in holders.items():
            answers = sum(call.state == "done" for calls in rounds for call in calls[process])
            if answers < _MIN_ANSWERS:
                troubles[process] = f"answers {answers} of {2 * _ROUNDS} calls"
            elif trouble := holder.result() if holder.done() else "gets no lock":
                troubles[process] = trouble
        return troubles

    async def _hold_a_lock(self, service: Service) -> str:
        """Holds a lock for longer than its time to live. Returns what went wrong, or an empty text."""
        try:
            async with Lock(service.access, f"lock:{next(self._numbers)}", 6.0):
                await asyncio.sleep(_ROUNDS - 1)
        except RaftError as error:
            return f"can't hold a lock: {error!r}"
        return ""

    # ------------------------------------------------------------------ its exceptions

    def _note_links(self) -> None:
        """Records whom the leader can't serve, unless it must give up its office.

        The links are judged by the simulated network, because a wrong product might misjudge them in its own favour.
        """
        simulation = self.simulation
        leader = simulation.leader()
        if leader is None:
            return
        reached = [node for node in simulation.members() if self._reaches(leader, node)]
        if 2 * len(reached) <= simulation.size:
            return
        self._had_majority.add(leader)
        if 2 * sum(self._is_shut_out(leader, node) for node in reached) > simulation.size:
            return
        for node in self.sound:
            if node.is_up and self._is_cut_off(leader, node) and not is_ready(_member(node)):
                self._were_cut_off.add(node)

    def _reaches(self, leader: SimulatedNode, node: SimulatedNode) -> bool:
        """Returns whether a member can answer what the leader sends, however slowly."""
        network = self.simulation.network
        there = (leader.number, node.number)
        is_broken = there in network.refused or there in network.blocked or there[::-1] in network.blocked
        return (node is leader or not is_broken) and not (is_frozen(leader) or is_frozen(node))

    def _is_slow(self, leader: SimulatedNode, node: SimulatedNode) -> bool:
        return self.simulation.network.bandwidth(leader, node) < math.inf

    def _is_refused(self, leader: SimulatedNode, node: SimulatedNode) -> bool:
        return node is not leader and (node.number, leader.number) in self.simulation.network.refused

    def _is_shut_out(self, leader: SimulatedNode, node: SimulatedNode) -> bool:
        """Returns whether a member can't connect to the leader, and is sure to tell it so in time."""
        return node in self.sound and self._is_refused(leader, node) and not self._is_slow(leader, node)

    def _is_cut_off(self, leader: SimulatedNode, node: SimulatedNode) -> bool:
        """Returns whether the network between a member and the leader is broken or slow."""
        return not self._reaches(leader, node) or self._is_refused(leader, node) or self._is_slow(leader, node)

    def _stuck_leader(self) -> SimulatedNode | None:
        """Returns the leader if it holds up the cluster in a way that the manual lists."""
        leader = self.simulation.leader()
        if leader is None or leader in self.sound or leader not in self._had_majority:
            return None
        if self._were_cut_off.issuperset(self.sound):
            return leader
        lacks_processor = leader.command_seconds or leader.starved_until > self.simulation.timeline.now
        lacks_bandwidth = all(self._is_slow(leader, node) for node in self.sound)
        if lacks_processor or lacks_bandwidth or self._has_slow_disk(leader):
            return leader
        raft = _member(leader).raft
        answering = cast(Leadership, raft.leadership).live(raft.now)
        reached = [leader, *(node for node in self.simulation.members() if node.node_id in answering)]
        storing = [node for node in reached if not self._has_disk_alert(node)]
        return leader if 2 * len(storing) <= self.simulation.size < 2 * len(reached) else None

    def _has_disk_alert(self, node: SimulatedNode) -> bool:
        member = _member(node)
        return self._has_slow_disk(node) or member.raft.disk_stalled or bool(member.shortage.low_disk_reason)

    def _has_slow_disk(self, node: SimulatedNode) -> bool:
        """Returns whether the disk is slow, but does not hang."""
        is_slow = node.disk_slowness * self.simulation.faults.disk_delay >= _SLOW_WRITE_SECONDS
        return is_slow and node.disk_stalled_until <= self.simulation.timeline.now
