"""The parts of a snapshot: level, node lines, session table, and the state machine's bytes.

This file only converts values (PROTOCOL 7). A snapshot is accepted or refused as a whole, and is always read into new
objects. `storage` has the `app` line, which separates the node lines from the rest.
"""

import re
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

from raftfast.errors import EntryError, ParseError, SnapshotError
from raftfast.hot import nodesconf
from raftfast.version import LEVEL, since

from .sessions import Sessions
from .state import ClusterState

_HEAD_LINES = re.compile(rb"level ([1-9][0-9]{0,19})\n(?:stamps ([0-9a-f:,]+)\n)?")
_SESSIONS_LINE = re.compile(rb"sessions (0|[1-9][0-9]{0,19})")
_MAX_SESSIONS_LINE_BYTES: Final = len(b"sessions ") + 20

# Flags that a snapshot must not contain: non-members have them, or the node that wrote the file.
_FORBIDDEN_FLAGS: Final = ("myself", "handshake", "meet")


def node_lines(state: ClusterState, *, with_stamps: bool = True) -> bytes:
    """Returns the state's node lines in ascending order of id, each with a final LF and none flagged `myself`.

    Above level 1, the line `level <level>` comes first. `stamps <lineage>` follows it if there are any. Equal states
    give equal bytes.
    """
    level = b"level %d\n" % state.level if state.level >= since.OWN_RULES else b""
    stamps = b"stamps %s\n" % state.lineage.text.encode() if with_stamps and state.lineage.stamps else b""
    return level + stamps + b"".join(nodesconf.format_node_line(record) + b"\n" for record in state.records())


def session_part(sessions: Sessions) -> bytes:
    """Returns the bytes in front of the state machine's: the line `sessions <length>` and the session table."""
    return table_part(sessions.encode())


def table_part(table: bytes) -> bytes:
    """Does what `session_part` does, for a table that is encoded already."""
    return b"sessions %d\n%s" % (len(table), table)


def parse_nodes(
    nodes: bytes, sender_id: str, my_id: str, known_level: int = LEVEL, *, is_joiner: bool = False
) -> ClusterState:
    """Returns the state from the node lines of a snapshot that another node sent.

    Raises SnapshotError like `state_of`, and also if there is no line for the sender or for this node, or no voter.
    A joiner needs no line from `since.UNNAMED_JOINERS` on.
    """
    state = state_of(nodes, known_level)
    if sender_id not in state.nodes:
        raise SnapshotError(f"the line of the sender, {sender_id}, is missing")
    if my_id not in state.nodes and not (is_joiner and state.level >= since.UNNAMED_JOINERS):
        raise SnapshotError(f"the line of this node, {my_id}, is missing")
    if not state.voters():
        raise SnapshotError("no node line has a voter")
    return state


def split_head(nodes: bytes) -> tuple[int, str, bytes]:
    """Returns the level, the stamps and the node lines."""
    found = _HEAD_LINES.match(nodes)
    return (1, "", nodes) if found is None else (int(found[1]), (found[2] or b"").decode(), nodes[found.end() :])


def state_of(nodes: bytes, known_level: int = LEVEL) -> ClusterState:
    """Returns a new state from a snapshot's node lines.

    Raises SnapshotError for a level above `known_level`, a malformed line, a missing final LF, an id or slot that
    occurs twice, or a forbidden flag.
    """
    level, stamps, nodes = split_head(nodes)
    if level > known_level:
        raise SnapshotError(f"it needs a newer raftfast: it has level {level}, and this release knows {known_level}")
    if not nodes.endswith(b"\n"):
        raise SnapshotError("the last node line has no final LF")
    records = []
    for number, line in enumerate(nodes[:-1].split(b"\n"), 1):
        try:
            record = nodesconf.parse_node_line(line)
        except ParseError as error:
            raise SnapshotError(f"node line {number}: {error.reason}") from error
        for flag in _FORBIDDEN_FLAGS:
            if flag in record.flags:
                raise SnapshotError(f"node line {number}: the flag {flag} is not allowed in a snapshot")
        records.append(record)
    try:
        return ClusterState.from_records(records, level, stamps)
    except EntryError as error:
        raise SnapshotError(str(error)) from error


def split_sessions(pieces: Iterable[bytes]) -> tuple[bytes, Iterator[bytes]]:
    """Splits the `app` bytes, given as pieces of any size, into the session table and the state machine's bytes.

    The latter is an iterator that continues to read `pieces`. Raises SnapshotError if the session table is missing or
    incomplete.
    """
    source = iter(pieces)
    begun = b""
    while (end := begun.find(b"\n", 0, _MAX_SESSIONS_LINE_BYTES + 1)) < 0:
        piece = next(source, None)
        if piece is None or len(begun) > _MAX_SESSIONS_LINE_BYTES:
            raise SnapshotError("the app part does not begin with a sessions line")
        begun += piece
    match = _SESSIONS_LINE.fullmatch(begun, 0, end)
    if match is None:
        raise SnapshotError("the sessions line is malformed")
    length = int(match[1])
    table = [begun[end + 1 :]]
    missing = length - (len(begun) - end - 1)
    while missing > 0:
        piece = next(source, None)
        if piece is None:
            raise SnapshotError(f"{missing} bytes of the {length}-byte session table are missing")
        table.append(piece)
        missing -= len(piece)
    joined = b"".join(table)
    rest = joined[length:]
    return joined[:length], chain([rest] if rest else (), source)
