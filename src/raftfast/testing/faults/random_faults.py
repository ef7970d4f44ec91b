"""Injects faults: at random times, by the rates of the run, something goes wrong at a random node.

Each fault is a method. `Simulation` has the faults that tests call by name.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from raftfast.core.consensus import Standing
from raftfast.core.metadata.entries import AddVoter, DelVoter, NodeForget
from raftfast.testing.world.process import SimulatedNode

from . import disk_sizes

if TYPE_CHECKING:
    from raftfast.testing.simulation import Simulation


_MAX_NODES = 9

_BURST = 50
"""The number of commands that one process gets at once in an overload."""

_BYTES_PER_TIMEOUT = (2000, 5000, 20_000, 100_000)
"""Bytes that a slow link carries in a node timeout. The commands and states of a run are small, so these are too."""


class Storm:
    """Injects faults until `end`."""

    def __init__(self, simulation: Simulation) -> None:
        self.simulation = simulation
        self.is_active = False
        faults = simulation.faults
        self._kinds = [(kind, getattr(faults, kind)) for kind in faults.kinds() if getattr(faults, kind) > 0]

    def begin(self) -> None:
        self.is_active = bool(self._kinds)
        if self.simulation.faults.full_disk:
            disk_sizes.give_sizes(self.simulation)
        self._wait()

    def end(self) -> None:
        """Stops injecting faults. Faults that have begun go on until they end or are healed."""
        self.is_active = False
        for node in self.simulation.nodes:
            node.disk.size = None

    def _wait(self) -> None:
        if self.is_active:
            timeline = self.simulation.timeline
            rng = self.simulation.rng
            rate = sum(rate for _, rate in self._kinds) / self.simulation.config.node_timeout
            timeline.at(timeline.now + rng.expovariate(rate), self._inject_fault)

    def _inject_fault(self) -> None:
        if not self.is_active:
            return
        self._wait()
        rng = self.simulation.rng
        simulation = self.simulation
        kind = rng.choices([kind for kind, _ in self._kinds], [rate for _, rate in self._kinds])[0]
        up = [node for node in simulation.nodes if node.is_up]
        if up:
            getattr(self, f"_{kind}")(rng.choice(up))

    def _end_in(self, seconds: float, end: Callable[..., object], *args: Any) -> None:
        timeline = self.simulation.timeline
        timeline.at(timeline.now + seconds, end, *args)

    def _time(self, least: float, most: float) -> float:
        return self.simulation.config.node_timeout * self.simulation.rng.uniform(least, most)

    # ------------------------------------------------------------------ processes

    def _crash(self, node: SimulatedNode) -> None:
        rng = self.simulation.rng
        simulation = self.simulation
        victims = [node]
        moving = 0.2
        if rng.random() < 0.1:
            victims = [other for other in simulation.nodes if other.is_up]
            moving = rng.choice((0.2, 1.0))
        for victim in victims:
            victim.crash(power=rng.random() < 0.3)
            if (victim.number == 1 or simulation.names.listed) and rng.random() < moving:
                victim.move()  # without names, two nodes that both moved could not find each other again
            simulation.restart_later(victim, self._time(0.01, 1.0) if rng.random() < 0.6 else self._time(1.0, 8.0))

    def _power_cut(self, node: SimulatedNode) -> None:
        simulation = self.simulation

        def cut() -> None:
            victims = simulation.nodes if simulation.rng.random() < 0.2 else [node]
            for victim in [each for each in victims if each.is_up and self.is_active]:
                victim.crash(power=True)
                simulation.restart_later(victim, self._time(0.01, 1.0))

        node.during_next_write(cut)

    def _stop(self, node: SimulatedNode) -> None:
        self.simulation.stop_gracefully(node, self._time(0.1, 2.0))

    def _pause(self, node: SimulatedNode) -> None:
        node.pause(self._time(0.05, 0.6) if self.simulation.rng.random() < 0.5 else self._time(0.6, 4.0))

    def _starve(self, node: SimulatedNode) -> None:
        node.starve(self._time(1.0, 8.0), self._time(0.01, 0.4))

    def _overload(self, node: SimulatedNode) -> None:
        simulation = self.simulation
        rng = simulation.rng
        if simulation.new_machine is None:
            return
        is_alone = rng.random() < 0.5
        seconds = self._time(0.1, 0.5) if is_alone else self._time(0.02, 0.1)
        duration = self._time(2.0, 12.0)
        for slow in [node] if is_alone else simulation.nodes:
            slow.note("overload", f"{seconds:.3f} for each command")
            slow.command_seconds = seconds
            self._end_in(duration, setattr, slow, "command_seconds", 0.0)
        simulation.timeline.at(simulation.timeline.now + self._time(0.0, 2.0), self._burst)

    def _burst(self) -> None:
        workload = self.simulation.workload
        if self.is_active and (callers := workload.callers()):
            node = self.simulation.rng.choice(callers)
            for _ in range(_BURST):
                workload.propose(node, workload.new_command())

    def _compact(self, node: SimulatedNode) -> None:
        node.now(node.compact)

    def _large_state(self, node: SimulatedNode) -> None:
        node.compact_slowly(self._time(0.1, 5.0))

    def _trim(self, node: SimulatedNode) -> None:
        node.now(node.trim)

    # ------------------------------------------------------------------ network

    def _partition(self, node: SimulatedNode) -> None:
        rng = self.simulation.rng
        nodes = self.simulation.nodes
        side = {other.number for other in nodes if rng.random() < 0.5}
        if rng.random() < 0.4:
            side = {node.number}
        others = {other.number for other in nodes} - side
        pairs = {(a, b) for a in side for b in others} | {(b, a) for a in side for b in others}
        self._block(pairs)

    def _one_way(self, node: SimulatedNode) -> None:
        rng = self.simulation.rng
        nodes = self.simulation.nodes
        others = [other.number for other in nodes if other is not node]
        if others and rng.random() < 0.5:
            others = [rng.choice(others)]
        pairs = {(node.number, other) for other in others}
        self._block(pairs if rng.random() < 0.5 else {(b, a) for a, b in pairs})

    def _block(self, pairs: set[tuple[int, int]]) -> None:
        simulation = self.simulation
        simulation.trace.note(simulation.timeline.now, 0, "blocked", sorted(pairs))
        simulation.network.block(pairs)
        duration = self._time(0.1, 1.0) if simulation.rng.random() < 0.4 else self._time(1.0, 6.0)
        self._end_in(duration, simulation.network.unblock, pairs)

    def _closed_port(self, node: SimulatedNode) -> None:
        simulation = self.simulation
        network = simulation.network
        node = simulation.rng.choice((node, simulation.leader() or node))
        pairs = network.close_port(node, [other for other in simulation.nodes if simulation.rng.random() < 0.8])
        self._end_in(self._time(1.0, 8.0), network.refused.difference_update, pairs)

    def _cut(self, node: SimulatedNode) -> None:
        if node.ends:
            self.simulation.network.cut(self.simulation.rng.choice(list(node.ends.values())))

    def _half_open(self, node: SimulatedNode) -> None:
        rng = self.simulation.rng
        if node.ends:
            end = rng.choice(list(node.ends.values()))
            end.swallows = True
            if rng.random() < 0.5:
                end.other.swallows = True

    def _slow_link(self, node: SimulatedNode) -> None:
        simulation = self.simulation
        rng = simulation.rng
        rate = rng.choice(_BYTES_PER_TIMEOUT) / simulation.config.node_timeout
        max_buffer = int(rate * self._time(0.5, 3.0)) if rng.random() < 0.3 else None
        pairs = simulation.throttle(node, rate, max_buffer=max_buffer)
        self._end_in(self._time(1.0, 10.0), simulation.network.unthrottle, pairs)

    # ------------------------------------------------------------------ disks

    def _slow_disk(self, node: SimulatedNode) -> None:
        node.slow_disk(self.simulation.rng.choice((1.0, 10.0, 50.0)))

    def _stalled_disk(self, node: SimulatedNode) -> None:
        node.stall_disk(self._time(0.1, 1.0) if self.simulation.rng.random() < 0.5 else self._time(1.0, 5.0))

    def _hung_disk(self, node: SimulatedNode) -> None:
        simulation = self.simulation
        seconds = self._time(3.0, 10.0)
        hangs = simulation.rng.random() < 0.5
        for victim in simulation.rng.choice(([node], [simulation.leader() or node], simulation.nodes)):
            if hangs or not simulation.faults.disk_delay:
                victim.stall_disk(seconds)
            else:
                victim.slow_disk(self._time(1.0, 2.0) / simulation.faults.disk_delay)
                self._end_in(seconds, victim.slow_disk, 1.0)

    def _failing_disk(self, node: SimulatedNode) -> None:
        node.fail_disk(restart_after=self._time(0.05, 4.0))

    def _full_disk(self, node: SimulatedNode) -> None:
        simulation = self.simulation
        space = simulation.rng.randrange(2 * simulation.config.disk_reserve_bytes + 2000)
        node.fill_disk(space, restart_after=self._time(0.05, 4.0))
        self._end_in(self._time(0.5, 6.0), node.fill_disk, None)

    # ------------------------------------------------------------------ operators

    def _transfer(self, node: SimulatedNode) -> None:
        rng = self.simulation.rng
        member = node.member
        if member is None or member.raft.standing is not Standing.MEMBER:
            return
        voters = sorted(member.raft.voters)
        node.transfer(rng.choice(voters) if voters and rng.random() < 0.5 else None)

    def _reset(self, node: SimulatedNode) -> None:
        if self.simulation.operators.may_lose(node):
            self.simulation.operators.lose(node, wiped=False, down=0.0)

    def _wipe(self, node: SimulatedNode) -> None:
        if self.simulation.operators.may_lose(node):
            self.simulation.operators.lose(node, wiped=True, down=self._time(0.05, 3.0))

    def _voter_change(self, node: SimulatedNode) -> None:
        member = node.member
        if member is None or not node.is_member or not member.state.nodes:
            return
        target = self.simulation.rng.choice(sorted(member.state.nodes))
        voter = member.is_voter(target) or self.simulation.rng.random() < 0.2
        if voter and not self.simulation.operators.may_remove(member, target):
            return
        self.simulation.workload.change(node, DelVoter(target) if voter else AddVoter(target))

    def _forget(self, node: SimulatedNode) -> None:
        """Asks the nodes to forget a member, as tools do: FORGET goes to every node."""
        simulation = self.simulation
        member = node.member
        if member is None or not node.is_member or len(member.state.nodes) < 3:
            return
        target = simulation.rng.choice(sorted(member.state.nodes))
        if target == node.node_id or len(simulation.members()) < 3:
            return
        if not self.simulation.operators.may_remove(member, target):
            return
        epoch = member.state.shard_epoch(member.state.nodes[target].shard_id)
        for other in simulation.members():
            if other is node or simulation.rng.random() < 0.5:
                simulation.workload.change(other, NodeForget(target, epoch))

    def _join(self, node: SimulatedNode) -> None:
        if len(self.simulation.nodes) < _MAX_NODES:
            self.simulation.add_node()

    def _entry(self, node: SimulatedNode) -> None:
        if node.is_member:
            self.simulation.workload.change_something(node)
