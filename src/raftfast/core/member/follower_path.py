"""The steady paths of a follower and of a client: they take entries, and pass on their own commands and reads.

`steady.py` decides when a path can be used, and says what its methods return.
"""

from raftfast.core.orders import StoreJob
from raftfast.core.replication.links import LinkInfo
from raftfast.core.replication.message_table import NO_READ
from raftfast.errors import InvariantViolation
from raftfast.hot import Offload
from raftfast.messages import AppendEntries, AppendEntriesAck, Message, Propose, ReadIndex, ReadIndexOk

from .client import FeedClient
from .member import Member
from .path_orders import PathOrders, deliver_publish


class FollowerPath:
    """The path of a follower that receives the next commands from its leader."""

    may_apply_late = True
    is_joining = False
    has_round = False

    def __init__(self, member: Member, to_leader: LinkInfo, from_leader: LinkInfo) -> None:
        self._member = member
        self._barriers = member.barriers
        self._to_leader = to_leader.link
        self._leader = to_leader
        self._writes = 0
        self.from_leader = from_leader.link
        self.valid_until = member.now + member.config.node_timeout / 2
        self.notice_at = float("inf")

    def on_commands(self, now: float) -> PathOrders | None:
        raft = self._member.raft
        raft.now = now
        entries = self._member.proposals.take_unsent(raft.current_term, now)
        return None, [(self._to_leader, Propose(entry)) for entry in entries]

    def on_reads(self, now: float) -> PathOrders | None:
        if self._leader.is_valkey:
            return None
        barriers = self._barriers
        barriers.gather(now)
        if not barriers.may_ask(now):
            return None, []
        self._leader.waits.setdefault("read", now)
        return None, [(self._to_leader, ReadIndex(barriers.begin_request()))]

    def _on_read_index_ok(self, message: ReadIndexOk, now: float) -> PathOrders | None:
        raft = self._member.raft
        barriers = self._barriers
        self._leader.waits.pop("read", None)
        barriers.on_confirmed(message.number, message.index)
        barriers.serve(raft.last_applied, raft.commit_index)
        return self.on_reads(now) if barriers.waiting else (None, [])

    def on_message(self, link: int, message: Message, now: float) -> PathOrders | None:
        """Takes the leader's next commands or commit index, or its answer to a read."""
        if link != self.from_leader or type(message) is not AppendEntries:
            if type(message) is ReadIndexOk and link == self._to_leader and message.number != NO_READ:
                return self._on_read_index_ok(message, now)
            return deliver_publish(self._member, link, message)
        answer = self._member.raft.try_append_commands(message, now, link)
        if answer is None:
            return None
        if isinstance(answer, AppendEntriesAck):
            return None, [(link, answer)]
        return StoreJob(answer, message.prev_log_index + 1, message.lines), []

    def on_stored(self, ticket: int, now: float) -> PathOrders | None:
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
        if self._writes < min_writes or self._member.proposals.intake.count or not self._barriers.is_idle:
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
    is_joining = False
    has_round = False
    notice_at = float("inf")

    def __init__(self, client: FeedClient, link: int) -> None:
        self._client = client
        self._link = link
        self.valid_until = client.now + client.config.node_timeout / 2

    def on_commands(self, now: float) -> PathOrders | None:
        client = self._client
        if client.request_link is None:  # the machine was suspended
            return None
        client.raft.now = now
        entries = client.proposals.take_unsent(0, now)
        return None, [(self._link, Propose(entry)) for entry in entries]

    def on_reads(self, now: float) -> PathOrders | None:
        client = self._client
        if client.request_link is None:
            return None
        client.barriers.gather(now)
        return None, [(self._link, client.ask_for_reads())] if client.barriers.may_ask(now) else []

    def on_message(self, link: int, message: Message, now: float) -> PathOrders | None:
        client = self._client
        if link != self._link or not client.try_take(message, now):
            return None
        client.barriers.serve(client.raft.last_applied)
        return (self.on_reads(now) if client.barriers.waiting else None) or (None, [])
