"""The steady path: handles the most common events in a few calls instead of a whole turn.

A path is created at the end of a turn if only commands are in flight, and dropped with the next input of another kind.
It therefore need not check what rarely changes: roles, links, reads, snapshots and voters. Each method does everything
that a turn would do, or changes nothing and returns None. A whole turn handles the event then.
"""

from __future__ import annotations

from raftfast.core.consensus.leading import Leadership
from raftfast.core.orders import StoreJob
from raftfast.core.phase import Phase
from raftfast.core.replication.links import LinkInfo
from raftfast.errors import EntryError, InvariantViolation
from raftfast.hot import Offload, lead
from raftfast.hot import batch as hot_batch
from raftfast.messages import AppendEntries, AppendEntriesAck, Message, Propose, Publish

from .member import Member

__all__ = ["FollowerPath", "LeaderPath", "PathOrders", "steady_path"]


PathOrders = tuple[StoreJob | None, list[tuple[int, Message]]]
"""A job to store, and then messages to send, each with its link. The driver applies committed entries afterwards."""


def steady_path(member: Member) -> LeaderPath | FollowerPath | None:
    """Returns the path for the member's next events, or None if something unusual is under way."""
    raft = member.raft
    proposals = member.proposals
    links = member.links
    if not raft.is_steady or raft.last_applied != raft.commit_index or proposals.low_disk_reason:
        return None
    if (
        raft.last_applied < member.ahead.index
        or proposals.has_backlog
        or proposals.keeps_calls_apart
        or not member.barriers.is_idle
    ):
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
        self.valid_until = member.now + member.config.node_timeout / 2
        """An event after this time means that the process was paused."""
        self._proposing = {
            info.link: peer
            for peer, info in links.inbound.items()
            if peer in member.state.nodes and member.peers.serves(info)
        }

    @property
    def wake_at(self) -> float:
        """When the next timed event is due."""
        return min(self._leadership.heartbeat_at, self._leadership.notice_at)

    def on_batches(self, now: float) -> PathOrders | None:
        """Sends the entries of clients, and commands that need a new session."""
        proposals = self._member.proposals
        if len(proposals.intake) > 1 or not proposals.has_unsent:
            return None
        step: PathOrders = self.append(proposals.take_unsent(self._member.raft.current_term, now), now)
        return step

    def on_request(self, link: int, message: Message, now: float) -> PathOrders | None:
        """Takes commands that a member forwards."""
        peer = self._proposing.get(link)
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

    def notices(self) -> PathOrders:
        """Notifies the members that forwarded an entry which is committed now."""
        raft = self._member.raft
        notices = self._leadership.notices(raft.commit_index)
        outbound = self._member.links.outbound
        for notice in notices:
            outbound[notice.to].waits.setdefault("log", raft.now)
        return None, [(outbound[notice.to].link, notice.message) for notice in notices]


class FollowerPath:
    """The path of a follower that receives the next commands from its leader."""

    may_apply_late = True

    def __init__(self, member: Member, to_leader: LinkInfo, from_leader: LinkInfo) -> None:
        self._member = member
        self._to_leader = to_leader.link
        self._writes = 0
        self.from_leader = from_leader.link
        self.valid_until = member.now + member.config.node_timeout / 2
        self.notice_at = float("inf")
        self.wake_at = member.raft.wake_at()
        """When the next timed event is due."""

    def on_commands(self, now: float) -> PathOrders | None:
        """Forwards this node's own commands to the leader."""
        raft = self._member.raft
        raft.now = now
        entries = self._member.proposals.take_unsent(raft.current_term, now)
        return None, [(self._to_leader, Propose(entry)) for entry in entries]

    def on_message(self, link: int, message: Message, now: float) -> PathOrders | None:
        """Takes the leader's next commands or commit index."""
        if link != self.from_leader or type(message) is not AppendEntries:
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
        if self._writes < min_writes or self._member.proposals.intake.count:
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


def _deliver_publish(member: Member, link: int, message: Message) -> PathOrders | None:
    """Delivers a Pub/Sub message, which changes nothing in this path. Returns None for any other message."""
    info = member.links.infos.get(link)
    if type(message) is not Publish or info is None or info.node_id is None:
        return None
    member.deliver(info, message)
    return None, []
