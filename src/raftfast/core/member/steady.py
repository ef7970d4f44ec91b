"""The steady path: handles the most common events in a few calls instead of a whole turn.

A path is created at the end of a turn if only commands and reads are in flight, and dropped with the next input of
another kind. It therefore need not check what rarely changes: roles, links, snapshots and voters. Each method does
everything that a turn would do, or returns None and leaves the event to a whole turn.
"""

from __future__ import annotations

from raftfast.core.consensus.leading import LATE_NOTICE, Leadership, Progress
from raftfast.core.orders import StoreJob
from raftfast.core.phase import Phase
from raftfast.core.replication.links import LinkInfo
from raftfast.core.replication.read_barriers import RemoteRead
from raftfast.errors import EntryError, InvariantViolation
from raftfast.hot import Offload, lead
from raftfast.hot import batch as hot_batch
from raftfast.messages import AppendEntries, AppendEntriesAck, Message, Propose, Publish, ReadIndex, ReadIndexOk

from .client import FeedClient
from .member import Member

__all__ = ["ClientPath", "FollowerPath", "LeaderPath", "Path", "PathOrders", "steady_path"]


PathOrders = tuple[StoreJob | None, list[tuple[int, Message]]]
"""A job to store, and then messages to send, each with its link. The driver applies committed entries afterwards."""


def steady_path(member: Member) -> Path | None:
    """Returns the path for the member's next events, or None if something unusual is under way."""
    raft = member.raft
    proposals = member.proposals
    links = member.links
    if raft.last_applied != raft.commit_index or member.installing or member.pause.readers:
        return None
    if raft.last_applied < member.ahead.index or proposals.has_backlog or proposals.keeps_calls_apart:
        return None
    if isinstance(member, FeedClient):
        return None if member.request_link is None else ClientPath(member, member.request_link)
    if not raft.is_steady or proposals.low_disk_reason:
        return None
    if member.snapshot_receiver.is_busy or member.store_waiters or member.meetings.kept:
        return None
    if raft.leadership is not None:
        if member.phase is Phase.ALONE:
            return None  # a whole turn must append LEVEL before a lone node's first command
        leader = member.leader
        usual = leader.is_idle and not leader.is_overfull and not leader.has_foreign_member
        return LeaderPath(member, raft.leadership) if usual else None
    outbound = links.outbound.get(raft.leader_id or "")
    inbound = links.inbound.get(raft.leader_id or "")
    if outbound is None or inbound is None or not (member.peers.serves(outbound) and member.peers.serves(inbound)):
        return None
    return FollowerPath(member, outbound, inbound)


