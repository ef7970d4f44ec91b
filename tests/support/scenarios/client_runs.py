"""Simulated runs with clients: processes that follow a cluster, call it, die, and take over the folder of a member."""

from __future__ import annotations

from typing import Any, cast

from raftfast.core.member import FeedClient, Origin, PeerNames
from raftfast.core.metadata.sessions import Sessions
from raftfast.errors import ClusterRestored
from raftfast.messages import Message
from raftfast.records import AppFile
from raftfast.runtime.client_driver import ClientDriver
from raftfast.runtime.opening import restore_state
from raftfast.runtime.ready import is_ready
from raftfast.testing.checks.invariants import BrokenInvariant, MachineWatch
from raftfast.testing.simulation import Simulation
from raftfast.testing.user_state.watched_machine import WatchedMachine
from raftfast.testing.world.network import End
from raftfast.testing.world.process import SimulatedNode
from strict import StrictNode, StrictSimulation

from .client_checks import ClientChecks
from .client_readiness import ClientReadinessCheck
from .restores import Restores

__all__ = ["CHEAP_MARK", "ClientSimulation", "SimulatedClient"]

_FIRST_NUMBER = 101

_BYTES_PER_TIMEOUT = (3_000, 30_000)
"""The speeds of a client's slow link."""

CHEAP_MARK = b"(cheap)"
"""A command that contains this stays cheap while all others are slow."""


class _Process(StrictNode):
    """A process that a client may become, and that may end because of a restore. Its supervisor starts it again."""

    simulation: ClientSimulation

    def _load_state(
        self, origin: Origin, app: AppFile | None, machine: WatchedMachine | None
    ) -> tuple[WatchedMachine | None, Sessions | None]:
        successor = self._successor = self.simulation.successor_of(self, origin)
        if successor is None:
            return super()._load_state(origin, app, machine)
        self._keeps_state = successor.member.is_ahead_of(origin)
        self._offset += successor.clock() - self.clock()  # it is one process, whose open calls have deadlines
        machine = successor.machine
        machine._watch = MachineWatch(self._checks, self)
        if self._keeps_state:
            return machine, None
        sessions, replacement = restore_state(self.disk, app, machine, self.config)
        replacement.complete()
        return machine, sessions

    def _begin(self) -> None:
        if (successor := self._successor) is not None:
            client = successor.member
            self.note("takeover", f"by client {successor.number} at {client.raft.last_applied}")
            for operation in self.simulation.workload.open:
                if operation.node is successor:
                    operation.node = self
            self.member.take_over(client, self.clock(), keeps_state=self._keeps_state)
            successor.crash()
        super()._begin()

    def on_command_applied(self, command: bytes, seconds: float) -> None:
        super().on_command_applied(command, seconds / 1000 if CHEAP_MARK in command else seconds)

    def node_fails(self, error: BaseException) -> None:
        if isinstance(error, ClusterRestored):
            self.simulation.restores.on_ended(self, error)
            if not self.is_client:
                self.restored_member = self.driver.member
                self._timeline.soon(self.simulation.restart_later, self, 0.1)
        elif self.is_client:
            raise error
        else:
            super().node_fails(error)


class SimulatedClient(_Process):
    """A process with a real client and its driver. `home` is the node whose folder it shares, if any."""

    is_client = True

    def __init__(self, simulation: Simulation, number: int, home: SimulatedNode | None) -> None:
        super().__init__(simulation, number)
        self.home = home
        self._applied = 0

    def start(self) -> None:
        simulation = self.simulation
        machine = self._checks.new_machine(self)
        if machine is None:
            raise ValueError("a client needs a state machine")
        self.life += 1
        self._clear()
        self._applied = 0
        simulation.restores.forget(self)
        names = PeerNames(tuple(sorted({node.name for node in simulation.nodes})))
        client = self.member = FeedClient(
            self.config, simulation.rng, simulation.new_id, machine, names, now=self.clock()
        )
        client.cluster_id = simulation.cluster_id  # a node that was wiped may be a cluster of its own for a while
        if self.home is not None:
            client.upstreams.set_home(self.home.node_id, (self.home.ip, 17000))
        self._readiness = ClientReadinessCheck(self.number, client, self._rate, simulation.checks.readiness)
        self.driver = ClientDriver(client, self)
        client.proposals.intake.serve(lambda: None, self.driver.request_turn)
        client.barriers.intake.serve(lambda: None, self.driver.request_reads)
        self.note("start", "client")
        self.driver.schedule()

    def lease_clock(self) -> float:
        """Returns the time of `clock`, because simulated machines never sleep."""
        return self.clock()

    def send(self, end: End, messages: list[Message]) -> None:
        for message in messages:
            self._readiness.on_sent(end.id, message, self._timeline.now)
        super().send(end, messages)

    def _deliver_messages(self, end: End, messages: list[Message]) -> None:
        for message in messages:
            if not end.closed:
                super()._deliver_messages(end, [message])
                self._readiness.on_read(end.id, message, self._timeline.now)

    def say_goodbye(self) -> None:
        """Ends the process as a script does."""
        self.now(cast(FeedClient, self.member).say_goodbye)
        self.later(0.001, self.stop)

    def turn_is_over(self) -> bool:
        """Checks `ready`, and that the copy never goes back and is what the log says."""
        member = self.member
        has_returned = self.simulation.restores.has_returned(self)
        truth = self.simulation.checks.cluster_truth_of(self)
        if member is None or truth is None or self.driver.jobs.states_running:
            return False
        applied = member.raft.last_applied
        if applied < self._applied:
            raise BrokenInvariant(f"client {self.number} went back from entry {self._applied} to {applied}")
        is_due = applied > self._applied or has_returned
        if is_due and self.digest != truth.digest_at(member.sessions.revision_after(applied)):
            raise BrokenInvariant(f"client {self.number} has another state than the members after entry {applied}")
        self._applied = applied
        if self.paused_until <= self._timeline.now:
            self._readiness.check(self._timeline.now, self.clock(), truth.committed_in)
        return False


