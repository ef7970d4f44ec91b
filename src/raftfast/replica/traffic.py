"""One row for each type of message: its handler, the link it comes on, and what it asks or answers (PROTOCOL 9)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from .. import messages as m

__all__ = ["TRAFFIC", "Row"]


class Row(NamedTuple):
    """What a member does with one type of message.

    - `handler` is the method of `Member` that takes it. `Links` takes greetings.
    - `comes` is `in` for requests, which must come on an inbound link, `out` for answers, and `any` for both.
    - `of_anybody` means that the sender need not be a member.
    - `to_follower` means that only a leader or candidate sends it, so a single-node cluster has no use for it.
    - `asks` is the kind of answer that it wants, and `answers` are the kinds that it gives.
    """

    handler: str
    comes: str
    of_anybody: bool = False
    to_follower: bool = False
    asks: str = ""
    answers: tuple[str, ...] = ()


# A late VOTE or SNAPSHOT_ACK must not hide that the only AppendEntries on a link was never answered. So each kind of
# question has its own kind of answer. But an answer to AppendEntries also counts for a snapshot: an install may take
# long, and answers to heartbeats show that the link is alive.
TRAFFIC: Mapping[type[m.Message], Row] = {
    m.Hello: Row("", "in", asks="greeting"),
    m.Hi: Row("", "out", answers=("greeting",)),
    m.Meet: Row("_on_meeting", "any", of_anybody=True),
    m.AddMe: Row("_on_meeting", "any", of_anybody=True),
    m.Welcome: Row("_on_meeting", "any", of_anybody=True),
    m.MeetRejected: Row("_on_meeting", "any", of_anybody=True),
    m.Removed: Row("_on_removed", "any", of_anybody=True),
    m.AppendEntries: Row("_on_raft", "in", to_follower=True, asks="log"),
    m.AppendEntriesAck: Row("_on_raft", "out", answers=("log", "snapshot")),
    m.PreVoteRequest: Row("_on_raft", "in", to_follower=True, asks="vote"),
    m.PreVote: Row("_on_raft", "out", answers=("vote",)),
    m.VoteRequest: Row("_on_vote_request", "in", to_follower=True, asks="vote"),
    m.Vote: Row("_on_raft", "out", answers=("vote",)),
    m.TimeoutNow: Row("_on_raft", "in", to_follower=True),
    m.InstallSnapshot: Row("_on_snapshot", "in", to_follower=True, asks="snapshot"),
    m.SnapshotPiece: Row("_on_snapshot", "in", to_follower=True, asks="snapshot"),
    m.SnapshotAck: Row("_on_snapshot_ack", "out", answers=("snapshot",)),
    m.Propose: Row("_on_propose", "in"),
    m.ForgetVoter: Row("_on_forget_voter", "in"),
    m.Reject: Row("_on_reject", "out"),
    m.Unchanged: Row("_on_unchanged", "out"),
    m.ReadIndex: Row("_on_read_index", "in", asks="read"),
    m.ReadIndexOk: Row("_on_read_index_ok", "out", answers=("read",)),
    m.ReadIndexNo: Row("_on_read_index_no", "out", answers=("read",)),
    m.TransferLeader: Row("_on_transfer_leader", "in"),
    m.FailoverPrepare: Row("_on_failover_prepare", "in", asks="pause"),
    m.FailoverPaused: Row("_on_failover_paused", "out", answers=("pause",)),
    m.ReplOffsets: Row("_on_repl_offsets", "any", answers=("pause",)),
    m.Publish: Row("_on_publish", "in"),
    m.Module: Row("_on_module", "any"),
}
