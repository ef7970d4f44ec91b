"""Linearizable reads on any member: send READ_INDEX to the leader, then wait until the returned index is applied.

The leader's rounds are in `consensus.reads`. A process never uses a number twice, so a leader's answer never confirms
reads that another leader was asked for (PROTOCOL 5.6).
"""

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from raftfast import messages as m
from raftfast.config import Config
from raftfast.core.consensus import RaftUpdate
from raftfast.core.context import Context
from raftfast.core.orders import Answer
from raftfast.errors import NotLinearizable
from raftfast.hot import batch as hot_batch

from .cluster_changes import PendingChanges
from .links import LinkInfo, Links

_MAX_OUTSTANDING = 4
"""Requests that may wait for their answers. With one, most reads would first wait for an earlier round trip."""


class RemoteRead(NamedTuple):
    """A READ_INDEX from another member, and the link for the answer. A local read is only its number."""

    peer: str
    number: int
    link: int


class _Waiting:
    def __init__(self, token: Any, deadline: float, is_forwarded: bool, is_of_state: bool = False) -> None:
        self.token = token
        self.deadline = deadline
        self.is_forwarded = is_forwarded
        self.is_of_state = is_of_state
        self.is_held = False
        """Whether `may_serve` has refused it."""


def _late_read(read: _Waiting, is_behind: bool) -> NotLinearizable:
    if read.is_held:
        return NotLinearizable("a command was edited, and no comparison has confirmed this node's state in time")
    return NotLinearizable("this node is too far behind" if is_behind else "no leader confirmed the read in time")


class Barriers:
    """This node's reads: waiting to be sent, sent, or confirmed and waiting for their index to be applied.

    `intake` joins all reads of one turn under one token, as it does for commands. Invariant: each read is in exactly
    one of these places and is answered once.
    """

    def __init__(self, config: Config, answer: Callable[[Answer], object], refuse: Callable[[int, int], None]) -> None:
        """`refuse` raises an error if reads are not accepted."""
        self._config = config
        self._answer = answer
        self.intake = hot_batch.Intake(refuse, 1 << 40, 1 << 60, 1 << 30)
        self.intake.is_held = True  # a node that was forgotten before it started accepts no reads
        self.waiting: list[_Waiting] = []
        self.asked: dict[int, list[_Waiting]] = {}
        """The reads of each outstanding request, by its number."""
        self.confirmed_reads: list[tuple[int, list[_Waiting]]] = []
        self.may_serve: Callable[[float], bool] | None = None
        """Gets the deadline of each read of the state whose index is applied. The read waits until it returns True."""
        self.is_unfinished = False
        """Whether a thread does work that the last applied entry has deferred. Reads of the state wait for it."""
        self.table_reads = 0
        """How many reads in `intake` are those of shared containers, which no edit of a command can change."""
        self._number = 0
        self._not_before = 0.0

    def gather(self, now: float) -> None:
        for reads in self.intake.take_batches():
            is_of_state = reads.count != self.table_reads
            self.waiting.append(_Waiting(reads, now + self._config.proposal_timeout, False, is_of_state))
        self.table_reads = 0

    def add_for_metadata(self, future: Any, now: float) -> None:
        """Adds a read of the cluster's own data. It shares no token with reads of the state, which an edit may hold."""
        self.gather(now)
        self.intake.submit(b"", future)
        self.table_reads = 1
        self.gather(now)

    def add_forwarded(self, token: Any, now: float) -> None:
        """Adds a read that needs no applying here, as a client's. `token` gets its index once that is committed."""
        self.waiting.append(_Waiting(token, now + self._config.proposal_timeout, True))

    def may_ask(self, now: float) -> bool:
        """Returns whether to send READ_INDEX now. If too many are outstanding, later reads share the next one."""
        return bool(self.waiting) and len(self.asked) < _MAX_OUTSTANDING and now >= self._not_before

    @property
    def is_idle(self) -> bool:
        return not (len(self.intake) or self.waiting or self.asked or self.confirmed_reads)

    def begin_request(self) -> int:
        """Returns the number for a READ_INDEX that covers all waiting reads."""
        self._number += 1
        self.asked[self._number] = self.waiting
        self.waiting = []
        return self._number

    def on_confirmed(self, number: int, index: int) -> None:
        """Marks the reads of `number` as confirmed: they may be answered once `index` is applied.

        They are not answered before the end of the turn, because the node may be reset in it.
        """
        batch = self.asked.pop(number, None)
        if batch is not None:
            self.confirmed_reads.append((index, batch))

    def serve(self, last_applied: int, commit_index: int = 0) -> None:
        """Answers the confirmed reads whose index is applied, and the forwarded ones up to `commit_index`.

        Deliver the answers before any other input.
        """
        if not self.confirmed_reads:
            return
        still = []
        for index, batch in self.confirmed_reads:
            left = []
            for read in batch:
                is_early = index > (commit_index if read.is_forwarded else last_applied)
                if is_early or (self.is_unfinished and read.is_of_state):
                    left.append(read)
                elif self.may_serve is not None and read.is_of_state and not self.may_serve(read.deadline):
                    read.is_held = True
                    left.append(read)
                else:
                    self._answer((read.token, index if read.is_forwarded else [index] * read.token.count, None))
            if left:
                still.append((index, left))
        self.confirmed_reads = still

    def on_refused(self, number: int, not_before: float = 0.0) -> None:
        """Puts the reads of `number` back in the queue. They are sent under another number, after `not_before`."""
        if number in self.asked:
            self.waiting = self.asked.pop(number) + self.waiting
            self._not_before = not_before

    def resend_all(self) -> None:
        """Sends all outstanding reads again, because the leader or the link to it has changed."""
        for number in sorted(self.asked, reverse=True):  # each goes to the front, so the reads keep their order
            self.on_refused(number)
        self._not_before = 0.0

    def take_over(self, former: Barriers, now: float) -> None:
        """Continues the reads of the client that this process was."""
        former.gather(now)
        former.resend_all()
        self.waiting += former.waiting
        self.confirmed_reads += former.confirmed_reads

    def expire(self, now: float, *, is_behind: bool = False) -> None:
        """Answers the reads whose time is over with an error. `is_behind`: this node sends none until it catches up."""
        if not (self.is_idle or self.is_unfinished):
            self._fail_until(now, now, lambda read, is_confirmed: _late_read(read, is_confirmed or is_behind))

    def fail_all(self, error: Exception) -> None:
        self.intake.is_held = True
        self._fail_until(float("inf"), 0.0, lambda read, is_confirmed: error)

    def _fail_until(self, deadline: float, now: float, error: Callable[[_Waiting, bool], Exception]) -> None:

        def live(batch: list[_Waiting], *, is_confirmed: bool = False) -> list[_Waiting]:
            for read in batch:
                if read.deadline <= deadline:
                    self._answer((read.token, None, error(read, is_confirmed)))
            return [read for read in batch if read.deadline > deadline]

        self.gather(now)
        self.waiting = live(self.waiting)
        self.asked = {number: left for number, batch in self.asked.items() if (left := live(batch))}
        self.confirmed_reads = [(index, live(batch, is_confirmed=True)) for index, batch in self.confirmed_reads]


