"""A cluster in virtual time: real members with simulated links, disks and clocks. One seed determines everything.

`Simulation(seed).run()` forms a cluster, runs clients and faults on it, heals it, and checks that it works and that all
nodes have the same state. Tests can also drive it step by step: crash, pause or partition nodes, propose commands, and
run until a condition holds.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial
from random import Random
from types import TracebackType
from typing import NoReturn, cast

from raftfast.config import Config
from raftfast.core.consensus import Standing
from raftfast.core.member import PeerNames, Phase
from raftfast.core.metadata.entries import NodeForget
from raftfast.core.metadata.state import ClusterState
from raftfast.runtime.ready import is_ready
from raftfast.statemachine import StateMachine
from raftfast.typed.edits.command_code import check_deterministic
from raftfast.typed.machine.router import Router
from raftfast.typed.state.state import State

from .checks import catching_up
from .checks.invariants import BrokenInvariant, Checks, MachineWatch
from .checks.workload import Barrier, ChangeRequest, Operation, Workload, default_command
from .faults import disk_sizes
from .faults.founding import disturb_founding
from .faults.operators import Operators
from .faults.random_faults import Storm
from .faults.rolling_update import RollingUpdate
from .machine import Registers
from .user_state import second_process
from .user_state.comparison import MachineFault
from .user_state.queued_state import QueuedState, draw_move, of_own_state
from .user_state.random_commands import commands_of
from .user_state.watched_machine import WatchedMachine
from .world.network import End, Network
from .world.process import SimulatedNode
from .world.settings import Faults, draw_config, draw_faults
from .world.timeline import Timeline, Trace

__tracebackhide__ = True
"""Makes pytest omit the frames of this module from tracebacks."""


class SimulationFailure(AssertionError):
    """A run broke a rule. The text holds the trace, the state of each node, the reason and how to repeat the run.

    - `reason`: the broken rule.
    - `seed`, `nodes`, `again`: which run it was, and how to repeat it.
    - `states`, `trace`: the state of each node, and the last events.
    - `brief`: set it to leave `trace` and `states` out of the text, if they are shown elsewhere.
    """

    def __init__(self, simulation: Simulation, reason: str) -> None:
        super().__init__(reason)
        self.seed = simulation.seed
        self.nodes = simulation.size
        self.again = simulation.again
        self.reason = reason
        self.states = simulation.describe()
        self.trace = simulation.trace.text()
        self.brief = False

    def __str__(self) -> str:
        last = f"{self.reason}\n\nseed {self.seed}, {self.nodes} nodes: {self.again}"
        return last if self.brief else f"{self.trace}\n\n{self.states}\n{last}"


class Simulation:
    """One simulated run. The same seed and arguments always give the same run.

    - `state`: called for each start of a node; returns a new typed state. Commands are generated from the type hints of
      its command methods, unless `command` is given.
    - `updated_from`: the previous version of `state`. The run is then a rolling deploy, in which nodes also roll back.
      Until the agreement, half of the calls are written as an updated member writes them.
    - `state_machine`, `command`: for a machine that takes bytes. `state_machine` returns an empty machine, `command`
      generates a command for it. With `state_machine=None` the nodes replicate only the cluster's metadata, as nodes
      beside servers do. Clients then change slots, shards and addresses, and snapshots are sent whole, in Valkey's
      form.
    - `digest`: returns what must be equal on all nodes; by default the machine's `snapshot()`.
    - `config`, `faults`: generated from the seed if None.
    - `by_name`: the nodes list each other in `peers`, form their cluster and replace lost nodes by themselves.
      Otherwise simulated operators have them MEET, and replace lost nodes.
    - `keep`: the number of trace lines to keep.
    - `again`: what a failure says about how to repeat the run.

    A run checks Raft's safety rules, linearizability and recovery. It also checks your state:

    - All nodes give the same answer to each command. They have the same state at the end and after each `restore`.
      Small states are compared in between too.
    - At the end, a second process with another hash seed applies all commands again. If it can't create the state, a
      warning says so, and only this check is left out.
    - A snapshot that is read later still has the state of the moment at which it was taken. A state restored from it,
      in chunks of any size, is the same. `restore(())` gives the initial state.
    - No command changes a typed state and then raises. The commands of an atomic state are also made to fail at
      random points. Each job of an `Outbox` reaches its queue once.
    - None of the three methods of a `StateMachine` raises.

    `nodes` is the list of all `SimulatedNode` objects. Times are virtual seconds.
    """

    _checks_class = Checks

    def __init__(
        self,
        seed: int,
        nodes: int = 3,
        *,
        state: Callable[[], State] | None = None,
        updated_from: Callable[[], State] | None = None,
        state_machine: Callable[[], StateMachine] | None = Registers,
        command: Callable[[Random], bytes] | None = None,
        digest: Callable[[StateMachine], bytes] | None = None,
        config: Config | None = None,
        faults: Faults | None = None,
        by_name: bool = False,
        keep: int = 400,
        again: str | None = None,
    ) -> None:
        """Raises ValueError if only one of `state_machine` and `command` is given, or a single node has no machine."""
        if isinstance(state, State):
            raise TypeError(f"each node needs a state of its own: pass the class, state={type(state).__name__}")
        has_outbox = False
        if state is not None:
            check_deterministic(first := state())
            has_outbox = bool(first._inner.plan.outboxes)
        self._update: RollingUpdate | None = None
        if state is not None and updated_from is not None:
            self._update = RollingUpdate(self, updated_from, state)
            state_machine = self._update.new_machine
            command = self._update.command
        elif state is not None:
            state_machine = state
            command = command or commands_of(state)
            if has_outbox:
                state_machine = partial(QueuedState, state)
                digest = digest and partial(of_own_state, digest)
        if has_outbox and command is not None:
            command = partial(self._command_or_move, command)
        if state_machine is None:
            if command is not None:
                raise ValueError("`command` needs a state machine, but there is no state machine")
            if nodes == 1:
                raise ValueError("a single node needs a state machine")
        elif command is None:
            if state_machine is not Registers:
                raise ValueError("give `command` too: a function that returns a random command for this state machine")
            command = default_command
        self.seed: int = seed
        self.size: int = nodes
        self.rng = Random(seed)
        self.config = config if config is not None else draw_config(self.rng)
        self.faults = faults if faults is not None else draw_faults(self.rng)
        self.new_machine = state_machine
        self.state_of = digest
        self.again: str = again or f"Simulation({seed}, {nodes}, ...) with the same arguments and calls runs it again"
        listed = tuple(f"n{number}:17000" for number in range(1, nodes + 1)) if by_name and nodes > 1 else ()
        self.names = PeerNames(listed)
        self.told_names = by_name and self.rng.random() < 0.5
        """Whether each node knows its own name, as it does with `listen`."""
        self.timeline = Timeline()
        self.trace: Trace = Trace(keep)
        self.nodes: list[SimulatedNode] = []
        self.checks: Checks = self._checks_class(self.nodes, one_cluster=bool(listed))
        self.network = Network(self.timeline, self.rng, self.faults)
        self.network.codec = self.rng.random() < 0.1
        self.workload = Workload(self, command)
        self.operators = Operators(self)
        self.storm: Storm = Storm(self)
        self.cluster_id: str | None = None
        self.is_healed = False
        self._small_budget = self.rng.random() < 0.3
        self.padding = 0
        """Bytes that are added to each snapshot of a state machine, so that it takes long on a slow connection."""
        if self.faults.slow_link and self.rng.random() < 0.5:
            self.padding = min(20 * self.config.snapshot_piece_bytes, 50_000)
        for _ in range(nodes):
            self._new_node().start()

    def _command_or_move(self, command: Callable[[Random], bytes], rng: Random) -> bytes:
        """Lets any node move jobs now and then, as a leader does that may have been deposed."""
        machines = [node.machine.inner for node in self.nodes if node.is_up and node.machine]
        if machines and rng.random() < 0.3 and (move := draw_move(cast(Router, rng.choice(machines)), rng)):
            return move
        return command(rng)

    # ------------------------------------------------------------------ called by nodes

    def new_id(self) -> str:
        """Returns a random id of 40 hex digits."""
        return f"{self.rng.getrandbits(160):040x}"

    def is_over(self) -> bool:
        """Returns whether a turn must stop after the entry it has just applied. The next turn applies the rest."""
        return self._small_budget and self.rng.random() < 0.4

    def names_of(self, node: SimulatedNode) -> PeerNames:
        """Returns the `peers` of a node. If it was added later, they include its own name."""
        if not self.names.listed or node.name in self.names.listed:
            return self.names
        return PeerNames(tuple(sorted((*self.names.listed, node.name))))

    def node_at(self, host: str) -> SimulatedNode | None:
        """Returns the node with this IP address or host name. If two nodes share a name, picks one at random."""
        there = [node for node in self.nodes if host in (node.ip, node.name.partition(":")[0])]
        return self.rng.choice(there) if len(there) > 1 else next(iter(there), None)

    # ------------------------------------------------------------------ time

    def run_for(self, seconds: float) -> None:
        """Lets virtual time pass."""
        self.run_until(lambda: False, seconds)

    def run_until(self, holds: Callable[[], bool], limit: float) -> bool:
        """Runs until `holds()` returns true, for at most `limit` seconds, and returns whether it did."""
        end = self.timeline.now + limit
        timeline = self.timeline
        with _FailureReport(self):
            while not holds():
                if not timeline.step(end):
                    return holds()
        return True

    def fail(self, reason: str, cause: BaseException | None = None) -> NoReturn:
        """Ends the run: raises SimulationFailure with the trace and the state of each node."""
        raise SimulationFailure(self, reason) from cause

    def describe(self) -> str:
        """Returns the current state of all nodes, one per line."""
        return "\n".join(self._describe(node) for node in self.nodes)

    def _describe(self, node: SimulatedNode) -> str:
        member = node.member
        if member is None:
            return f"n{node.number} {node.node_id[:8]} is down, stored {node.disk.stored_index}+{len(node.disk.lines)}"
        raft = member.raft
        log = member.raft.log
        return (
            f"n{node.number} {node.node_id[:8]} {raft.standing.value} {raft.role.value} term {raft.current_term} "
            f"leader {(raft.leader_id or '-')[:8]} log {log.boundary_index}({log.boundary_term})..{log.last_index}"
            f"({log.last_term}) commit {raft.commit_index} applied {raft.last_applied} durable {raft.durable_index} "
            f"voters {sorted(voter[:4] for voter in raft.voters)} "
            f"members {sorted(other[:4] for other in raft.members)}"
        )

    # ------------------------------------------------------------------ a whole run

    def run(self, duration: float | None = None) -> None:
        """Runs the whole test: forms a cluster, injects faults, heals it and checks the end. Raises SimulationFailure.

        `duration` is how many seconds of virtual time the faults last; by default it is random.
        """
        timeout = self.config.node_timeout
        faults = self.faults
        if self.new_machine is not None:
            second_process.start()  # it gets ready meanwhile
        self.form()
        if self.rng.random() < 0.3:
            self.run_for(timeout * self.rng.random())
        self.workload.begin(self.rng.choice((3.0, 10.0, 40.0)) / timeout)
        self.storm.begin()
        if self._update is not None:
            self._update.begin()
        self.run_for(duration if duration is not None else timeout * self.rng.uniform(10, 40))
        self.storm.end()
        self.heal()
        if self._update is not None:
            self._update.finish()
        self.run_for(timeout * self.rng.random())
        self.workload.end()
        self._check_healed(faults)
        self.converge()

    def _check_healed(self, faults: Faults) -> None:
        """Runs the checks that need a healthy cluster. `faults` are those that the run had."""
        if faults.full_disk > 0:
            self._wait_for_convergence()
            with _FailureReport(self):
                disk_sizes.check_shortage(self)

    def form(self) -> None:
        """Forms one cluster of all nodes. With `by_name` the nodes do it themselves, else they MEET each other."""
        limit = self.timeline.now + 200 * self.config.node_timeout
        if self.names.listed:
            disturb_founding(self)
            if not self.run_until(self._is_formed, 150 * self.config.node_timeout):
                self.fail("the nodes did not form a cluster in time")
            self._choose_cluster()
            return
        first = self.nodes[0]
        for node in self.nodes[1:]:
            self._introduce(first, node)
            if self.rng.random() < 0.5:
                self.run_for(0.2 * self.rng.random())
        if self.size == 1:
            self.run_until(lambda: first.disk.stored is not None, limit)
            self.cluster_id = first.log_cluster_id
            self.workload.mark(first)
        while not self.run_until(self._is_formed, 5 * self.config.node_timeout):
            if self.timeline.now > limit:
                self.fail("the nodes did not form a cluster in time")
            self._choose_cluster()
            self.bring_in()
        self._choose_cluster()

    def _choose_cluster(self) -> None:
        """Chooses the largest cluster and wipes the nodes of all others: clusters never merge."""
        sizes = Counter(node.cluster_id for node in self.members() if node.cluster_id is not None)
        if not sizes:
            self.cluster_id = None
            return
        self.cluster_id = max(sorted(sizes), key=lambda cluster_id: sizes[cluster_id])
        for node in self.nodes:
            if node.is_up and node.cluster_id not in (None, self.cluster_id):
                node.wipe()
                node.start()

    def _is_formed(self) -> bool:
        leader = self.leader()
        if leader is None or leader.member is None:
            return False
        state = leader.member.state
        wanted = min(self.size, self.config.max_voters)
        return len(state.nodes) >= self.size and state.size >= wanted and len(self.members()) == len(self.nodes)

    def leader(self) -> SimulatedNode | None:
        """Returns the leader with the highest term, or None."""
        leaders = [node for node in self.nodes if node.member is not None and node.member.raft.is_leader]
        return max(leaders, key=lambda node: node.member.raft.current_term if node.member else 0, default=None)

    def members(self) -> list[SimulatedNode]:
        """Returns the running nodes that are members of a cluster."""
        return [node for node in self.nodes if node.is_member]

    def bring_in(self) -> None:
        """Tells nodes that are alone to MEET a member.

        First wipes nodes that were forgotten or are in another cluster. Does nothing with `by_name`: those nodes join
        by themselves.
        """
        if self.names.listed:
            return
        members = [node for node in self.members() if node.cluster_id == self.cluster_id]
        if not members and self.cluster_id is None:
            members = self.nodes[:1]
        if not members:
            return  # two nodes that are alone would form a second cluster
        for node in self.nodes:
            if node in members or node.member is None:
                continue
            elsewhere = self.cluster_id is not None and node.cluster_id not in (None, self.cluster_id)
            if node.member.raft.standing is Standing.REMOVED or elsewhere or self._is_forgotten(node):
                node.wipe()
                node.start()
            other = self.rng.choice(members)
            if node.is_up and other.is_up and node.member.phase is Phase.ALONE:
                self._introduce(other, node)

    def _introduce(self, one: SimulatedNode, other: SimulatedNode) -> None:
        asked, met = (one, other) if self.rng.random() < 0.5 else (other, one)
        asked.meet(met, ChangeRequest())

    def _is_forgotten(self, node: SimulatedNode) -> bool:
        """Returns whether the cluster has forgotten a node that still considers itself a member."""
        if self.cluster_id is None or node.cluster_id != self.cluster_id:
            return False
        return node.node_id in self.checks.truth(self.cluster_id).forgotten

    # ------------------------------------------------------------------ explicit faults

    def _new_node(self) -> SimulatedNode:
        node = SimulatedNode(self, self.nodes[-1].number + 1 if self.nodes else 1)
        self.nodes.append(node)
        return node

    def add_node(self) -> SimulatedNode:
        """Starts a new node. A member will meet it."""
        node = self._new_node()
        node.start()
        self.timeline.at(self.timeline.now + 0.1, self.bring_in)
        return node

    def add_twin(self, node: SimulatedNode) -> SimulatedNode:
        """Starts a second process with the name of `node`, but with its own data directory."""
        twin = self._new_node()
        twin.name = node.name
        twin.start()
        return twin

    def retire(self, node: SimulatedNode) -> None:
        """Ends a process for good and deletes its data directory."""
        node.wipe()
        node.life += 1
        self.nodes.remove(node)

    def restart_later(self, node: SimulatedNode, seconds: float) -> None:
        """Starts a stopped node after some seconds, unless it was started meanwhile."""
        self.timeline.at(self.timeline.now + seconds, self._restart, node, node.life)

    def _restart(self, node: SimulatedNode, life: int) -> None:
        if node.life == life and node.member is None:
            node.start()

    def stop_gracefully(self, node: SimulatedNode, down: float) -> None:
        """Makes a node hand over leadership, store its state and stop. It restarts after `down` seconds."""
        node.stop_gracefully(down)

    def partition(self, *groups: Iterable[SimulatedNode]) -> None:
        """Blocks all messages between nodes of different groups, until `heal`."""
        numbers = [[node.number for node in group] for group in groups]
        self.network.block(
            (a, b) for one in numbers for other in numbers if one is not other for a in one for b in other
        )

    def one_way(self, sender: SimulatedNode, receiver: SimulatedNode) -> None:
        """Blocks messages from `sender` to `receiver`, but not those in the other direction, until `heal`."""
        self.network.block([(sender.number, receiver.number)])

    def cut(self, one: SimulatedNode, other: SimulatedNode) -> int:
        """Breaks all connections between two nodes and loses the messages on their way. Returns their number.

        The nodes can connect again.
        """
        ends = self._ends_between(one, other)
        for end in ends:
            self.network.cut(end)
        return len(ends)

    def half_open(self, one: SimulatedNode, other: SimulatedNode) -> int:
        """Silently loses all that `one` sends on its present connections to `other`. Returns their number."""
        ends = self._ends_between(one, other)
        for end in ends:
            end.swallows = True
        return len(ends)

    def throttle(self, node: SimulatedNode, rate: float, *, max_buffer: int | None = None) -> list[tuple[int, int]]:
        """Limits the bandwidth between `node` and each other node to `rate` bytes a second each way, until `heal`.

        A connection is cut if more than `max_buffer` bytes wait to be sent; the default is the setting
        `max_link_buffer`. Returns the pairs of node numbers that are slow now.
        """
        others = [other.number for other in self.nodes if other is not node]
        pairs = [pair for other in others for pair in ((node.number, other), (other, node.number))]
        node.note("throttle", f"{rate:.0f} bytes a second")
        self.network.throttle(pairs, rate, self.config.max_link_buffer if max_buffer is None else max_buffer)
        return pairs

    def _ends_between(self, one: SimulatedNode, other: SimulatedNode) -> list[End]:
        return [end for end in one.ends.values() if end.other.site is other]

    def forget(self, node: SimulatedNode | str) -> None:
        """Asks every member to forget a node. Pass an id if the node already has a new one.

        A node's slots and replicas must go to others first. Each call takes one step, so call it until the node is
        forgotten.
        """
        node_id = node if isinstance(node, str) else node.node_id
        for member in self.members():
            if member.node_id != node_id:
                self.operators.forget(member, node_id)

    def heal(self) -> None:
        """Ends all faults: starts all nodes, unblocks the network, and makes connections, processes and disks fast."""
        self.trace.note(self.timeline.now, 0, "healed")
        self.is_healed = True
        self.network.unthrottle()
        self.network.unblock()
        self.network.refused.clear()
        self.faults = Faults(delay=min(self.faults.delay, 0.002), disk_delay=min(self.faults.disk_delay, 0.001))
        self.network.faults = self.faults
        with _FailureReport(self):
            for node in self.nodes:
                node.recover()
                if node.member is None:
                    node.start()

    # ------------------------------------------------------------------ the end of a run

    def catch_up(self, node: SimulatedNode) -> None:
        """Waits until a running member is ready, and has applied what the leader has committed now.

        Raises SimulationFailure if that takes longer than the bytes that it lacks need on its connection. The cluster
        must have a leader, and no other fault.
        """
        catching_up.wait_for(self, node)

    def converge(self) -> None:
        """Waits until all nodes are ready and have the same state. Raises SimulationFailure on timeout."""
        self._wait_for_convergence()
        with _FailureReport(self):
            self.workload.check_end()
            self._check_machines()

    def _wait_for_convergence(self) -> None:
        timeout = self.config.node_timeout
        limit = self.timeline.now + 60 * timeout
        marker: Operation | ChangeRequest | None = None
        while True:
            self.run_for(timeout)
            self.bring_in_lost()
            if marker is None or marker.state in ("never", "unknown", "failed"):
                members = [node for node in self.members() if not self._is_forgotten(node)]
                marker = self.workload.mark(self.rng.choice(members)) if members else None
            elif marker.state == "done" and self._has_converged() and not self.workload.open:
                break
            if self.timeline.now > limit:
                self.fail(
                    f"no convergence after healing: last operation {marker!r}, "
                    f"unanswered {list(self.workload.open)[:5]}"
                )

    def _check_machines(self) -> None:
        """Compares all state machines, restores a new one from a snapshot, and resets it with an empty snapshot."""
        machines = [node.machine for node in self.nodes if isinstance(node.machine, WatchedMachine)]
        if self.new_machine is None:
            return
        for machine in machines:
            machine.compare_state()
        data = b"".join(machines[0].snapshot())
        machine = WatchedMachine(self.new_machine, MachineWatch(self.checks, self.nodes[0]), self.state_of)
        size = 1 + len(data) // 1000
        machine.restore(data[at : at + size] for at in range(0, len(data), size))
        machine.restore(())
        if self.cluster_id is not None:
            new = self.new_machine if self._update is None else self._update.last_machine
            second_process.compare(new, self.state_of, self.checks.truth(self.cluster_id).steps())

    def bring_in_lost(self) -> None:
        """Asks the cluster to forget lost nodes, and adds forgotten and new nodes to it."""
        if self.names.listed:
            return
        # All may be alone if a cluster without commands has forgotten all members but one. That one may join any other.
        if self.cluster_id is None or all(node.member and node.member.phase is Phase.ALONE for node in self.nodes):
            if self.cluster_id is not None and not self.workload.truth.commands:
                self.workload.greatest = 0  # the next cluster may have a shorter log
            self._choose_cluster()
        self.operators.forget_lost()
        for node in self.nodes:
            if self._is_forgotten(node):
                node.wipe()
                node.start()
        self.bring_in()

    def _has_converged(self) -> bool:
        leader = self.leader()
        if leader is None or leader.member is None:
            return False
        want = leader.member
        if self.names.listed and self._forgettable(want.state):
            return False
        for node in self.nodes:
            member = node.member
            if member is None or member.raft.standing is not Standing.MEMBER or member.cluster_id != self.cluster_id:
                return False
            raft = member.raft
            if raft.last_applied != want.raft.log.last_index or raft.leader_id != want.node_id:
                return False
            # A write or a stop that began before `heal` may take seconds.
            if node.disk.last_index != raft.log.last_index or node.stopping:
                return False
            if member.state != want.state or member.sessions.encode() != want.sessions.encode():
                return False
            if node.digest != leader.digest or raft.voters != want.raft.voters or not is_ready(member):
                return False
        return True

    def _forgettable(self, state: ClusterState) -> list[str]:
        """Returns members that no longer exist and can be forgotten. With `by_name`, the cluster does that itself."""
        gone = [member for member in state.nodes.values() if member.id not in {node.node_id for node in self.nodes}]
        epochs = {member.id: state.shard_epoch(member.shard_id) for member in gone}
        return [each.id for each in gone if each.voter or state.check(NodeForget(each.id, epochs[each.id])).success]

    def propose(self, node: SimulatedNode, command: bytes) -> Operation:
        """Sends a client's command to a node, and returns the operation.

        Its `state` is `open`, then `done`, `never` (no effect) or `unknown`. It has `answer`, `index` and `error` too.
        """
        return self.workload.propose(node, command)

    def read(self, node: SimulatedNode) -> Barrier:
        """Starts a client's linearizable read at a node. Check the `state` of the returned barrier."""
        return self.workload.barrier(node)


class _FailureReport:
    """Turns errors of nodes, checks and the machine under test into a SimulationFailure with the trace."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        # show the machine's own error as the cause, not the place where it was noticed
        if isinstance(error, MachineFault):
            self._simulation.fail(f"MachineFault: {error}", error.__cause__)
        if isinstance(error, (Exception, BrokenInvariant)) and not isinstance(error, SimulationFailure):
            self._simulation.fail(f"{type(error).__name__}: {error}", error)