class LeaderPath(lead.SteadyLeader):
    """The path of a leader. It serves the members that accept entries in a pipeline and were sent the whole log.

    The other members can take no entries until they answer. Their answers and heartbeats get whole turns, so a slow
    member does not keep the commands of the others off this path.
    """

    may_apply_late = False

    def __init__(self, member: Member, leadership: Leadership) -> None:
        links = member.links
        linked = [links.outbound[peer] for peer in leadership.choose_streamed()]
        answering = {info.link: (info.waits, leadership.peers[info.node_id or ""]) for info in linked}
        raft = member.raft
        next_entry = member.proposals.pending.take_next
        super().__init__(raft, leadership, raft.writes, raft.voters, answering, next_entry, StoreJob)
        self._member = member
        self._leadership = leadership
        self._streamed = [(info, leadership.peers[info.node_id or ""]) for info in linked]
        self._voting = [each for info, each in self._streamed if info.node_id in raft.voters]
        self._needed = len(raft.voters) // 2 + (raft.node_id not in raft.voters)
        """How many other voters must answer a round."""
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
    def wake_at(self) -> float:
        """When the next whole turn is due."""
        return self._leadership.heartbeat_at

    def on_batches(self, now: float) -> PathOrders | None:
        """Sends the entries of clients, and commands that need a new session."""
        proposals = self._member.proposals
        if len(proposals.intake) > 1 or not proposals.has_unsent:
            return None
        step: PathOrders = self.append(proposals.take_unsent(self._member.raft.current_term, now), now)
        return step

    def on_request(self, link: int, message: Message, now: float) -> PathOrders | None:
        """Takes the commands and reads of a member."""
        peer = self._proposing.get(link)
        if type(message) is ReadIndex and peer is not None and message.number:
            return self._on_read_index(link, peer, message.number, now)
        if type(message) is not Propose or peer is None or not self._leadership.has_window():
            return _deliver_publish(self._member, link, message)
        try:
            if hot_batch.unpack(b"0 " + message.entry) is None:
                return None
        except EntryError:
            return None
        step: PathOrders = self.append([message.entry], now)
        self._leadership.notify_on_commit(peer, self._member.raft.log.last_index)
        return step

    def _on_read_index(self, link: int, peer: str, number: int, now: float) -> PathOrders | None:
        raft = self._member.raft
        leadership = self._leadership
        if not raft.confirms_read_of(peer):
            if not self._may_begin_round:
                return None
            leadership.reads.add(RemoteRead(peer, number, link))
            self.has_round = True
            return lead.NO_ORDERS
        sends: list[tuple[int, Message]] = []
        if leadership.peers[peer].sent_commit < raft.commit_index:
            if not leadership.peers[peer].is_streamed:
                return None
            sends = self._notify([each for each in self._streamed if each[0].node_id == peer], now)
        sends.append((link, ReadIndexOk(number, raft.commit_index)))
        return None, sends

    def on_reads(self, now: float) -> PathOrders | None:
        """Answers the reads that a majority has confirmed, starts a round for the next ones, and sends due notices."""
        member = self._member
        raft = member.raft
        barriers = member.barriers
        leadership = self._leadership
        reads = leadership.reads
        raft.now = now
        is_confirmed = leadership.confirms_reads(raft.voters)
        is_due = now >= leadership.notice_at
        if not self._may_begin_round or (is_due and reads.is_unsent and not is_confirmed):
            return None  # a whole turn asks all members
        sends = self._confirm_reads() if is_confirmed else []
        has_others = reads.wants_round
        barriers.gather(now)
        if barriers.may_ask(now):
            reads.add(barriers.begin_request())
        if reads.wants_round:
            sends += self._begin_round(now, asks_all=has_others)
        elif is_due:
            leadership.announce(raft.commit_index)
            sends += self._notify([each for each in self._streamed if each[1].sent_commit < raft.commit_index], now)
        self.has_round = reads.is_in_flight
        return None, sends

    def _begin_round(self, now: float, *, asks_all: bool) -> list[tuple[int, Message]]:
        """Asks the quickest voters that make a majority, and the members that lack the commit index.

        The others are asked when the next notice is due, so a voter that hangs delays one round by `LATE_NOTICE`. The
        reads of other members need `asks_all`, because each of them must learn the commit index.
        """
        raft = self._member.raft
        leadership = self._leadership
        raft.begin_read_round(leadership)
        leadership.announce(raft.commit_index)
        leadership.notice_at = now + LATE_NOTICE
        asked = self._streamed
        if not asks_all:
            quickest = sorted(self._voting, key=_lateness)[: self._needed]
            asked = [each for each in asked if each[1] in quickest or each[1].sent_commit < raft.commit_index]
        sends = self._notify(asked, now)
        return sends if self._needed else sends + self._confirm_reads()

    def _confirm_reads(self) -> list[tuple[int, Message]]:
        """Ends the round. Returns the answers for other members."""
        raft = self._member.raft
        barriers = self._member.barriers
        sends: list[tuple[int, Message]] = []
        for token, index in self._leadership.reads.confirm():
            if type(token) is RemoteRead:
                sends.append((token.link, ReadIndexOk(token.number, index)))
            else:
                barriers.on_confirmed(token, index)
        barriers.serve(raft.last_applied, raft.commit_index)
        return sends

    def _notify(self, members: list[tuple[LinkInfo, Progress]], now: float) -> list[tuple[int, Message]]:
        """Returns an empty AppendEntries for each of these streamed members, with the round and the commit index."""
        raft = self._member.raft
        last = raft.log.last_index
        message = self._leadership.message(last, raft.log.last_term, raft.commit_index, (), ())
        sends: list[tuple[int, Message]] = []
        for info, progress in members:
            info.waits.setdefault("log", now)
            progress.sent(last, 0, 0, raft.commit_index)
            sends.append((info.link, message))
        return sends

    def notices(self) -> PathOrders:
        """Notifies the members that forwarded an entry which is committed now."""
        raft = self._member.raft
        commit = raft.commit_index
        waiting = [each for each in self._streamed if each[1].sent_commit < each[1].awaited_index <= commit]
        return None, self._notify(waiting, raft.now)


def _lateness(progress: Progress) -> tuple[int, float]:
    """Orders members by the newest round that they have answered, and then by who was first."""
    return -progress.acked_round, progress.heard_at or 0.0


