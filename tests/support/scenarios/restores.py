"""Simulated operators who restore a cluster while its clients run: from a backup, or by putting copied folders back.

The checks go back with the cluster. A client is judged by the abandoned history until it follows a member again. From
then on all its values must be those of the restored cluster. Otherwise it must end, and it must not end without cause.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from raftfast.core.member import Identity
from raftfast.core.metadata.entries import SlotChange
from raftfast.core.metadata.snapshot_format import node_lines
from raftfast.core.metadata.state import ClusterState
from raftfast.node.restore import renumbered, restored_state
from raftfast.records import Address
from raftfast.runtime.storage import BackupHead
from raftfast.testing.checks.invariants import BrokenInvariant, ClusterTruth
from raftfast.testing.world.simulated_disk import SimulatedDisk
from strict.oracles import ShardOracle

from .client_checks import FormerCopy

if TYPE_CHECKING:
    from raftfast.testing.world.process import SimulatedNode

    from .client_runs import ClientSimulation

__all__ = ["Backup", "Copies", "Restores"]

_WALL_CLOCK = 1_800_000_000.0
"""The time of the operators' wall clock at the start of a run."""


@dataclass(frozen=True, slots=True)
class Copies:
    """The folders of all nodes at one moment, by node number, and what was known then.

    `truths` has all clusters, because a node that was wiped may have been a cluster of its own.
    """

    cluster_id: str
    disks: dict[int, SimulatedDisk]
    truths: dict[str, ClusterTruth]
    greatest: int


@dataclass(frozen=True, slots=True)
class Backup:
    """The parts of a backup, and what was known when it was written."""

    head: BackupHead
    state: ClusterState
    app: bytes
    truth: ClusterTruth


def _copy_of(truth: ClusterTruth) -> ClusterTruth:
    return deepcopy(truth, {id(truth.state): truth.state.copy()})


def _copies_of(truths: dict[str, ClusterTruth]) -> dict[str, ClusterTruth]:
    return {cluster_id: _copy_of(truth) for cluster_id, truth in truths.items()}


