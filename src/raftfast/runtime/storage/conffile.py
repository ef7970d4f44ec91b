"""Converts between the text of `nodes.conf` and the stored state of a node.

`log_store.py` decides what is written when, and `hot.nodesconf` parses and formats the text.
"""

import os
import re
from collections.abc import Iterator
from dataclasses import replace

from raftfast.errors import InvariantViolation, ParseError
from raftfast.hot import nodesconf
from raftfast.hot.nodesconf_parts import FileParts
from raftfast.records import AppFile, HardState, NodeRecord, NodesConf, StoredState
from raftfast.valkey_dialect import long_id
from raftfast.version import LEVELS, since

from .disk import PIECE_BYTES, errors_at

_ID = re.compile("[0-9a-z]{40}")

_OWN_VARS = frozenset(
    {
        "currentTerm", "lastApplied", "snapshotTerm", "votedFor", "raftLeader",
        "clusterId", "joining", "level", "appSnapshot", "appLength", "appCrc", "fillSalt", "stamps",
        "freshCluster",  # a Valkey server's; it would be wrong once this node has joined a cluster
    }
)  # fmt: skip

_MAX_STORED_INDEX = (1 << 63) - 1
"""Highest index of a stored state with which a node starts. It leaves half of the possible indexes for the log."""


def parse(file: FileParts) -> NodesConf:
    """Parses a `nodes.conf`. Raises ParseError."""
    try:
        return nodesconf.parse_parts(file)
    except ParseError as error:
        if error.lineno != 1:
            raise
        raise ParseError(f"{error.reason}; if the file was compressed or converted, undo that", 1) from error


def inspect(path: str | os.PathLike[str]) -> NodesConf:
    """Parses a `nodes.conf` without locking or changing anything.

    **Raises** StorageError if the file can't be read, and ParseError (with `lineno`) if it is invalid. The app state
    file that it names is not read; use `app_of` and `check_app`.
    """
    refused_line = None
    while True:
        try:
            with errors_at(os.fspath(path)), open(path, "rb") as file:
                data = file.read()  # not in parts, because a running node may change the file
            if not data and ".conf" not in os.path.basename(path):
                raise ParseError("the file is empty, so it is no backup")
            return parse(FileParts.of(data))
        except ParseError as error:
            # A running node may overtake the reader, who then sees filler before later writes. Damage does not move.
            if error.lineno == refused_line:
                raise
            refused_line = error.lineno


def app_of(conf: NodesConf) -> AppFile | None:
    """Returns the app state file that a parsed `nodes.conf` names, if any."""
    if "appSnapshot" not in conf.vars:
        return None
    return AppFile(str(conf.vars["appSnapshot"]), int(conf.vars["appLength"]), int(str(conf.vars["appCrc"]), 16))


def salt_of(conf: NodesConf) -> int:
    """Returns the salt of a filled file, or 0 for any other."""
    return int(str(conf.vars.get("fillSalt", 0)), 16)


def refusal_of(conf: NodesConf) -> str:
    """Returns why no node can start with this valid file, or an empty string if one can, as far as the text shows.

    Such a file lacks data, or has data that a rewrite would drop. Checked before anything is written.
    """
    if not conf.nodes:
        return "it is empty, so the node's data is lost"
    if "currentTerm" not in conf.vars:
        if "currentEpoch" in conf.vars:
            return (
                "it belongs to a gossip cluster and can't be converted: start in an empty data directory (or move "
                "the file away) and add the new node to the Raft cluster with CLUSTER MEET"
            )
        return "currentTerm is missing, so term and vote are unknown"
    last_applied = int(conf.vars.get("lastApplied", 0))
    if last_applied > 0 and "snapshotTerm" not in conf.vars:
        return "lastApplied without snapshotTerm: the term of the stored state is unknown"
    if last_applied > _MAX_STORED_INDEX:
        return f"lastApplied {last_applied} is too large: it leaves no indexes for a log"
    for node in conf.nodes:
        if "handshake" in node.flags and "myself" not in node.flags:
            return f"node {node.id} is in handshake and not a member"
    return ""


