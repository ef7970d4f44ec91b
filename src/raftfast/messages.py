"""The messages of the bus, one immutable class for each verb, with the entry types and the Raft roles.

`hot.wire` converts messages to and from bytes. `metadata.entries` interprets the data of entries. Field names are those
of PROTOCOL 2 in snake case. Text fields hold the bytes of the wire as UTF-8 with surrogate escapes, so any
bytes survive a round trip.
"""

import enum
from dataclasses import dataclass, fields
from typing import dataclass_transform

DIAL_TIMED_OUT = "no connection in time"
"""The reason of a dial that ran out of time. The next dial gets more (PROTOCOL 1.1)."""

ADDRESS_TAKEN_OVER = "a process of another cluster has its address"
"""The reason for closing a link that was dialled by name. The dialer then forgets the name's addresses (PROTOCOL 9)."""

MAX_ADDRESS_BYTES = 2048
"""Maximum length of the address in HELLO and HI (PROTOCOL 1)."""

MAX_ENTRY_BYTES = 8 << 20
"""Maximum length of an entry line in bytes, including its term and type (PROTOCOL 1)."""

ENTRY_TYPES: frozenset[bytes] = frozenset(
    {
        b"NOOP",
        b"NODE_JOIN",
        b"NODE_FORGET",
        b"ADD_VOTER",
        b"DEL_VOTER",
        b"SLOT_CHANGE",
        b"SET_REPLICA_OF",
        b"FAILOVER",
        b"NODE_INFO",
        b"NODE_FAIL",
        b"NODE_RECOVER",
        b"LEVEL",
        b"APP",
        b"BATCH",
    }
)
"""The entry types, from the second table of PROTOCOL 2. Lines of any other type are refused."""

RAW_TYPES: frozenset[bytes] = frozenset({b"APP", b"BATCH"})
"""The types whose data belongs to a service and is passed on unchanged.

The data of all other types is tokens, separated by single spaces.
"""


class Role(enum.Enum):
    """The Raft role of a node (PROTOCOL 3). A learner is a follower that is not a voter; it has no role of its own."""

    JOINER = "joiner"
    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


@dataclass_transform(frozen_default=True)
def _message[Class](cls: type[Class]) -> type[Class]:
    """Makes a class of messages. Type checkers refuse changes of a message.

    They are not refused at run time, because creating an instance of a frozen dataclass takes five times as long.
    """
    return dataclass(slots=True, unsafe_hash=True)(cls)


@_message
class Message:
    """Base class of all messages. Two messages are equal if they have the same class and equal fields."""


@_message
class Hello(Message):
    """First message on every outbound connection.

    `cluster` is a cluster id, `joining`, `-`, or None if it is absent. `level` is the highest level that the sender
    agrees to (PROTOCOL 13). It is only sent if `cluster` is present, and 0 if it is absent.
    """

    node_id: str
    address: str
    cluster: str | None = None
    level: int = 0


@_message
class Hi(Message):
    """Answers `Hello` and completes the identification. The fields are the same as in `Hello`."""

    node_id: str
    address: str
    cluster: str | None = None
    level: int = 0


@_message
class Meet(Message):
    """Asks the peer to merge into one cluster. `status` describes the sender: `singleton` or `cluster`."""

    status: str


@_message
class AddMe(Message):
    """Answers `Meet`: the sender has stepped down and asks to be added."""


@_message
class Welcome(Message):
    """Answers `Meet`: the sender is in a cluster and will add the peer."""


@_message
class MeetRejected(Message):
    """Answers `Meet`: the sender refuses."""


@_message
class Removed(Message):
    """Tells a peer that it is not a member, according to the state at `index`.

    `term` is the term of that entry, or None if it is absent.
    """

    index: int
    term: int | None = None


@_message
class AppendEntries(Message):
    """Replicates log entries. Without `lines` it is a heartbeat.

    `terms[i]` is the term of `lines[i]`, which is an AE line. `leader_commit` is the leader's commit index. `round` is
    the confirmation round (PROTOCOL 5.6), or None if it is absent.
    """

    leader_id: str
    term: int
    prev_log_index: int
    prev_log_term: int
    leader_commit: int
    terms: tuple[int, ...] = ()
    lines: tuple[bytes, ...] = ()
    round: int | None = None


@_message
class AppendEntriesAck(Message):
    """Answers `AppendEntries`, `InstallSnapshot` and the last `SnapshotPiece` (PROTOCOL 5.3).

    On success, entries up to `index` match the leader's log and are durable. On failure, `index` is a hint where to
    continue. `repl_offset` is signed.
    """

    term: int
    success: bool
    index: int
    repl_offset: int = 0
    round: int | None = None


