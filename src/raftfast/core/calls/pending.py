"""The proposals of this node whose outcome is open, and the sessions that number them (PROTOCOL 6.3)."""

import math
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from raftfast.core.histogram import Histogram
from raftfast.core.metadata.session_table import IN_ORDER, SessionTable
from raftfast.hot import batch as hot_batch

from .capacity import free_capacity
from .pace import Pace


class ClientSession:
    """A session of this process: its client id and the sequence numbers that are outstanding (PROTOCOL 6.3).

    The span from the oldest outstanding number to the next one never exceeds the window, so none of our entries can
    fall below it.
    """

    def __init__(self, client_id: str, *, is_ordered: bool = False) -> None:
        self.client_id = client_id
        self.next_sequence = 1
        self.outstanding: set[int] = set()
        self._oldest = 1  # a lower bound of the outstanding numbers
        self._name = client_id.encode()
        self.last_entry = IN_ORDER if is_ordered else 0
        """The number of an ordered session's newest entry. 0 if the session is not ordered."""
        self.last_out_of_order = (0, 0)
        """The number that the cluster expected, and the one that came, when an entry last came too early."""

    def rename(self, client_id: str) -> None:
        """Goes on under another client id. Unless the session is ordered, its entries keep their numbers."""
        self.client_id = client_id
        self._name = client_id.encode()
        if self.last_entry:
            self.last_entry = IN_ORDER
            self.last_out_of_order = (0, 0)

    def has_window(self, window: int) -> bool:
        """Returns whether one more entry may be outstanding. The cost is constant on average."""
        if self.next_sequence - self._oldest < window:
            return True
        while self._oldest < self.next_sequence and self._oldest not in self.outstanding:
            self._oldest += 1
        return self.next_sequence - self._oldest < window

    def take_sequence(self) -> int:
        sequence = self.next_sequence
        self.next_sequence += 1
        self.outstanding.add(sequence)
        return sequence

    def done(self, sequence: int) -> None:
        self.outstanding.discard(sequence)

    def key(self, sequence: int) -> bytes:
        return b"%b:%d" % (self._name, sequence)

    def propose(self, batch: hot_batch.Batch, now: float, deadline: float) -> Proposal:
        """Returns the proposal of a batch, under the next number. That freezes the bytes of the batch."""
        sequence = self.take_sequence()
        proposal = Proposal.of_batch(self.key(sequence), batch, now, deadline)
        proposal.client = self
        proposal.sequence = sequence
        return proposal


@dataclass(slots=True)
class Forwarded:
    """How many of a member's open proposals are entries of its clients, and their size."""

    count: int = 0
    nbytes: int = 0


class Proposal:
    """One entry of this node. It is frozen: a repeated send carries the same bytes."""

    session: ClientSession | None = None
    """The user's session of its commands; None for all other entries."""
    counted_in: Forwarded | None = None
    """The sum that includes a client's entry while it is open; None for all other entries."""

    def __init__(self, key: bytes, entry: bytes, token: Any, deadline: float) -> None:
        self.key = key
        """Identifies the entry: client and sequence."""
        self.entry = entry
        self.token = token
        """The waiting caller; None if there is none."""
        self.deadline = deadline
        self.nbytes = len(entry)
        self.count = 1
        """The number of commands, as `max_pending` counts them."""
        self.paced = 0
        """For how many commands it counts against this node's window."""
        self.is_patient = False
        """Whether it outlasts its deadline while the entries before it are being answered."""
        self.client: ClientSession | None = None
        """The session of this process that `sequence` belongs to; None for a user's session or a client's entry."""
        self.sequence = 0
        self.taken_at = 0.0
        """When a batch of commands became this proposal; 0 for others."""
        self.sent_term = 0
        """The term in which the entry was last sent; 0 if it was never sent."""
        self.sent_count = 0
        self.is_open = True
        """Whether its caller still waits. A proposal that is no longer open may yet take effect."""
        self._busy_at = 0.0
        self._place = 0
        """How many proposals were added to its table before it."""

    @property
    def is_awaited_in_session(self) -> bool:
        return self.session is not None and not all(each.done() for each in self.token.waiters)

    @classmethod
    def of_batch(cls, key: bytes, batch: hot_batch.Batch, now: float, deadline: float) -> Proposal:
        proposal = cls(key, batch.entry(key), batch, deadline)
        proposal.nbytes = batch.nbytes
        proposal.count = batch.count
        proposal.taken_at = now
        return proposal


