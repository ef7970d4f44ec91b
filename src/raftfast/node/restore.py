"""Creates a new cluster from old data: from a backup, or from the folder of a surviving member.

These functions block, and need folders that no node uses. The new cluster gets a new id, so that nodes of the old
cluster can't mistake it for theirs (PROTOCOL 8, 9). Its commands get numbers that the old one can't have reached,
because job ids, fencing tokens and revisions have left the old cluster (PROTOCOL 18).
"""

import logging
import os
import secrets
import time
from collections.abc import Iterable, Set
from contextlib import closing
from dataclasses import dataclass, replace
from itertools import chain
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
    Stamp,
    carries_commands,
    parse_entry,
)
from raftfast.core.metadata.members import ranges_of
from raftfast.core.metadata.sessions import revision_in, with_revision
from raftfast.core.metadata.snapshot_format import split_sessions, state_of, table_part
from raftfast.core.metadata.state import ClusterState, VerdictKind
from raftfast.errors import ParseError, SnapshotError, StorageError
from raftfast.records import Address, AppFile, HardState, NodesConf, StoredState
from raftfast.runtime.storage import (
    CONF_NAME,
    BackupFile,
    BackupHead,
    Disk,
    Storage,
    copy_aside,
    inspect,
    refusal_of,
    refuse_if_lost,
)
from raftfast.runtime.storage.disk import errors_at

_log = logging.getLogger("raftfast")

_ALONE = "this node is already a single-node cluster: there is nothing to recover"

_REVISIONS_PER_SECOND = 4_000_000
"""No cluster applies more commands in a second. At this rate, numbers stay below 2**53 until the year 2096."""

_FIRST_SECOND = 1_735_689_600
"""2025-01-01 in UTC, when the revision of the clock is 0."""

_BLIND_LEAP = 1 << 40
"""How far the revision leaps if the clock does not help."""


@dataclass(frozen=True, slots=True)
class Restored:
    """The result of `restore`: ids of the new node and cluster, the log index of the state, and the number of slots."""

    node_id: str
    cluster_id: str
    index: int
    slots: int


def _next_revision(known: int, now: float) -> int:
    """Returns a revision above all that the old cluster has reached, and above those of earlier restores.

    `known` is the highest one in the old data, and `now` the time of the wall clock.
    """
    by_clock = int((now - _FIRST_SECOND) * _REVISIONS_PER_SECOND)
    if by_clock > known:
        return by_clock
    _log.warning(
        "this machine's clock is behind the data: another restore or recovery of the same data may give out the same "
        "job ids, fencing tokens and revisions"
    )
    return known + _BLIND_LEAP + by_clock % _BLIND_LEAP


def renumbered(app: Iterable[bytes], index: int, now: float) -> Iterable[bytes]:
    """Returns the app state of a backup at `index`, with the revision of a new cluster. Raises SnapshotError."""
    table, rest = split_sessions(app)
    revision = _next_revision(max(revision_in(table), index), now)
    return chain([table_part(with_revision(table, revision))], rest)


def restored_state(
    identity: Identity, head: BackupHead, state: ClusterState, app: AppFile | None
) -> tuple[StoredState, HardState]:
    """Returns what the only node of a new cluster stores, given the parts of a backup."""
    stored = StoredState(
        (identity.record(ranges_of(state.assigned_bits()), learner=False),),
        head.index,
        head.term,
        cluster_id=identity.shard_id if head.index else None,  # a node that was never in a cluster has only slots
        app=app,
        level=state.level,
    )
    return stored, HardState(max(head.current_term, head.term), None)


def restore(file: str, directory: str, disk: Disk | None = None) -> Restored:
    """Creates a single-node cluster from a backup, with new ids, all data, and all slots that had an owner.

    Raises StorageError if the backup is damaged or the folder has the files of a node. Nothing is restored then.
    """
    with closing(BackupFile(file, disk)) as backup:
        head = backup.head
        try:
            state = state_of(backup.nodes)
            pieces = renumbered(backup.app_pieces(), head.index, time.time()) if backup.has_app and head.index else None
        except SnapshotError as error:
            raise StorageError(f"{file}: the backup is damaged: {error}") from error
        identity = Identity(secrets.token_hex(20), secrets.token_hex(20), Address("", 0, 0, "", {"tls-port": "0"}))

        def refuse_node(conf: NodesConf) -> None:
            raise StorageError(
                f"{directory} is not empty, it has a node: restore the backup into an empty data directory"
            )

        storage, _ = Storage.open(directory, disk=disk, check=refuse_node)
        app = None
        try:
            refuse_if_lost(directory, storage.disk)
            if pieces is not None:
                app = storage.write_app(head.index, pieces)
            stored, hard_state = restored_state(identity, head, state, app)
            storage.rewrite(stored, None, hard_state=hard_state)
        except BaseException:
            storage.close()
            if app is not None and not os.path.exists(storage.path):  # otherwise the rewritten file refers to it
                os.unlink(storage.file(app.name))
            raise
        storage.close()
        return Restored(identity.node_id, identity.shard_id, head.index, state.assigned())


@dataclass(frozen=True, slots=True)
class Recovery:
    """The plan for turning a surviving member into a single-node cluster.

    `entries` are appended to its log, and `left_behind` lists the other members. `last_index` and `last_term` describe
    the survivor's last entry. `uncertain` counts the entries that may not have been committed; recovery commits them.
    `learner` is set if the survivor had no vote. `revision` is the highest one that the log names, or None if the
    cluster's level has no entry that raises it.
    """

    node_id: str
    entries: tuple[Entry, ...]
    left_behind: tuple[str, ...]
    last_index: int
    last_term: int
    uncertain: int
    learner: bool
    revision: int | None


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
    revision = 0
    for index, _, line in origin.entries:
        raw = line.partition(b" ")[2]
        if not carries_commands(raw):
            entry = parse_entry(raw)
            state.apply(index, entry)
            if isinstance(entry, Stamp):
                revision = max(revision, entry.revision)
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
        max(revision, last_index) if state.level >= Stamp.since else None,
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


def _stored_revision(storage: Storage, app: AppFile | None) -> int:
    try:
        return 0 if app is None else revision_in(split_sessions(storage.read_app(app))[0])
    except SnapshotError as error:
        raise StorageError(f"{storage.directory}: the stored state is damaged: {error}") from error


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
    with errors_at(path):
        before = Path(path).read_bytes()
    storage, loaded = Storage.open(directory, disk=disk, check=plan_recovery)
    with closing(storage):
        if loaded.conf is None or loaded.stored is None:
            raise StorageError(f"{storage.path} is empty")
        plan = plan_recovery(loaded.conf)
        entries = plan.entries
        if plan.revision is not None:  # comes first, so that no crash leaves a node that can lead without it
            revision = _next_revision(max(plan.revision, _stored_revision(storage, loaded.app)), time.time())
            entries = (Stamp.of(secrets.token_hex(20), revision), *entries)
        copy = copy_aside(disk, storage.path, before)
        term = loaded.hard_state.current_term + 1
        stored = replace(loaded.stored, cluster_id=secrets.token_hex(20), raft_leader=None)
        storage.rewrite(stored, stored.last_applied, hard_state=HardState(term, None))
        lines = [b"%d %s" % (term, entry.encode()) for entry in entries]
        storage.append(None, None, storage.last_index + 1, lines)
        return plan, copy