@_message
class PreVoteRequest(Message):
    """Asks whether the peer would vote for the candidate in `term`. The request changes no term."""

    candidate_id: str
    term: int
    last_log_index: int
    last_log_term: int


@_message
class PreVote(Message):
    """Answers `PreVoteRequest`. `term` is the requested term if the vote is granted, otherwise the voter's own."""

    term: int
    granted: bool


@_message
class VoteRequest(Message):
    """Requests a vote. `transfer` marks an election that the previous leader asked for (PROTOCOL 4)."""

    candidate_id: str
    term: int
    last_log_index: int
    last_log_term: int
    transfer: bool = False


@_message
class Vote(Message):
    """Answers `VoteRequest`. `term` is the voter's term after it has handled the request."""

    term: int
    granted: bool


@_message
class InstallSnapshot(Message):
    """Sends a whole snapshot in one message. `data` holds the node lines."""

    leader_id: str
    term: int
    last_included_index: int
    last_included_term: int
    data: bytes


@_message
class SnapshotPiece(Message):
    """Sends the bytes `offset` to `offset + len(data)` of a snapshot of `total` bytes.

    An empty piece only asks where to continue.
    """

    leader_id: str
    term: int
    last_included_index: int
    last_included_term: int
    offset: int
    total: int
    data: bytes


@_message
class SnapshotAck(Message):
    """Answers a piece that is not the last one. `next_offset` is the offset at which the sender continues."""

    term: int
    last_included_index: int
    next_offset: int


@_message
class Propose(Message):
    """Forwards a proposal to the leader. `entry` is `<TYPE>` or `<TYPE> <data>`, that is, a line without its term."""

    entry: bytes


@_message
class Reject(Message):
    """Tells a proposer that the leader refused `entry`.

    `reason` is `conflict` (propose it again), `transfer` (the next leader will take it), `full` (the leader's disk has
    no space for commands) or `rejected`. The last two are final.
    """

    reason: str
    entry: bytes


@_message
class Unchanged(Message):
    """Tells a proposer that `entry` holds already: its caller may be answered as soon as `index` is applied."""

    index: int
    entry: bytes


@_message
class ReadIndex(Message):
    """Asks the leader for a confirmed commit index (PROTOCOL 5.6). A process never uses the same `number` twice."""

    number: int


@_message
class ReadIndexOk(Message):
    """Allows the read `number` as soon as `index` is applied."""

    number: int
    index: int


@_message
class ReadIndexNo(Message):
    """Tells the reader that this node can't confirm the read `number`."""

    number: int


@_message
class TransferLeader(Message):
    """Asks the leader of `term` to transfer its leadership."""

    term: int


@_message
class TimeoutNow(Message):
    """Asks a voter to start an election at once. Sent by the leader of `term`."""

    term: int


@_message
class ReplOffsets(Message):
    """Replication offsets, as pairs of a node id and a signed offset."""

    offsets: tuple[tuple[str, int], ...]

    def __post_init__(self) -> None:
        object.__setattr__(self, "offsets", tuple((node_id, offset) for node_id, offset in self.offsets))


@_message
class FailoverPrepare(Message):
    """Asks a primary to pause writes. Sent by its replica."""


@_message
class FailoverPaused(Message):
    """Answers `FailoverPrepare`: the primary has paused its writes at the replication offset `offset`."""

    offset: int


@_message
class Publish(Message):
    """Publishes `message` on `channel`. If `sharded` is true, only the shard gets it."""

    sharded: bool
    channel: bytes
    message: bytes


@_message
class Module(Message):
    """Carries opaque bytes for an extension. `type` is 0 to 255."""

    module_id: int
    type: int
    data: bytes


@_message
class Unknown(Message):
    """A well-formed frame with an unknown verb. Receivers count and ignore it. Never sent."""

    verb: str


def describe(message: Message) -> str:
    """Returns a line for people, such as `AppendEntries(leader_id=a1a1a1a1…, term=3, …, lines=2)`.

    Ids are cut to eight characters, and payloads are shown by their size, so that no user data gets into logs.
    """
    parts = []
    for field in fields(message):
        value = getattr(message, field.name)
        if field.name == "terms" or value is None:
            continue
        if field.name in ("lines", "offsets"):
            parts.append(f"{field.name}={len(value)}")
        elif isinstance(value, bytes):
            parts.append(f"{field.name}={len(value)} bytes")
        elif isinstance(value, str) and len(value) == 40:
            parts.append(f"{field.name}={value[:8]}…")
        else:
            parts.append(f"{field.name}={value}")
    return f"{type(message).__name__}({', '.join(parts)})"