@dataclass(eq=False)
class HeldAnswer:
    """The answers of an entry that this process has applied to an unconfirmed state (PROTOCOL 14.4)."""

    key: bytes
    token: hot_batch.Batch
    results: list[Any] | None
    index: int
    sessions: SessionTable
    """Stands for the state that has given the answers. An install replaces both."""
    since: float
    is_proven: bool
    """Whether the source proves that the entries up to it have had the effect of the code that was then in force."""
    is_hearsay: bool
    """Whether the answers are from a doubtful snapshot. `index` is then that of the snapshot."""
    needs_state: bool = False
    """Whether it waits for a comparison of states, because no report alone has confirmed it."""
    has_equal_report: bool = False
    """Whether a report confirms it together with such a comparison."""
    awaits_switch: bool = False
    """Whether its proof counts only after a switch, which tells what the code of a single voter has done."""


class PendingProposals:
    """The proposals whose outcome is open, in the order in which they were made. Several may have the same key."""

    def __init__(self, intake: hot_batch.Intake, answer: Callable[[tuple[Any, Any, None]], object], pace: Pace) -> None:
        """`answer` gets (token, result, None) for each proposal that succeeds."""
        self.clients: list[ClientSession] = []
        self.times = Histogram()
        """How long batches of commands took until they were committed."""
        self.disruptions = 0
        """How often a command of this node has failed, or has ended before an earlier one."""
        self.answered_at = -math.inf
        """When a proposal last succeeded, or `expect_answers` was called."""
        self.oldest_answered_at = -math.inf
        """The same for a proposal that had no open one before it."""
        self.holds: Callable[[Proposal, Any], bool] | None = None
        """Gets each proposal that succeeds, with its result. Returns True if it has added that to `held_answers`."""
        self.held_answers: list[HeldAnswer] = []
        self._ended = 0
        self._intake = intake
        self._answer = answer
        self._pace = pace
        self._open: OrderedDict[Proposal, None] = OrderedDict()
        self._by_key: dict[bytes, list[Proposal]] = {}

    def __iter__(self) -> Iterator[Proposal]:
        return iter(self._open)

    def add(self, proposal: Proposal) -> None:
        proposal._place = self._ended + len(self._open)
        proposal._busy_at = self._pace.busy_clock
        self._open[proposal] = None
        self._pace.in_flight += proposal.paced
        self._by_key.setdefault(proposal.key, []).append(proposal)

    def end(self, proposal: Proposal) -> None:
        """Ends a proposal, because it is decided or given up. Raises KeyError if it is not in the table."""
        del self._open[proposal]
        if proposal._place != self._ended:
            self.disruptions += 1
        self._ended += 1
        same = self._by_key[proposal.key]
        if len(same) == 1:
            del self._by_key[proposal.key]
        else:
            same.remove(proposal)
        proposal.is_open = False
        self._pace.in_flight -= proposal.paced
        free_capacity(self._intake, proposal.count, proposal.nbytes)
        if proposal.client is not None:
            proposal.client.outstanding.discard(proposal.sequence)
        elif (forwarded := proposal.counted_in) is not None:
            forwarded.count -= proposal.count
            forwarded.nbytes -= proposal.nbytes

    def succeed(self, key: bytes, result: Any, now: float) -> None:
        """Ends the oldest proposal under `key` and answers its caller. Ignores keys of other nodes."""
        same = self._by_key.get(key)
        if same is None:
            return
        proposal = same[0]
        self.answered_at = now
        if len(self._open) == 1 or proposal is next(iter(self._open)):
            self.oldest_answered_at = now
        self._pace.on_answered(proposal.paced, proposal._busy_at)
        self.end(proposal)
        if proposal.taken_at:
            self.times.add(now - proposal.taken_at)
        if proposal.token is not None and (self.holds is None or not self.holds(proposal, result)):
            self._answer((proposal.token, result, None))

    def expect_answers(self, now: float) -> None:
        """Lets patient calls go on waiting as after an answer, because this process is catching up with theirs."""
        self.answered_at = now
        self.oldest_answered_at = now

    def with_key(self, key: bytes) -> Sequence[Proposal]:
        """Returns the proposals with this key, the oldest first."""
        return self._by_key.get(key, ())
