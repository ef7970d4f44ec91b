"""Counts which entries a leader has sent to each member, and which a majority has stored. The pure twin of `lead_c`.

`consensus` and `member.steady` build on these classes and add everything that is rare. This module uses no clock, no
file and no network.
"""

from __future__ import annotations

import enum
from collections import deque
from collections.abc import Callable, Sequence, Set
from typing import TYPE_CHECKING, Any

from raftfast.errors import InvariantViolation
from raftfast.messages import AppendEntries, AppendEntriesAck

if TYPE_CHECKING:
    from raftfast.messages import Message

__all__ = ["NO_ORDERS", "LeadershipBase", "ProgressBase", "ProgressState", "SteadyLeader", "Writes", "extend"]

NO_ORDERS: tuple[None, list[tuple[int, Message]]] = (None, [])
"""The result of an event that needs no further action: there is nothing to store, send or apply."""


class ProgressState(enum.Enum):
    """How a leader sends entries to a member (PROTOCOL 5.2)."""

    PROBE = "probe"
    """One AppendEntries at a time, until the member accepts one."""

    REPLICATE = "replicate"
    """A pipelined window: `next_index` advances as entries are sent."""

    SNAPSHOT = "snapshot"
    """The entry before `next_index` is compacted away: the member gets only heartbeats until it has taken a
    snapshot."""


class ProgressBase:
    """The progress of one member: how much of the log it has, which messages are in flight to it, and its answers.

    Invariants:
    1. `match_index < next_index`;
    2. `match_index` never falls during the life of this object;
    3. nothing is in flight above `sent_index`.
    """

    __slots__ = (
        "_inflight",
        "acked_round",
        "answered_link",
        "applies_voters",
        "echoes_rounds",
        "fresh_at",
        "heard_at",
        "inflight_bytes",
        "is_streamed",
        "knew_commit",
        "linked",
        "lost_log",
        "match_index",
        "newest_end",
        "next_index",
        "refusals",
        "repl_offset",
        "sent_commit",
        "sent_index",
        "sent_round",
        "silent_since",
        "state",
        "takes_pieces",
        "told_commit",
        "unanswered",
    )

    def __init__(self, next_index: int, now: float) -> None:
        self.match_index = 0
        self.next_index = next_index
        self.state = ProgressState.PROBE
        self.linked = False
        self.is_streamed = False
        """Whether `LeadershipBase.replicate` sends new entries to the peer."""
        self.sent_index = 0
        """The highest index that a message on this link covered, be it an AppendEntries or a snapshot."""
        self.sent_commit = 0
        """The highest commit index the peer can have learned on this link."""
        self.refusals = 0
        """Corrections in a row on this link since the peer last accepted an AppendEntries."""
        self.unanswered = False
        """Whether an AppendEntries went out on this link and nothing was answered since."""
        self.answered_link = False
        """Whether the peer has answered anything on this link."""
        self.echoes_rounds: bool | None = None
        """Whether the peer returns the round numbers; None until its first answer. Valkey's servers do not."""
        self.applies_voters = False
        """Whether the peer may take its voters from the applied entries only, as some of Valkey's servers do."""
        self.takes_pieces = False
        """Whether pieces of a snapshot went out on this link. Only members of our make answer them."""
        self.sent_round = 0
        """The round of the newest AppendEntries."""
        self.newest_end = 0
        """The last index that the newest message covered. Only kept for peers that get one message at a time."""
        self.acked_round = 0
        self.told_commit = 0
        """The commit index that the peer has learned, as its answers show."""
        self.knew_commit = 0
        """`told_commit` as of the answer before the newest one. The peer knew it when it wrote the newest one."""
        self.repl_offset = 0
        """The peer's position in its shard's replication stream."""
        self.fresh_at = now
        """When the newest answered AppendEntries was sent. Quorum freshness is computed from it."""
        self.heard_at: float | None = None
        """When this leader last received an answer from the peer; None if never."""
        self.silent_since = now
        """The time since which the peer has been silent. For the previous leader, when this node last heard from it."""
        self.lost_log = False
        """Whether the peer lost entries that it had acknowledged. It is reported and gets no more entries (PROTOCOL
        5.3)."""
        self.inflight_bytes = 0
        self._inflight: deque[tuple[int, int]] = deque()  # the last index and the size of each message with entries

    def has_window(self, max_count: int, max_bytes: int) -> bool:
        """Returns whether another AppendEntries with entries may be in flight."""
        return len(self._inflight) < max_count and self.inflight_bytes < max_bytes

    def drop_inflight(self) -> None:
        """Forgets what is in flight."""
        self.inflight_bytes = 0
        self._inflight.clear()

    def sent(self, prev_index: int, count: int, nbytes: int, commit_index: int) -> None:
        """Records that an AppendEntries went out, with the `count` entries after `prev_index`."""
        end = prev_index + count
        self.unanswered = True
        self.sent_commit = max(self.sent_commit, min(commit_index, end))
        self.sent_index = max(self.sent_index, end)
        if self.state is ProgressState.REPLICATE and count:
            self.next_index = end + 1
            self._inflight.append((end, nbytes))
            self.inflight_bytes += nbytes

    def acknowledged(self, index: int) -> None:
        """Records a success for `index`, which the caller has limited to what was sent."""
        self.match_index = max(self.match_index, index)
        self.next_index = max(self.next_index, self.match_index + 1)
        while self._inflight and self._inflight[0][0] <= self.match_index:
            self.inflight_bytes -= self._inflight.popleft()[1]
        self.refusals = 0
        if self.state is ProgressState.PROBE:
            self.state = ProgressState.REPLICATE


