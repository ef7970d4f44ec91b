"""One row for each type of message: the link it comes on, and what it asks or answers (PROTOCOL 9)."""

from collections.abc import Mapping
from typing import NamedTuple

from raftfast import messages as m

NO_READ = 0
"""The number that no read has. Between members, it makes a message `PING`, `BYTES_ARRIVE` or an `overdue_notice`."""

PING = m.ReadIndex(NO_READ)
"""Tests a link on which only messages without an answer are sent. The peer answers `BYTES_ARRIVE` (PROTOCOL 9)."""

BYTES_ARRIVE = m.ReadIndexNo(NO_READ)
"""Tells a peer that its bytes arrive, although a long frame may delay the answer that it waits for (PROTOCOL 9)."""

LOST_ENTRIES = m.Module(int.from_bytes(b"raftlost"), 0, b"")
"""Tells a member why its leader sends it nothing: it has lost entries that it had acknowledged (PROTOCOL 5.3)."""

NO_LINK = m.Module(int.from_bytes(b"raftshut"), 0, b"")
"""Tells a leader that the sender can't connect to it, but has links to a majority (PROTOCOL 10)."""

HAS_SERVERS = m.Module(int.from_bytes(b"raftmixd"), 0, b"")
"""Tells a node that the sender's cluster has had a Valkey server as a member (PROTOCOL 19)."""


def overdue_notice(index: int) -> m.ReadIndexOk:
    """Returns the message that tells a member that it is late: `index` was committed over T ago (PROTOCOL 5.7)."""
    return m.ReadIndexOk(NO_READ, index)


class TrafficRule(NamedTuple):
    """The rule by which a member handles one type of message.

    - `direction` is `in` for requests, which must come on an inbound link, `out` for answers, and `any` for both.
    - `from_anybody` means that the sender need not be a member.
    - `to_follower` means that only a leader or candidate sends it, so a single-node cluster has no use for it.
    - `asks` is the kind of answer that it wants, and `answers` are the kinds that it gives.
    """

    direction: str
    from_anybody: bool = False
    to_follower: bool = False
    asks: str = ""
    answers: tuple[str, ...] = ()


# A late VOTE or SNAPSHOT_ACK must not hide that the only AppendEntries on a link was never answered. So each kind of
# question has its own kind of answer. But an answer to AppendEntries also counts for a snapshot: an install may take
# long, and answers to heartbeats show that the link is alive.
TRAFFIC: Mapping[type[m.Message], TrafficRule] = {
    m.Hello: TrafficRule("in", asks="greeting"),
    m.Hi: TrafficRule("out", answers=("greeting",)),
    m.Meet: TrafficRule("any", from_anybody=True),
    m.AddMe: TrafficRule("any", from_anybody=True),
    m.Welcome: TrafficRule("any", from_anybody=True),
    m.MeetRejected: TrafficRule("any", from_anybody=True),
    m.Removed: TrafficRule("any", from_anybody=True),
    m.AppendEntries: TrafficRule("in", to_follower=True, asks="log"),
    m.AppendEntriesAck: TrafficRule("out", answers=("log", "snapshot")),
    m.PreVoteRequest: TrafficRule("in", to_follower=True, asks="vote"),
    m.PreVote: TrafficRule("out", answers=("vote",)),
    m.VoteRequest: TrafficRule("in", to_follower=True, asks="vote"),
    m.Vote: TrafficRule("out", answers=("vote",)),
    m.TimeoutNow: TrafficRule("in", to_follower=True),
    m.InstallSnapshot: TrafficRule("in", to_follower=True, asks="snapshot"),
    m.SnapshotPiece: TrafficRule("in", to_follower=True, asks="snapshot"),
    m.SnapshotAck: TrafficRule("out", answers=("snapshot",)),
    m.Propose: TrafficRule("in"),
    m.Reject: TrafficRule("out"),
    m.Unchanged: TrafficRule("out"),
    m.ReadIndex: TrafficRule("in", asks="read"),
    m.ReadIndexOk: TrafficRule("out", answers=("read",)),
    m.ReadIndexNo: TrafficRule("out", answers=("read",)),
    m.TransferLeader: TrafficRule("in"),
    m.FailoverPrepare: TrafficRule("in", asks="pause"),
    m.FailoverPaused: TrafficRule("out", answers=("pause",)),
    m.ReplOffsets: TrafficRule("any"),
    m.Publish: TrafficRule("in"),
    m.Module: TrafficRule("any"),
}