class ClientSimulation(StrictSimulation):
    """A simulation with clients. They make calls and suffer faults. A node often restarts by a client's take-over.

    In half of the runs, operators restore the cluster.
    """

    _checks_class = ClientChecks

    def __init__(self, seed: int, nodes: int = 3, *, clients: int = 4, **options: Any) -> None:
        """`options` are those of `Simulation`."""
        self.clients: list[SimulatedClient] = []
        self.takeovers = 0
        self.restores = Restores(self)
        super().__init__(seed, nodes, **options)
        self._client_count = clients
        self._has_restores = False

    def _new_node(self) -> SimulatedNode:
        self.nodes.append(_Process(self, self.nodes[-1].number + 1 if self.nodes else 1))
        return self.nodes[-1]

    def run(self, duration: float | None = None) -> None:
        self._has_restores = self.rng.random() < 0.5
        super().run(duration)

    def form(self) -> None:
        super().form()
        for number in range(_FIRST_NUMBER, _FIRST_NUMBER + self._client_count):
            self.clients.append(SimulatedClient(self, number, self.rng.choice([None, *self.nodes])))
            self.clients[-1].start()
        self.workload.callers = lambda: [*self.members(), *(client for client in self.clients if client.is_up)]
        self._disturb_later()
        if self._has_restores:
            self.restores.begin()

    def _disturb_later(self) -> None:
        self.timeline.at(self.timeline.now + self.rng.expovariate(1.0) * self.config.node_timeout, self._disturb)

    def _disturb(self) -> None:
        if self.is_healed:
            return
        self._disturb_later()
        rng = self.rng
        client = rng.choice(self.clients)
        node = rng.choice(self.nodes)
        seconds = self.config.node_timeout * rng.choice((0.3, 2.0, 12.0)) * rng.random()
        kind = rng.randrange(8)
        if not client.is_up:
            client.start()
        elif kind == 0:
            client.crash(power=rng.random() < 0.3)
        elif kind == 1:
            client.say_goodbye()
        elif kind == 2:
            client.pause(seconds)
        elif kind == 3:
            self.cut(client, node)
        elif kind == 4:
            self.half_open(*rng.sample([client, node], 2))
        elif kind == 5 and client.home is not None and client.home.is_up:
            client.home.crash()
            self.restart_later(client.home, 0.1 * rng.random())
        elif kind == 6:
            pairs = self.throttle(client, rng.choice(_BYTES_PER_TIMEOUT) / self.config.node_timeout)
            self.timeline.at(self.timeline.now + seconds, self.network.unthrottle, pairs)
        else:
            node.trim()

    def successor_of(self, node: SimulatedNode, origin: Origin) -> SimulatedNode | None:
        """Returns the client that takes over the data directory of a starting node, or None if a new process does."""
        for process in self.clients:
            client = process.member
            is_idle = process.paused_until <= self.timeline.now and not process.driver.jobs.states_running
            if process.home is node and isinstance(client, FeedClient) and is_idle and self.rng.random() < 0.8:
                if origin.cluster_id != client.cluster_id and not (origin.cluster_id is None and self.names.listed):
                    return None
                client.stop_following()
                try:
                    client.is_ahead_of(origin)
                except ClusterRestored as error:
                    process.driver.fail(error)
                    return None
                self.takeovers += 1
                self.restores.on_takeover(process, node)
                return process
        return None

    def converge(self) -> None:
        """Also checks that each client becomes ready and can write, unless a restore has ended it."""
        for client in self.clients:
            client.recover()
            if not client.is_up:
                client.start()
        super().converge()
        for client in self.clients:
            self._write_through(client)
        self.restores.check_numbers()

    def _write_through(self, client: SimulatedClient) -> None:
        if not self.run_until(lambda: not self.restores.is_left_behind(client), 20 * self.config.node_timeout):
            self.fail(f"client {client.number} neither follows the restored cluster nor ends")
        if not client.is_up:  # it has ended, or taken over a folder
            client.start()
        if not self.run_until(lambda: client.member is None or is_ready(client.member), 20 * self.config.node_timeout):
            self.fail(f"client {client.number} is not ready after healing")
        for _ in range(5):
            operation = self.propose(client, self.workload.new_command())
            self.run_until(lambda: not self.workload.open, 10 * self.config.node_timeout)
            if operation.state == "done":
                return
        self.fail(f"client {client.number} can't write after healing: {operation!r}")
