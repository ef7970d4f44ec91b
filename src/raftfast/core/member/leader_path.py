"""The steady path of a leader: it sends commands, counts their copies, commits them, and confirms reads.

`steady.py` decides when the path can be used. Each method handles one event, and returns what the driver must do. If
the event is unusual, it returns None and leaves the event to a whole turn.
"""

from collections.abc import Sequence

from raftfast.core.consensus.leading import Leadership, Progress
from raftfast.core.orders import StoreJob
from raftfast.core.replication.links import LinkInfo
from raftfast.core.replication.message_table import NO_READ
from raftfast.core.replication.read_barriers import RemoteRead
from raftfast.errors import EntryError
from raftfast.hot import batch as hot_batch
from raftfast.messages import AppendEntriesAck, Message, Propose, ReadIndex, ReadIndexOk

from .member import Member
from .path_orders import NO_ORDERS, PathOrders, deliver_publish

_MAX_JOINED_BYTES = 64 << 10
"""Forwarded entries wait for a write up to this size, and so do this node's own."""

MAX_STALL = 0.005
"""Seconds for which entries wait for this node's write, and reads for the quickest voters. Either may hang."""


class LeaderPath:
    """The path of a leader. It serves the members that accept entries in a pipeline and were sent the whole log.

    The other members can take no entries until they answer. Their answers and heartbeats get whole turns, so a slow
    member does not keep the commands of the others off this path.
    """

    may_apply_late = False

    def __init__(self, member: Member, leadership: Leadership) -> None:
        links = member.links
        linked = [links.outbound[peer] for peer in leadership.choose_streamed()]
        self._answering = {info.link: (info.waits, leadership.peers[info.node_id or ""]) for info in linked}
        raft = member.raft
        self._raft = raft
        self._term = raft.current_term
        self._writes = raft.writes
        self._voters = raft.voters
        self._member = member
        self._barriers = member.barriers
        self._reads = leadership.reads
        self._leadership = leadership
        self._work = member.leader_work
        self._proposals = member.proposals
        self._max_bytes = member.config.max_append_bytes // 4
        """Several entries share a message up to this size. The rest is left for their heads and for forwarded ones."""
        self._max_joined = min(_MAX_JOINED_BYTES, self._max_bytes)
        self.is_joining = False
        """Whether entries wait for a write, in `_work` or in `_proposals`. A whole turn would append them too."""
        self._streamed = [(info, leadership.peers[info.node_id or ""]) for info in linked]
        self._voting = [each for info, each in self._streamed if info.node_id in raft.voters]
        self._needed = len(raft.voters) // 2 + (raft.node_id not in raft.voters)
        """How many other voters must answer a round."""
        self._quickest: list[Progress] = []
        """The voters that get the rounds of this node's reads. They are chosen again after a notice was due."""
        left_out = [each for peer, each in leadership.peers.items() if peer in raft.voters and not each.is_streamed]
        self._may_begin_round = len(self._voting) >= self._needed and not any(map(Progress.may_heartbeat, left_out))
        self.has_round = leadership.reads.is_in_flight
        """Whether reads wait for a round, so that `on_reads` must follow each acknowledgement."""
        self.valid_until = member.now + member.config.node_timeout / 2
        """An event after this time means that the process was paused."""
        self._proposing = {
            info.link: peer
            for peer, info in links.inbound.items()
            if peer in member.state.nodes and member.peers.serves(info)
        }

    @property
    def notice_at(self) -> float:
        return self._leadership.notice_at

    def on_commands(self, now: float) -> PathOrders | None:
        """Sends the commands of this node and of its clients to all members."""
        proposals = self._proposals
        if not self._leadership.has_window():
            return None
        if self._is_storing(now) and proposals.intake.nbytes <= self._max_joined:
            self.is_joining = self.is_joining or proposals.has_unsent
            self._leadership.notice_at = min(self._leadership.notice_at, now + MAX_STALL)  # for a slow write
            return NO_ORDERS
        if self.is_joining:
            return self.append((), now) if self._may_append_joined() else None
        entry = proposals.take_next(self._term, now)
        return self.on_batches(now) if entry is None else self.append((entry,), now)

    def append(self, entries: Sequence[bytes], now: float) -> PathOrders:
        """Appends commands behind those that wait. Check `Leadership.has_window`, or `_may_append_joined`, first."""
        raft = self._raft
        raft.now = now
        if self.is_joining:
            entries = self._take_joined(now) + list(entries)
        if not entries:  # they stay queued, or an earlier copy was answered meanwhile
            return None, []
        message = self._leadership.replicate(entries, raft.commit_index)
        first = self._writes.issued_index + 1
        ticket = self._writes.begin(message.prev_log_index + len(message.lines), now)
        sends: list[tuple[int, Message]] = []
        for info, _ in self._streamed:
            info.waits.setdefault("log", now)
            sends.append((info.link, message))
        return StoreJob(ticket, first, message.lines), sends

    def on_message(self, link: int, message: Message, now: float) -> PathOrders | None:
        if type(message) is not AppendEntriesAck:
            return self.on_request(link, message, now)
        answering = self._answering.get(link)
        if answering is None or not message.success or message.term != self._term:
            return None
        if self.is_joining and not self._may_append_joined():
            return None
        waits, peer = answering
        waits.pop("log", None)
        waits.pop("snapshot", None)
        self._leadership.record_ack(peer, message, now)
        return self._commit(now) if peer.match_index > self._raft.commit_index else NO_ORDERS

    def on_stored(self, ticket: int, now: float) -> PathOrders | None:
        if self.is_joining and not self._may_append_joined():
            return None
        self._writes.end(ticket, now)
        step = self._commit(now) if self._writes.index > self._raft.commit_index else NO_ORDERS
        return self.append((), now) if self.is_joining else step

    def _commit(self, now: float) -> PathOrders | None:
        raft = self._raft
        raft.now = now
        before = raft.commit_index
        index = self._leadership.maybe_commit(self._voters, self._writes.index, before, now)
        if index == before:
            return NO_ORDERS
        raft.commit_to(index)
        if self.is_joining:
            return self.append((), now)  # its message has the commit index
        return (None, []) if self._leadership.newest_awaited <= before else self.notices()

    def on_batches(self, now: float) -> PathOrders | None:
        """Sends the entries of clients, and commands that need a new session or several entries."""
        proposals = self._proposals
        if not proposals.has_unsent:
            return NO_ORDERS
        if len(proposals.intake) > 1 or proposals.intake.nbytes > self._max_bytes:
            return None
        return self.append(proposals.take_unsent(self._raft.current_term, now), now)

    def on_request(self, link: int, message: Message, now: float) -> PathOrders | None:
        peer = self._proposing.get(link)
        if type(message) is ReadIndex and peer is not None and message.number != NO_READ:
            return self._on_read_index(link, peer, message.number, now)
        if type(message) is not Propose or peer is None or not self._leadership.has_window():
            return deliver_publish(self._member, link, message)
        try:
            if hot_batch.unpack(b"0 " + message.entry) is None:
                return None
        except EntryError:
            return None
        if self._work.waiting_bytes + len(message.entry) > self._max_joined:
            if self.is_joining:
                return None
        elif self._is_storing(now):
            self._work.on_propose(link, message.entry, now)
            self.is_joining = self.is_joining or not self._work.is_idle
            return NO_ORDERS
        elif self.is_joining and not self._may_append_joined():
            return None
        step = self.append([message.entry], now)
        self._leadership.notify_on_commit(peer, self._raft.log.last_index)
        return step

    def _is_storing(self, now: float) -> bool:
        """Returns whether a write has just begun here. Small entries then wait for it, or for the next commit.

        The followers are busy with the same write, so this delays little, and saves a message and a sync on each.
        """
        is_uncommitted = self._raft.commit_index < self._writes.issued_index
        return is_uncommitted and len(self._writes) > 0 and not self._writes.is_slow(now, MAX_STALL)

    def _may_append_joined(self) -> bool:
        """Returns False if the entries that wait need a whole turn, because this node's own have grown meanwhile."""
        proposals = self._proposals
        is_small = proposals.intake.nbytes <= self._max_joined or not proposals.has_unsent
        return is_small and self._leadership.has_window()

    def _take_joined(self, now: float) -> list[bytes]:
        """Returns the entries that have waited. They must be the next ones in the log."""
        self.is_joining = False
        entries: list[bytes] = []
        for link, entry in self._work.take_forwarded():
            entries.append(entry)
            self._leadership.notify_on_commit(self._proposing[link], self._raft.log.last_index + len(entries))
        return entries + self._proposals.take_unsent(self._term, now)

    def _on_read_index(self, link: int, peer: str, number: int, now: float) -> PathOrders | None:
        raft = self._raft
        leadership = self._leadership
        if not raft.confirms_read_of(peer):
            if not self._may_begin_round:
                return None
            self._reads.add(RemoteRead(peer, number, link))
            self.has_round = True
            return NO_ORDERS
        sends: list[tuple[int, Message]] = []
        if leadership.peers[peer].sent_commit < raft.commit_index:
            if not leadership.peers[peer].is_streamed:
                return None
            sends = self._notify([each for each in self._streamed if each[0].node_id == peer], now)
        sends.append((link, ReadIndexOk(number, raft.commit_index)))
        return None, sends

    def on_reads(self, now: float) -> PathOrders | None:
        """Answers the reads that a majority has confirmed, starts a round for the next ones, and sends due notices."""
        barriers = self._barriers
        leadership = self._leadership
        reads = self._reads
        self._raft.now = now
        if not self._may_begin_round:
            return None
        sends = self._confirm_reads() if leadership.confirms_reads(self._voters) else []
        has_others = reads.wants_round
        barriers.gather(now)
        if not barriers.asked and barriers.may_ask(now):  # only one round runs at a time
            reads.add(barriers.begin_request())
        if reads.wants_round:
            sends += self._begin_round(now, has_others)
        elif now >= leadership.notice_at:
            sends += self._send_due_notices(now)
        self.has_round = reads.is_in_flight
        return None, sends

    def _send_due_notices(self, now: float) -> list[tuple[int, Message]]:
        """Notifies the members that lack the commit index, or the round that reads wait for."""
        commit = self._raft.commit_index
        reads = self._reads
        wanted = reads.round if reads.is_unsent else 0
        reads.is_unsent = False
        self._quickest = []
        self._leadership.announce(commit)
        lacking = [each for each in self._streamed if each[1].sent_commit < commit or each[1].sent_round < wanted]
        return self._notify(lacking, now)

    def _begin_round(self, now: float, asks_all: bool) -> list[tuple[int, Message]]:
        """Asks the quickest voters that make a majority, and the members that lack the commit index.

        The others are asked when the next notice is due, so a voter that hangs delays one round by `MAX_STALL`. The
        reads of other members need `asks_all`, because each of them must learn the commit index.
        """
        raft = self._raft
        leadership = self._leadership
        raft.begin_read_round(leadership)
        commit = raft.commit_index
        leadership.announce(commit)
        leadership.notice_at = now + MAX_STALL
        if not self._quickest:
            self._quickest = sorted(self._voting, key=_lateness)[: self._needed]
        asked = []
        for each in self._streamed:
            progress = each[1]
            if asks_all or progress in self._quickest or progress.sent_commit < commit:
                asked.append(each)
        sends = self._notify(asked, now)
        return sends if self._needed else sends + self._confirm_reads()

    def _confirm_reads(self) -> list[tuple[int, Message]]:
        """Ends the round. Returns the answers for other members."""
        raft = self._raft
        barriers = self._barriers
        sends: list[tuple[int, Message]] = []
        for token, index in self._reads.confirm():
            if type(token) is RemoteRead:
                sends.append((token.link, ReadIndexOk(token.number, index)))
            else:
                barriers.on_confirmed(token, index)
        barriers.serve(raft.last_applied, raft.commit_index)
        return sends

    def _notify(self, members: list[tuple[LinkInfo, Progress]], now: float) -> list[tuple[int, Message]]:
        """Returns an empty AppendEntries for each of these streamed members, with the round and the commit index."""
        raft = self._raft
        log = raft.log
        last = log.last_index
        commit = raft.commit_index
        message = self._leadership.message(last, log.last_term, commit, (), ())
        sends: list[tuple[int, Message]] = []
        for info, progress in members:
            info.waits.setdefault("log", now)
            progress.sent_round = self._leadership.round
            progress.sent(last, 0, 0, commit)
            sends.append((info.link, message))
        return sends

    def notices(self) -> PathOrders:
        """Notifies the members that forwarded an entry which is committed now."""
        raft = self._raft
        commit = raft.commit_index
        waiting = [each for each in self._streamed if each[1].sent_commit < each[1].awaited_index <= commit]
        return None, self._notify(waiting, raft.now)


def _lateness(progress: Progress) -> tuple[int, float]:
    """Orders members by the newest round that they have answered, and then by the order of their answers."""
    return -progress.acked_round, progress.heard_at or 0.0
