"""What a healed cluster must get through at the end of a run: a slow link, and shortages of disk space."""

from __future__ import annotations

from collections.abc import Callable

from raftfast.core.consensus.voters import is_majority
from raftfast.errors import Rejected, StorageError
from raftfast.testing import SimulatedNode, Simulation
from raftfast.testing.checks.catching_up import _work, wait_for
from raftfast.testing.faults.disk_sizes import _REST, _data_bytes, _propose, check_with_voters_down, leave

_MIN_BYTES_PER_TIMEOUT = 10_000
"""On a slower link, the heartbeats would take more of the bandwidth than the allowance covers."""


_SLACK_BYTES = 1000
"""Bytes that a disk that is just large enough has beyond the reserve and two copies of the data."""

_COMMANDS = 15
"""Commands in each check. Their log lines are more than `_SLACK_BYTES`."""

_PATIENCE = 60
"""Node timeouts for one command. A node that could not store its state waits ten times as long as the attempt took."""


def return_over_slow_link(simulation: Simulation) -> None:
    """Stops a follower of a healthy cluster during writes, and checks that it then catches up over a slow link."""
    rng = simulation.rng
    config = simulation.config
    timeout = config.node_timeout
    leader = simulation.leader()
    if leader is None or leader.member is None:
        return
    voters = leader.member.raft.voters
    spare = [node for node in simulation.nodes if node is not leader and is_majority(voters, voters - {node.node_id})]
    if not spare:
        return
    node = rng.choice(spare)
    if rng.random() < 0.5:
        node.now(node.compact)
        simulation.run_for(config.heartbeat_interval)
    node.crash()
    simulation.workload.begin(10 / timeout)
    simulation.run_for(min(timeout, config.replace_timeout / 4) * rng.uniform(0.5, 2.0))
    simulation.workload.end()
    if rng.random() < 0.7:
        leader.now(leader.trim)
    simulation.run_for(config.heartbeat_interval)
    node.start()
    nbytes = _work(simulation, leader.member, node.disk.last_index).nbytes
    simulation.throttle(node, max(nbytes / rng.uniform(1.0, 4.0), _MIN_BYTES_PER_TIMEOUT) / timeout)
    wait_for(simulation, node)
    simulation.heal()


def check_shortages(simulation: Simulation) -> None:
    """Checks that commands are accepted if a majority has space for the data and the reserve, and else stop in time.

    The cluster must be healthy. Raises SimulationFailure.
    """
    leader = simulation.leader()
    if leader is None or leader.member is None or leader.machine is None or not simulation.config.disk_reserve_bytes:
        return
    if all(node.member for node in simulation.nodes):
        voters = [node for node in simulation.nodes if node.node_id in leader.member.raft.voters]
        simulation.rng.shuffle(voters)
        if simulation.rng.random() < 0.8:
            voters.sort(key=lambda node: node is not leader)
        simulation.run_for(_REST * simulation.config.node_timeout)
        check_with_short_disks(simulation, voters[: (len(voters) - 1) // 2])
        simulation.rng.shuffle(voters)
        down = (len(voters) - 1) // 2
        short = simulation.rng.randint(1, 2)
        check_with_voters_down(simulation, voters[:down], voters[down : down + short])
    check_small_disks(simulation)


def check_with_short_disks(simulation: Simulation, short: list[SimulatedNode]) -> None:
    """Keeps less than the reserve free on the disks of a minority. No member that can apply may refuse a command."""
    reserve = simulation.config.disk_reserve_bytes
    rooms = {node: simulation.rng.randrange(reserve // 2, reserve) for node in short}

    def fill() -> None:
        for node, room in rooms.items():
            leave(node, room)

    for _ in range(_COMMANDS):
        refusal = _write(simulation, fill)
        if refusal is not None:
            simulation.fail(f"a command was refused although a majority has plenty of disk space: {refusal}")
        simulation.run_for(simulation.config.heartbeat_interval)
    simulation.heal()


def check_small_disks(simulation: Simulation) -> None:
    """Leaves each node space for its data, a rewrite and the reserve, but not for a long log. Commands must go on."""
    reserve = simulation.config.disk_reserve_bytes

    def fill() -> None:
        for node in simulation.nodes:
            disk = node.disk
            data = _data_bytes(node)
            room = reserve + 2 * data + _SLACK_BYTES - disk.rewrite_bytes
            # Nothing could free a disk that has no space to write the state.
            leave(node, max(room, 2 * data + _SLACK_BYTES))

    for _ in range(_COMMANDS):
        _write(simulation, fill)
    simulation.heal()


def _write(simulation: Simulation, fill: Callable[[], None]) -> Exception | None:
    """Proposes commands at random members until one is applied. Returns the last refusal for lack of space, if any."""
    config = simulation.config
    limit = simulation.timeline.now + _PATIENCE * config.node_timeout
    refusal = None
    while simulation.timeline.now < limit:
        fill()
        if members := simulation.members():
            node = simulation.rng.choice(members)
            is_stuck = _waits_for_space(node)
            operation = _propose(simulation, node)
            if operation.state == "done":
                return refusal
            is_own = (is_stuck or _waits_for_space(node)) and "this node can't apply" in str(operation.error)
            if isinstance(operation.error, Rejected | StorageError) and "disk" in str(operation.error) and not is_own:
                refusal = operation.error
        simulation.run_for(config.node_timeout / 2)
    simulation.fail(f"no command is accepted although a majority has space for the data and the reserve: {refusal}")


def _waits_for_space(node: SimulatedNode) -> bool:
    """Returns whether a follower can't take what its leader sends. It must refuse its own calls (PROTOCOL 6.7)."""
    member = node.member
    return member is not None and (bool(member.raft.left_out) or member.snapshot_receiver.lacks_space)