class Writes:
    """The storage jobs in flight, and the index up to which this node's own log is durable.

    Jobs end in the order of their tickets, which are numbered from 1 on.
    """

    __slots__ = ("_jobs", "index", "issued_index", "last_ticket", "progressed_at")

    def __init__(self, index: int) -> None:
        self.index = index
        self.issued_index = index
        """The last index that was given to a job."""
        self.last_ticket = 0
        """The newest ticket issued, whether its job is in flight or done; 0 if none."""
        self.progressed_at = 0.0
        """When the disk last completed a job, or received one while it was idle."""
        self._jobs: deque[tuple[int, float]] = deque()  # the last index of each job, and when it was issued

    def __len__(self) -> int:
        """Returns how many jobs are in flight."""
        return len(self._jobs)

    def begin(self, last_index: int, now: float) -> int:
        """Returns the ticket of a new job that makes the entries up to `last_index` durable."""
        if not self._jobs:
            self.progressed_at = now
        self._jobs.append((last_index, now))
        self.issued_index = last_index
        self.last_ticket += 1
        return self.last_ticket

    def end(self, ticket: int, now: float) -> None:
        """Marks the job of `ticket` and all earlier ones as durable.

        Raises InvariantViolation if the ticket was never issued.
        """
        if ticket > self.last_ticket:
            raise InvariantViolation(f"ticket {ticket} was never issued")
        while self._jobs and self.last_ticket - len(self._jobs) < ticket:
            self.progressed_at = now
            self.index = max(self.index, self._jobs.popleft()[0])

    def truncate_to(self, index: int) -> None:
        """Records that entries above `index` were dropped, so that no job in flight counts them as durable."""
        self.index = min(self.index, index)
        self._jobs = deque((min(last_index, index), issued_at) for last_index, issued_at in self._jobs)

    def is_slow(self, now: float, limit: float) -> bool:
        """Returns whether the oldest job in flight was issued more than `limit` seconds ago."""
        return bool(self._jobs) and now - self._jobs[0][1] > limit

    def is_stalled(self, now: float, limit: float) -> bool:
        """Returns whether jobs are in flight and the disk has completed none for more than `limit` seconds."""
        return bool(self._jobs) and now - self.progressed_at > limit