def stored_in(conf: NodesConf) -> StoredState:
    cluster_id = conf.vars.get("clusterId")
    raft_leader = conf.vars.get("raftLeader")
    return StoredState(
        nodes=conf.nodes,
        last_applied=int(conf.vars.get("lastApplied", 0)),
        snapshot_term=int(conf.vars.get("snapshotTerm", 0)),
        cluster_id=None if cluster_id is None else long_id(str(cluster_id)),
        joining=bool(conf.vars.get("joining", 0)),
        raft_leader=None if raft_leader is None else str(raft_leader),
        app=app_of(conf),
        extra={name: value for name, value in conf.vars.items() if name not in _OWN_VARS},
        level=int(conf.vars.get("level", 1)),
        is_filled=salt_of(conf) != 0,
        stamps=str(conf.vars.get("stamps", "")),
    )


def next_hard_state(old: HardState, new: HardState | None, *, reset: bool = False) -> HardState:
    """Returns the term and vote to store after `old`. Raises InvariantViolation if they would break a promise."""
    if new is None:
        return old
    if not 0 <= new.current_term < 1 << 64 or not (new.voted_for is None or _ID.fullmatch(new.voted_for)):
        raise InvariantViolation(f"{new!r} is not a valid term and vote")
    if not reset and new.current_term < old.current_term:
        raise InvariantViolation(f"the term would go back from {old.current_term} to {new.current_term}")
    changed = old.voted_for is not None and new.voted_for != old.voted_for
    if not reset and new.current_term == old.current_term and changed:
        raise InvariantViolation(f"the vote of term {new.current_term} would change")
    return new


def rewritten_hard_state(
    old: HardState, new: HardState | None, old_index: int, stored: StoredState, keep_above: int | None, *, reset: bool
) -> HardState:
    """Returns the term and vote for a rewrite that moves S on from `old_index`. Raises as `Storage.rewrite` does."""
    hard = next_hard_state(old, new, reset=reset)
    if not reset and stored.last_applied < old_index:
        raise InvariantViolation(f"the stored index would go back from {old_index} to {stored.last_applied}")
    if keep_above is not None and (reset or keep_above != stored.last_applied):
        raise InvariantViolation(f"lines above {keep_above} can't follow a state at index {stored.last_applied}")
    if stored.snapshot_term > hard.current_term:
        raise InvariantViolation(f"a state of term {stored.snapshot_term} in term {hard.current_term}")
    return hard


def head_of(stored: StoredState, hard: HardState, salt: int = 0) -> bytes:
    """Returns the node lines, `vars` and `crc` as text. Raises InvariantViolation if they could not be parsed again.

    `salt` is that of a filled file, or 0.
    """
    if clash := sorted(_OWN_VARS & stored.extra.keys()):
        raise InvariantViolation(f"the extra names in vars include {clash[0]}, which the storage sets itself")
    values = {
        "currentTerm": hard.current_term,
        "lastApplied": stored.last_applied,
        "snapshotTerm": stored.snapshot_term,
        "votedFor": hard.voted_for,
        "raftLeader": stored.raft_leader,
        "clusterId": stored.cluster_id,
        "joining": 1 if stored.joining else None,
        "level": stored.level if stored.level >= since.OWN_RULES else None,
        "fillSalt": f"{salt:016x}" if salt else None,
        "stamps": stored.stamps or None,
    }
    pairs = {name: value for name, value in values.items() if value is not None}
    if stored.app is not None:
        pairs.update(appSnapshot=stored.app.name, appLength=stored.app.length, appCrc=f"{stored.app.crc:016x}")
    try:
        return nodesconf.dump(NodesConf(nodes=_flagged_nodes(stored), vars={**pairs, **stored.extra}))
    except ParseError as error:
        raise InvariantViolation(f"the state can't be stored: {error.reason}") from error


def _flagged_nodes(stored: StoredState) -> tuple[NodeRecord, ...]:
    """Returns the node lines. Above level 1, the node's own line names the release that the file needs."""
    highest = max(stored.level, since.FILLED_FILES if stored.is_filled else 1)
    needed = tuple(f"needs-raftfast-{release}" for level, release in LEVELS.items() if level <= highest)[-1:]
    return tuple(
        replace(node, flags=(*node.flags, *needed)) if needed and "myself" in node.flags else node
        for node in stored.nodes
    )


def log_texts(conf: NodesConf) -> Iterator[bytes]:
    """Yields the log lines of a parsed file as text, in parts of about `PIECE_BYTES`."""
    index = 0
    size = 0
    batch = list[bytes]()
    for index, _, line in conf.entries:
        batch.append(line)
        size += len(line)
        if size >= PIECE_BYTES:
            yield nodesconf.log_lines(index + 1 - len(batch), batch)
            batch = []
            size = 0
    if batch:
        yield nodesconf.log_lines(index + 1 - len(batch), batch)