class FollowerPath:
    """The path of a follower that receives the next commands from its leader."""

    may_apply_late = True
    has_round = False

    def __init__(self, member: Member, to_leader: LinkInfo, from_leader: LinkInfo) -> None:
        self._member = member
        self._to_leader = to_leader.link
        self._leader = to_leader
        self._writes = 0
        self.from_leader = from_leader.link
        self.valid_until = member.now + member.config.node_timeout / 2
        self.notice_at = float("inf")
        self.wake_at = member.raft.wake_at()
        """When the next whole turn is due."""

    def on_commands(self, now: float) -> PathOrders | None:
        """Forwards this node's own commands to the leader."""
        raft = self._member.raft
        raft.now = now
        entries = self._member.proposals.take_unsent(raft.current_term, now)
        return None, [(self._to_leader, Propose(entry)) for entry in entries]

    def on_reads(self, now: float) -> PathOrders | None:
        """Asks the leader to confirm the reads that wait."""
        if self._leader.is_valkey:
            return None
        barriers = self._member.barriers
        barriers.gather(now)
        if not barriers.may_ask(now):
            return None, []
        self._leader.waits.setdefault("read", now)
        return None, [(self._to_leader, ReadIndex(barriers.begin_request()))]

    def _on_read_index_ok(self, message: ReadIndexOk, now: float) -> PathOrders | None:
        raft = self._member.raft
        barriers = self._member.barriers
        self._leader.waits.pop("read", None)
        barriers.on_confirmed(message.number, message.index)
        barriers.serve(raft.last_applied, raft.commit_index)
        return self.on_reads(now) if barriers.waiting else (None, [])

    def on_message(self, link: int, message: Message, now: float) -> PathOrders | None:
        """Takes the leader's next commands or commit index, or its answer to a read."""
        if link != self.from_leader or type(message) is not AppendEntries:
            if type(message) is ReadIndexOk and link == self._to_leader and message.number:
                return self._on_read_index_ok(message, now)
            return _deliver_publish(self._member, link, message)
        answer = self._member.raft.try_append_commands(message, now, link)
        if answer is None:
            return None
        if isinstance(answer, AppendEntriesAck):
            return None, [(link, answer)]
        return StoreJob(answer, message.prev_log_index + 1, message.lines), []

    def on_stored(self, ticket: int, now: float) -> PathOrders | None:
        """Acknowledges to the leader what is durable now."""
        raft = self._member.raft
        raft.now = now
        raft.on_stored(ticket, now)
        self._writes += 1
        return None, raft.take_replies()

    def new_offload(self, min_writes: int) -> Offload | None:
        """Returns what the disk's thread needs to go on with the leader's commands.

        Returns None if there were fewer than `min_writes` since the last call, or if a caller waits on this node, who
        must be answered without delay.
        """
        if self._writes < min_writes or self._member.proposals.intake.count or not self._member.barriers.is_idle:
            return None
        self._writes = 0
        raft = self._member.raft
        log = raft.log
        is_level = raft.verified_index == log.last_index == raft.durable_index
        if not (is_level and raft.leader_counts_rounds):
            return None
        return Offload(raft.leader_id or "", raft.current_term, log.last_index, log.last_term, raft.repl_offset)

    def on_offload_message(self, message: AppendEntries, now: float, *, is_stored: bool) -> StoreJob | None:
        """Takes commands that the disk's thread has received from the leader.

        If `is_stored`, they are also acknowledged. Otherwise returns the job that stores them.
        """
        raft = self._member.raft
        ticket = raft.try_append_commands(message, now, self.from_leader)
        if ticket is None:
            raise InvariantViolation("the node has changed while the disk's thread had its leader's link")
        if isinstance(ticket, AppendEntriesAck):
            return None
        if not is_stored:
            return StoreJob(ticket, message.prev_log_index + 1, message.lines)
        raft.on_stored(ticket, now)
        raft.take_replies()
        return None


class ClientPath:
    """The path of a client that has caught up with its member."""

    may_apply_late = False
    has_round = False
    notice_at = float("inf")

    def __init__(self, client: FeedClient, link: int) -> None:
        self._client = client
        self._link = link
        self.valid_until = client.now + client.config.node_timeout / 2
        self.wake_at = client.now
        """Each tick gets a whole turn."""

    def on_commands(self, now: float) -> PathOrders | None:
        """Sends the client's commands to its member."""
        client = self._client
        if client.request_link is None:  # the machine was suspended
            return None
        client.raft.now = now
        entries = client.proposals.take_unsent(0, now)
        return None, [(self._link, Propose(entry)) for entry in entries]

    def on_reads(self, now: float) -> PathOrders | None:
        """Asks the member to confirm the reads that wait."""
        client = self._client
        if client.request_link is None:
            return None
        client.barriers.gather(now)
        return None, [(self._link, client.ask_for_reads())] if client.barriers.may_ask(now) else []

    def on_message(self, link: int, message: Message, now: float) -> PathOrders | None:
        """Takes the next entries, or the answer to a read."""
        client = self._client
        if link != self._link or not client.try_take(message, now):
            return None
        client.barriers.serve(client.raft.last_applied)
        return (self.on_reads(now) if client.barriers.waiting else None) or (None, [])


Path = LeaderPath | FollowerPath | ClientPath


def _deliver_publish(member: Member, link: int, message: Message) -> PathOrders | None:
    """Delivers a Pub/Sub message, which changes nothing in this path. Returns None for any other message."""
    info = member.links.infos.get(link)
    if type(message) is not Publish or info is None or info.node_id is None:
        return None
    member.deliver(info, message)
    return None, []
