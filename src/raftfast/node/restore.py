"""Creates a new cluster from old data: from a backup, or from the folder of a surviving member.

These functions block, and need folders that no node uses. The new cluster gets a new id, so that nodes of the old
cluster can't mistake it for theirs (PROTOCOL 8, 9).
"""

from __future__ import annotations

import os
import secrets
from collections.abc import Iterable, Set
from dataclasses import dataclass, replace
from pathlib import Path

from raftfast.core.consensus import Standing
from raftfast.core.consensus.voters import VoterHistory
from raftfast.core.member import Identity, Origin
from raftfast.core.metadata.entries import (
    AddVoter,
    DelVoter,
    Entry,
    Failover,
    NodeForget,
    SlotChange,
    carries_commands,
    parse_entry,
)
from raftfast.core.metadata.members import ranges_of
from raftfast.core.metadata.snapshot_format import state_of
from raftfast.core.metadata.state import ClusterState, VerdictKind
from raftfast.errors import ParseError, SnapshotError, StorageError
from raftfast.records import Address, HardState, NodesConf, StoredState
from raftfast.runtime.storage import CONF_NAME, LOCK_NAME, BackupFile, Disk, Storage, copy_aside, inspect, refusal_of
from raftfast.runtime.storage.disk import error_at

__all__ = ["Recovery", "Restored", "plan_of_folder", "plan_recovery", "recover", "restore"]

_ALONE = "this node is already a single-node cluster: there is nothing to recover"


@dataclass(frozen=True, slots=True)
class Restored:
    """The result of `restore`: ids of the new node and cluster, the log index of the state, and the number of slots."""

    node_id: str
    cluster_id: str
    index: int
    slots: int


def restore(file: str, directory: str, disk: Disk | None = None) -> Restored:
    """Creates a single-node cluster from a backup, with new ids, all data, and all slots that had an owner.

    Raises StorageError if the backup is damaged or the folder is not empty. `directory` contains no node then.
    """
    backup = BackupFile(file, disk)
    try:
        try:
            state = state_of(backup.nodes)
        except SnapshotError as error:
            raise StorageError(f"{file}: the backup is damaged: {error}") from error
        if os.path.isdir(directory) and set(os.listdir(directory)) - {LOCK_NAME}:
            raise StorageError(f"{directory} is not empty: restore the backup into an empty folder")
        identity = Identity(secrets.token_hex(20), secrets.token_hex(20), Address("", 0, 0, "", {"tls-port": "0"}))
        slots = ranges_of(state.assigned_bits())
        head = backup.head
        storage, loaded = Storage.open(directory, disk=disk)
        app = None
        try:
            if loaded.conf is not None:
                raise StorageError(f"{directory} already contains a node: restore the backup into an empty folder")
            member = head.index > 0  # a node that was never in a cluster has only slots
            if backup.has_app and member:
                app = storage.write_app(head.index, backup.app_pieces())
            stored = StoredState(
                (identity.record(slots, learner=False),),
                head.index,
                head.term,
                cluster_id=identity.shard_id if member else None,
                app=app,
                level=state.level,
            )
            storage.rewrite(stored, None, hard_state=HardState(max(head.current_term, head.term), None))
        except BaseException:
            storage.close()
            if app is not None and not os.path.exists(storage.path):  # otherwise the rewritten file refers to it
                os.unlink(storage.file(app.name))
            raise
        storage.close()
        return Restored(identity.node_id, identity.shard_id, head.index, state.assigned())
    finally:
        backup.close()


@dataclass(frozen=True, slots=True)
class Recovery:
    """The plan for turning a surviving member into a single-node cluster.

    `entries` are appended to its log, and `left_behind` lists the other members. `last_index` and `last_term` describe
    the survivor's last entry. `uncertain` counts the entries that may not have been committed; recovery commits them.
    `learner` is set if the survivor had no vote.
    """

    node_id: str
    entries: tuple[Entry, ...]
    left_behind: tuple[str, ...]
    last_index: int
    last_term: int
    uncertain: int
    learner: bool


