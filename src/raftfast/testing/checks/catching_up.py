"""Checks that a member catches up in the time that its missing bytes need, also over a link that stays slow."""

from typing import TYPE_CHECKING, NamedTuple

from raftfast.core.member import Member
from raftfast.core.metadata.snapshot_format import node_lines
from raftfast.runtime.ready import is_ready
from raftfast.testing.world.process import SimulatedNode

if TYPE_CHECKING:
    from raftfast.testing.simulation import Simulation


_ALLOWANCE = 1.5
"""A member may take this many times what the bandwidth needs, plus T."""

_DIAL_SECONDS = 1.0
"""The longest pause between two attempts to dial a member."""

_FRAME_BYTES = 100
"""About what a frame has in addition to its entries, or to its piece of a snapshot."""


class _Work(NamedTuple):
    """The bytes that a leader must send to a member. Small windows make many round trips."""

    nbytes: float
    round_trips: float


def wait_for(simulation: Simulation, node: SimulatedNode) -> None:
    """Does what `Simulation.catch_up` says."""
    leader = simulation.leader()
    if leader is None or leader.member is None or node.member is None:
        raise ValueError("a member can catch up only while it runs and the cluster has a leader")
    sender = leader.member
    member = node.member
    target = sender.raft.commit_index
    last_index = node.disk.last_index
    rate = simulation.network.bandwidth(leader, node)
    round_trip = 3 * simulation.faults.delay + 10 * simulation.faults.disk_delay + 0.003
    began = simulation.timeline.now
    committed = simulation.checks.truths[leader.log_cluster_id or ""].committed
    nbytes = 0.0
    limit = 0.0

    def is_over() -> bool:
        return node.restored_member is member or (member.raft.last_applied >= target and is_ready(member))

    for _ in range(2):  # the leader may trim its log or get more entries meanwhile, which adds to the work
        work = _work(simulation, sender, last_index)
        if sum(map(len, committed[target + 1 :])) > simulation.config.max_log_bytes:
            # The settings forbid keeping what was written during the transfer, so a further snapshot must follow.
            further = _work(simulation, sender, 0)
            work = _Work(work.nbytes + further.nbytes, work.round_trips + further.round_trips)
        nbytes = max(nbytes, work.nbytes)
        seconds = _ALLOWANCE * work.nbytes / rate + work.round_trips * round_trip
        limit = max(limit, seconds + simulation.config.node_timeout + _DIAL_SECONDS)
        left = began + limit - simulation.timeline.now
        if simulation.run_until(is_over, left):
            # A process with the copy of another history must end. The next process of the node is checked too.
            if node.restored_member is member:
                simulation.run_until(lambda: node.member not in (None, member), _DIAL_SECONDS)
                wait_for(simulation, node)
            return
    simulation.fail(
        f"node {node.number} did not catch up within {limit:.1f} s, although it lacked only {nbytes:.0f} bytes and "
        f"its link carries {rate:.0f} a second"
    )


def _work(simulation: Simulation, leader: Member, last_index: int) -> _Work:
    """Returns what a member lacks whose log ends at `last_index`."""
    config = simulation.config
    log = leader.raft.log
    lines = log.lines(min(max(last_index, log.boundary_index), log.last_index) + 1, log.last_index + 1)
    entry_bytes = sum(map(len, lines))
    appends = min(len(lines), 1 + 2 * entry_bytes / config.max_append_bytes)
    snapshot_bytes = _snapshot_bytes(leader) if last_index < log.boundary_index else 0
    pieces = snapshot_bytes / config.snapshot_piece_bytes
    windows = max(appends / config.max_inflight, min(appends, entry_bytes / config.max_inflight_bytes))
    nbytes = entry_bytes + snapshot_bytes + (appends + pieces) * _FRAME_BYTES
    return _Work(nbytes, windows + pieces / config.snapshot_inflight)


def _snapshot_bytes(leader: Member) -> int:
    """Returns the size of a snapshot of the leader's state, or of an earlier one that it may send if that is larger."""
    size = len(node_lines(leader.state))
    if leader.state_machine is not None:
        size += len(leader.sessions.encode()) + sum(map(len, leader.state_machine.snapshot()))
    source = leader.outgoing_snapshots.newest
    return size if source is None else max(size, source.total)