class LeadershipBase:
    """The members of a leader, the entries that it appends, and the index that it may commit."""

    __slots__ = (
        "_late_notice",
        "_log",
        "_max_inflight",
        "_max_inflight_bytes",
        "_node_id",
        "_rounds",
        "_term",
        "committed_at",
        "elected_at",
        "first_index",
        "newest_awaited",
        "newest_change",
        "notice_at",
        "peers",
        "round",
    )

    def __init__(
        self,
        node_id: str,
        term: int,
        log: Any,
        max_inflight: int,
        max_inflight_bytes: int,
        late_notice: float,
        now: float,
    ) -> None:
        """`late_notice` is how many seconds after the commit of a command its notice is due."""
        self._node_id = node_id
        self._term = term
        self._log = log
        self._max_inflight = max_inflight
        self._max_inflight_bytes = max_inflight_bytes
        self._late_notice = late_notice
        self.first_index: int = log.last_index + 1
        """The index of the first entry of this term."""
        self.newest_change = self.first_index
        """The newest entry that is not a plain command. Members are notified at once when it is committed."""
        self.newest_awaited = 0
        """The newest entry that a member forwarded."""
        self.notice_at = float("inf")
        """When to notify members that do not know the commit index."""
        self.committed_at = now
        """When the commit index last advanced."""
        self.peers: dict[str, Any] = {}
        """A `ProgressBase` for each member except the leader itself."""
        self.round = 0
        """The number of the newest round, which each AppendEntries has."""
        self.elected_at = now
        self._rounds: deque[tuple[int, float, int]] = deque()  # the recent rounds; see `enter_round`

    def has_window(self) -> bool:
        """Returns whether the window of every streamed member has room for another AppendEntries."""
        for peer in self.peers.values():
            if peer.is_streamed and not peer.has_window(self._max_inflight, self._max_inflight_bytes):
                return False
        return True

    def replicate(self, entries: Sequence[bytes], commit_index: int) -> AppendEntries:
        """Appends entries to the log, and returns the AppendEntries that brings them to all streamed members.

        That message has the commit index, so no notice is due any more.
        """
        log = self._log
        prev = log.last_index
        prev_term = log.last_term
        terms, lines = extend(log, self._term, entries)
        nbytes = sum(map(len, lines))
        for peer in self.peers.values():
            if peer.is_streamed:
                peer.sent(prev, len(lines), nbytes, commit_index)
        self.notice_at = float("inf")
        return self.message(prev, prev_term, commit_index, terms, lines)

    def message(
        self, prev: int, prev_term: int, commit_index: int, terms: tuple[int, ...], lines: tuple[bytes, ...]
    ) -> AppendEntries:
        """Returns an AppendEntries of this leader in the current round."""
        return AppendEntries(self._node_id, self._term, prev, prev_term, commit_index, terms, lines, self.round)

    def enter_round(self, number: int, now: float, commit_index: int, oldest: float) -> None:
        """Gives later messages this round number. Remembers when the round began, and the commit index at that time.

        Forgets all rounds from before `oldest`.
        """
        self.round = number
        self._rounds.append((number, now, commit_index))
        while self._rounds[0][1] < oldest:
            self._rounds.popleft()

    def record_ack(self, peer: ProgressBase, ack: AppendEntriesAck, now: float) -> None:
        """Counts what an answer of this term says about a member's log, and when the member was reached."""
        answered = ack.round
        covered = peer.sent_index
        if answered is None and not (peer.echoes_rounds or peer.takes_pieces):
            # This peer gets one message at a time, so it answers the newest one. Older Valkey servers answer with the
            # end of their own log, which may differ from ours after that message.
            covered = peer.newest_end
            answered = peer.sent_round if peer.unanswered else None
        peer.answered_link = True
        peer.unanswered = False
        peer.heard_at = peer.silent_since = now
        peer.echoes_rounds = ack.round is not None
        peer.applies_voters = ack.round is None
        peer.repl_offset = ack.repl_offset
        if ack.success:
            # The peer cannot vouch for what was not sent on this link **(stricter)**
            peer.acknowledged(min(ack.index, covered))
        if answered is not None and peer.acked_round < answered <= self.round:
            # If the round is not known any more, the time of the election and 0 are safe bounds.
            began_at = self.elected_at
            told = 0
            for number, time, commit_index in reversed(self._rounds):
                if number <= answered:
                    began_at = time
                    told = commit_index
                    break
            peer.acked_round = answered
            peer.fresh_at = max(peer.fresh_at, began_at)
            if peer.state is not ProgressState.SNAPSHOT:  # its heartbeats tell no commit index
                peer.knew_commit = peer.told_commit
                peer.told_commit = max(peer.told_commit, min(told, peer.match_index))

    def maybe_commit(self, voters: Set[str], own_durable: int, commit_index: int, now: float) -> int:
        """Returns the commit index: the highest index that is durable on a majority of `voters`, this node's own disk
        included, if the entry is of the leader's own term (figure 3.1, "Leaders", last rule; 3.6.2). Otherwise returns
        `commit_index`, which never falls.

        If the index has advanced, a notice to the members is due. Plain commands may be announced a little later than
        other entries (PROTOCOL 5.4).
        """
        reached = []
        for voter in voters:
            peer = self.peers.get(voter)
            if peer is not None:
                reached.append(0 if peer.lost_log else peer.match_index)
            else:
                reached.append(own_durable if voter == self._node_id else 0)
        reached.sort()
        index = reached[(len(reached) - 1) // 2] if reached else 0
        # the leader appended all entries from `first_index` on in its own term
        if index <= commit_index or index < self.first_index:
            return commit_index
        self.committed_at = now
        self.notice_at = min(self.notice_at, now + self._late_notice if self.newest_change <= commit_index else now)
        return index


class SteadyLeader:
    """A leader that only replicates commands: it sends them, counts their copies, and commits them.

    `member.steady` decides when this class can be used. Each method handles one event. It returns what the caller must
    do, as (storage job, messages by link), or `NO_ORDERS` if there is nothing to do. If the event is unusual, it
    changes nothing and returns None.
    """

    __slots__ = ("_answering", "_leading", "_new_job", "_next_entry", "_raft", "_term", "_voters", "_writes")

    def __init__(
        self,
        raft: Any,
        leading: LeadershipBase,
        writes: Writes,
        voters: Set[str],
        answering: dict[int, tuple[dict[str, float], Any]],
        next_entry: Callable[[int, float], bytes | None],
        new_job: Callable[[int, int, tuple[bytes, ...]], Any],
    ) -> None:
        """`raft` has the attributes `now`, `current_term`, `commit_index` and `commit_to`.

        `answering` has the link of each streamed member, with what waits for an answer on it. `next_entry` is that of
        `batch.PendingProposals`. `new_job` gets a ticket, the first index and the lines to store.
        """
        self._raft = raft
        self._term: int = raft.current_term
        self._leading = leading
        self._writes = writes
        self._voters = voters
        self._answering = answering
        self._next_entry = next_entry
        self._new_job = new_job

    @property
    def notice_at(self) -> float:
        """When members must be told the current commit index."""
        return self._leading.notice_at

    def on_commands(self, now: float) -> Any:
        """Sends this node's own commands to all members."""
        if not self._leading.has_window():
            return None
        entry = self._next_entry(self._term, now)
        return self.on_batches(now) if entry is None else self.append((entry,), now)

    def append(self, entries: Sequence[bytes], now: float) -> Any:
        """Appends commands. Call it only while `LeadershipBase.has_window` is true."""
        raft = self._raft
        raft.now = now
        message = self._leading.replicate(entries, raft.commit_index)
        first = self._writes.issued_index + 1
        ticket = self._writes.begin(message.prev_log_index + len(message.lines), now)
        sends = []
        for link, (waits, _) in self._answering.items():
            waits.setdefault("log", now)
            sends.append((link, message))
        return self._new_job(ticket, first, message.lines), sends

    def on_message(self, link: int, message: Message, now: float) -> Any:
        """Counts an acknowledgement of a member. Passes any other message to `on_request`."""
        if type(message) is not AppendEntriesAck:
            return self.on_request(link, message, now)
        answering = self._answering.get(link)
        if answering is None or not message.success or message.term != self._term:
            return None
        waits, peer = answering
        waits.pop("log", None)
        waits.pop("snapshot", None)
        self._leading.record_ack(peer, message, now)
        return self._commit(now)

    def on_stored(self, ticket: int, now: float) -> Any:
        """Counts this node's own copy, which is durable now."""
        self._writes.end(ticket, now)
        return self._commit(now)

    def _commit(self, now: float) -> Any:
        """Commits what a majority has by now."""
        raft = self._raft
        raft.now = now
        before = raft.commit_index
        index = self._leading.maybe_commit(self._voters, self._writes.index, before, now)
        if index == before:
            return NO_ORDERS
        raft.commit_to(index)
        return (None, []) if self._leading.newest_awaited <= before else self.notices()

    def on_batches(self, now: float) -> Any:
        """Sends commands that do not fit into one entry of a known client."""
        raise NotImplementedError

    def on_request(self, link: int, message: Message, now: float) -> Any:
        """Takes a message that is no answer."""
        raise NotImplementedError

    def notices(self) -> Any:
        """Notifies the members that forwarded an entry which is committed now."""
        raise NotImplementedError


def extend(log: Any, term: int, entries: Sequence[bytes]) -> tuple[tuple[int, ...], tuple[bytes, ...]]:
    """Appends entries of a leader to its log. Returns their terms and lines."""
    prefix = b"%d " % term
    terms = (term,) * len(entries)
    lines = tuple([prefix + entry for entry in entries])
    log.extend(terms, lines)
    return terms, lines