def plan_recovery(conf: NodesConf) -> Recovery:
    """Returns the plan for recovering the node of this file. Changes nothing.

    The new entries remove the votes of all other members, move their slots to this node, and remove the members. Each
    entry is checked against the state after the whole log. Raises StorageError if this node can't be recovered.
    """
    origin = Origin.of_file(conf, Address("", 0, 0, "", {}))  # the announced address does not matter
    if origin.is_fresh:
        raise StorageError(_ALONE)
    if origin.standing is not Standing.MEMBER:
        raise StorageError(f"this node is a {origin.standing.value}, not a member of a cluster: recover another node")
    node_id = origin.identity.node_id
    state = origin.state.copy()
    for index, _, line in origin.entries:
        raw = line.partition(b" ")[2]
        if not carries_commands(raw):
            state.apply(index, parse_entry(raw))
    if node_id not in state.nodes:
        raise StorageError("the cluster has removed this node: recover another one")
    others = tuple(sorted(set(state.nodes) - {node_id}))
    voters = _voters_in_force(origin)
    if not others and voters == {node_id}:
        raise StorageError(_ALONE)
    last_index, last_term = (origin.entries[-1] if origin.entries else (origin.last_applied, origin.snapshot_term))[:2]
    return Recovery(
        node_id,
        _steps(state, node_id, others, voters),
        others,
        last_index,
        last_term,
        len(origin.entries),
        node_id not in voters,
    )


def _voters_in_force(origin: Origin) -> Set[str]:
    history = VoterHistory(origin.state.voters())
    for index, _, line in origin.entries:
        history.on_appended(index, line)
    return history.current


def _steps(state: ClusterState, node_id: str, others: Iterable[str], voters: Set[str]) -> tuple[Entry, ...]:
    steps: list[Entry] = []

    def step(entry: Entry, *, always: bool = False) -> None:
        verdict = state.check(entry)
        if not verdict.success:
            raise StorageError(f"this node can't become a single-node cluster: {verdict.reason}")
        if always or verdict.kind is VerdictKind.VALID:
            state.apply(0, entry)
            steps.append(entry)

    step(AddVoter(node_id), always=node_id not in voters)
    primary_id = state.primary_of(node_id)
    if primary_id is not None and not state.is_primary(node_id):
        shard = state.nodes[node_id].shard_id
        step(Failover(node_id, primary_id, shard, state.shard_epoch(shard)))
    for other in sorted({*others, *voters} - {node_id}):
        step(DelVoter(other), always=other in voters)
    my_shard = state.nodes[node_id].shard_id
    for other in others:
        slots = tuple(state.slots_of(other))
        if slots:
            epoch = state.shard_epoch(state.nodes[other].shard_id)
            step(SlotChange(other, epoch, node_id, state.shard_epoch(my_shard), slots))
    for other in sorted(others, key=state.is_primary):  # replicas first: a primary with replicas can't be removed
        step(NodeForget(other, state.shard_epoch(state.nodes[other].shard_id)))
    return tuple(steps)


def plan_of_folder(directory: str) -> Recovery:
    """Returns the plan for recovering a folder. Takes no lock. Raises the same errors as `recover`."""
    path = os.path.join(directory, CONF_NAME)
    if not os.path.isfile(path):
        raise StorageError(f"{path}: no such file")
    try:
        conf = inspect(path)
    except ParseError as error:
        raise StorageError(f"{path}: {error}; a damaged file can't be recovered") from error
    if refusal := refusal_of(conf):
        raise StorageError(f"{path}: {refusal}")
    return plan_recovery(conf)


def recover(directory: str, disk: Disk | None = None) -> tuple[Recovery, str]:
    """Turns the folder of a member into a single-node cluster, after the old cluster has lost its majority for good.

    Returns what was done, and the path of a copy of the old `nodes.conf`. Raises StorageError if the folder is in use,
    damaged, or not a member's; nothing has changed then.

    Stores the new cluster id first. If the process crashes before the entries are written, the node can't elect a
    leader, and recovering it again completes the work.
    """
    disk = disk or Disk()
    plan_of_folder(directory)  # raises before anything is opened for writing
    path = os.path.join(directory, CONF_NAME)
    try:
        before = Path(path).read_bytes()
    except OSError as error:
        raise error_at(path, error) from error
    storage, loaded = Storage.open(directory, disk=disk, check=plan_recovery)
    try:
        if loaded.conf is None or loaded.stored is None:
            raise StorageError(f"{storage.path} is empty")
        plan = plan_recovery(loaded.conf)
        copy = copy_aside(disk, storage.path, before)
        term = loaded.hard_state.current_term + 1
        stored = replace(loaded.stored, cluster_id=secrets.token_hex(20), raft_leader=None)
        storage.rewrite(stored, stored.last_applied, hard_state=HardState(term, None))
        lines = [b"%d %s" % (term, entry.encode()) for entry in plan.entries]
        storage.append(None, None, storage.last_index + 1, lines)
        return plan, copy
    finally:
        storage.close()