class Restores:
    """The restores of one run. `count` says how many there were, and `ended` how many processes they have ended."""

    def __init__(self, simulation: ClientSimulation) -> None:
        self._simulation = simulation
        self.count = 0
        self.ended = 0
        self._former_links: dict[int, set[int]] = {}
        """For each client of an abandoned history: the links that it had when that history ended."""
        self._highest = 0
        """The highest number of a command in any abandoned history."""
        self._first_new: tuple[int, int] | None = None
        """After a restore from a backup: the position of the first new command, and the number that it must exceed."""

    # ------------------------------------------------------------------ at random

    def begin(self) -> None:
        """Lets the operators save and restore the cluster at random times, until it is healed."""
        self._later(self._save, 1.0, 8.0)

    def _later(self, step: Callable[[], None], least: float, most: float) -> None:
        simulation = self._simulation
        delay = simulation.config.node_timeout * simulation.rng.uniform(least, most)
        simulation.timeline.at(simulation.timeline.now + delay, self._take, step)

    def _take(self, step: Callable[[], None]) -> None:
        if not self._simulation.is_healed:
            step()

    def _save(self) -> None:
        saved = self.copy_folders() if self._simulation.rng.random() < 0.7 else self.write_backup()
        if saved is None:
            self._later(self._save, 0.1, 1.0)
        else:
            self._later(partial(self._restore, saved), 0.1, 6.0)

    def _restore(self, saved: Copies | Backup) -> None:
        simulation = self._simulation
        rng = simulation.rng
        for client in simulation.clients:
            if client.is_up and rng.random() < 0.4:  # the restored cluster may pass its index meanwhile
                client.pause(simulation.config.node_timeout * rng.uniform(1.0, 15.0))
        if isinstance(saved, Backup):
            self.restore_backup(saved)
        elif saved.cluster_id == simulation.cluster_id:
            self.put_back(saved)
        self._later(partial(self._restore, saved) if rng.random() < 0.3 else self._save, 4.0, 25.0)

    # ------------------------------------------------------------------ copies of folders

    def copy_folders(self) -> Copies | None:
        """Copies all folders at once, as a snapshot of volumes does. Returns None if the log has no stamp yet."""
        simulation = self._simulation
        if simulation.cluster_id is None or not simulation.workload.truth.state.lineage.stamps:
            return None
        simulation.trace.note(simulation.timeline.now, 0, "copied", "all folders")
        disks = {node.number: self._copy_disk(node.disk) for node in simulation.nodes}
        return Copies(simulation.cluster_id, disks, _copies_of(simulation.checks.truths), simulation.workload.greatest)

    def _copy_disk(self, disk: SimulatedDisk) -> SimulatedDisk:
        rng = self._simulation.rng
        return deepcopy(disk, {id(rng): rng, id(disk.stored): disk.stored})

    def put_back(self, copies: Copies) -> None:
        """Kills all nodes, and starts them with the copies of their folders."""
        simulation = self._simulation
        for node in [node for node in simulation.nodes if node.number not in copies.disks]:
            simulation.retire(node)
        self._abandon("copies")
        simulation.checks.truths = _copies_of(copies.truths)
        simulation.workload.greatest = copies.greatest
        for node in simulation.nodes:
            node.disk = self._copy_disk(copies.disks[node.number])
            node.former_ids.add(node.node_id)
            node.node_id = ""
            simulation.restart_later(node, simulation.config.node_timeout * simulation.rng.random())

    # ------------------------------------------------------------------ backups

    def write_backup(self) -> Backup | None:
        """Asks a member to write a backup. Returns None if none has applied all that is committed."""
        simulation = self._simulation
        for node in simulation.members():
            member = node.member
            if member is None or node.cluster_id != simulation.cluster_id or node.driver.jobs.states_running:
                continue
            truth = simulation.workload.truth
            if member.raft.last_applied == len(truth.committed) - 1 and not member.installing:
                node.note("backup")
                capture = member.capture()
                app = b""
                if capture.app_pieces is not None:
                    app = b"".join(capture.app_pieces)
                    capture.app_pieces.close()
                head = BackupHead(capture.index, capture.term, member.raft.current_term, member.cluster_id, len(app))
                return Backup(head, member.state.copy(), app, _copy_of(truth))
        return None

    def restore_backup(self, backup: Backup) -> None:
        """Empties all folders, restores the backup into the first one, and starts all nodes."""
        simulation = self._simulation
        for node in simulation.nodes:
            node.wipe()
        self._abandon("a backup")
        first, *others = simulation.nodes
        index = backup.head.index
        identity = Identity(simulation.new_id(), simulation.new_id(), Address("", 0, 0, "", {"tls-port": "0"}))
        app = first.disk.write_app(index, renumbered([backup.app], index, _WALL_CLOCK + simulation.timeline.now))
        stored, hard_state = restored_state(identity, backup.head, backup.state, app)
        first.disk.rewrite(stored, None, hard_state=hard_state)

        truth = simulation.checks.truths[identity.shard_id] = _copy_of(backup.truth)
        for of_old_members in (truth.lines, truth.leaders, truth.votes, truth.succeeded, truth.lost, truth.forgotten):
            of_old_members.clear()
        truth.state = ClusterState.from_records(stored.nodes, stored.level)
        truth.state_indexes = [index]
        truth.state_lines = [node_lines(truth.state)]
        truth.shards = ShardOracle()
        truth.shards.learn(index, SlotChange(None, 0, identity.node_id, 0, stored.nodes[0].slots), truth.state)
        self._first_new = (len(truth.command_indexes), self._highest)
        simulation.cluster_id = identity.shard_id
        simulation.workload.greatest = 0

        first.start()
        timeout = simulation.config.node_timeout
        for node in others:
            simulation.restart_later(node, timeout * simulation.rng.random())
        simulation.timeline.at(simulation.timeline.now + timeout, simulation.bring_in)

    # ------------------------------------------------------------------ checks

    def _abandon(self, source: str) -> None:
        """Kills all nodes, and leaves the present history to the clients."""
        simulation = self._simulation
        checks = simulation.checks
        simulation.trace.note(simulation.timeline.now, 0, "restored", f"from {source}")
        self.count += 1
        self.check_numbers()
        self._first_new = None
        for node in simulation.nodes:
            node.crash()
            node.life += 1  # cancels a restart that is due
        self._forget_calls()
        truth = checks.truths.pop(simulation.cluster_id or "")
        self._highest = max([self._highest, *truth.command_indexes[-1:]])
        checks.readiness.forget_rounds()
        for client in simulation.clients:
            if client.is_up:
                checks.former_truths.setdefault(client.number, truth)
                self._former_links[client.number] = set(client.ends)

    def _forget_calls(self) -> None:
        """Forgets all operations and sessions. Their answers are ignored."""
        workload = self._simulation.workload
        workload.check_end()
        for operation in workload.open:
            operation.state = "unknown"
            operation.answered = lambda result, error: None
        workload.open.clear()
        workload._sessions.clear()
        workload._never.clear()

    def check_numbers(self) -> None:
        """Checks that a cluster that was restored from a backup has given no command a number that was used before."""
        if self._first_new is not None:
            position, highest = self._first_new
            for number in self._simulation.workload.truth.command_indexes[position : position + 1]:
                if number <= highest:
                    self._simulation.fail(f"a command got the number {number} after a restore, but {highest} was used")

    def is_left_behind(self, client: SimulatedNode) -> bool:
        """Returns whether a client runs, and has followed no member since a restore."""
        return client.is_up and client.number in self._simulation.checks.former_truths

    def has_returned(self, client: SimulatedNode) -> bool:
        """Returns True once, when a client follows the restored cluster. It is judged by that history from then on."""
        member = client.member
        if member is None or not self.is_left_behind(client):
            return False
        if all(info.link in self._former_links[client.number] for info in member.links.outbound.values()):
            return False
        self.forget(client)
        return True

    def forget(self, client: SimulatedNode) -> None:
        """Notes that a client has nothing of an abandoned history."""
        self._simulation.checks.former_truths.pop(client.number, None)

    def _former_copy(self, client: SimulatedNode) -> FormerCopy | None:
        """Returns the copy of a client that has followed no member since a restore."""
        member = client.member
        former = self._simulation.checks.former_truths.get(client.number)
        if member is None or former is None:
            return None
        return FormerCopy(former, member.cluster_id, member.raft.log.last_index, member.sessions.revision)

    def on_takeover(self, client: SimulatedNode, node: SimulatedNode) -> None:
        """Notes that a client becomes the member of a node that is starting."""
        if client.member is not None and (copy := self._former_copy(client)):
            kept = copy._replace(last_index=client.member.raft.last_applied)  # the member drops the client's log
            self._simulation.checks.inherited[node.number, node.life] = kept

    def on_ended(self, process: SimulatedNode, error: BaseException) -> None:
        """Checks that a process had a cause for ending with ClusterRestored."""
        simulation = self._simulation
        process.note("stop", error)
        copy = self._former_copy(process) or simulation.checks.inherited.get((process.number, process.life))
        if copy and (copy.cluster_id != simulation.cluster_id or not copy.is_part_of(simulation.workload.truth)):
            self.ended += 1
        # Without names, a node that was wiped is a cluster of its own for a while.
        elif simulation.names.listed or not process.is_client or "another cluster" not in str(error):
            raise BrokenInvariant(f"process {process.number} has ended without cause: {error}")