class ReadRequests:
    """Asks the leader to confirm the reads of `barriers`. On the leader, it also answers the other members."""

    def __init__(self, context: Context, links: Links, changes: PendingChanges, barriers: Barriers) -> None:
        self._context = context
        self._links = links
        self._changes = changes
        self._barriers = barriers

    @property
    def leader_answers(self) -> bool:
        """Whether there is a link to the leader, and it knows READ_INDEX."""
        info = self._links.outbound.get(self._context.raft.leader_id or "")
        return info is not None and not info.is_valkey

    def send(self, now: float) -> None:
        barriers = self._barriers
        raft = self._context.raft
        barriers.gather(now)
        if not barriers.may_ask(now):
            return
        if raft.is_leader:
            if raft.accepts_proposals:
                raft.barrier(barriers.begin_request(), now)
        elif raft.leader_id in self._links.outbound and self._context.phase.is_inside:
            if self.leader_answers:
                self._links.send_to(raft.leader_id, m.ReadIndex(barriers.begin_request()), now)
            elif self._changes.may_mark and not barriers.asked:  # a Valkey leader confirms reads through its log
                self._changes.add_marker(partial(self._on_marker, barriers.begin_request()), now)

    def tick(self, now: float) -> None:
        """Keeps the link's wait for an answer running. The answer to an earlier request may have ended it."""
        if self._barriers.asked and self.leader_answers:
            self._links.outbound[self._context.raft.leader_id or ""].waits.setdefault("read", now)

    def _on_marker(self, number: int, error: Exception | None) -> None:
        if error is None:
            self._barriers.on_confirmed(number, self._context.raft.last_applied)
        else:
            self.on_refused(number)

    def on_confirmed(self, info: LinkInfo, message: m.ReadIndexOk) -> None:
        if info.node_id == self._context.raft.leader_id:
            self._barriers.on_confirmed(message.number, message.index)

    def on_refused(self, number: int) -> None:
        """Asks for the reads of `number` again after a heartbeat."""
        self._barriers.on_refused(number, self._context.now + self._context.config.heartbeat_interval)

    def on_request(self, info: LinkInfo, number: int) -> None:
        context = self._context
        raft = context.raft
        peer = info.node_id or ""
        if peer not in context.state.nodes:
            self._links.send(info, m.ReadIndexNo(number), context.now)
        elif raft.leadership is not None and raft.confirms_read_of(peer):
            raft.leadership.announce(raft.commit_index)
            self._links.send(info, m.ReadIndexOk(number, raft.commit_index), context.now)
        else:
            raft.barrier(RemoteRead(peer, number, info.link), context.now)

    def on_rounds_ended(self, update: RaftUpdate, now: float) -> None:
        """Passes on the reads that this leader has confirmed, and those that it can't confirm."""
        for token, index in update.reads:
            if isinstance(token, RemoteRead):
                self._links.reply(token.link, m.ReadIndexOk(token.number, index), now)
            else:
                self._barriers.on_confirmed(token, index)
        for token in update.reads_failed:
            if isinstance(token, RemoteRead):
                self._links.reply(token.link, m.ReadIndexNo(token.number), now)
            else:
                self._barriers.on_refused(token)
