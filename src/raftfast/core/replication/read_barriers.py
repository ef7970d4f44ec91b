"""Linearizable reads on any member: send READ_INDEX to the leader, then wait until the returned index is applied.

The leader's rounds are in `consensus.reads`. A process never uses a number twice, so a leader's answer never confirms
reads that another leader was asked for (PROTOCOL 5.6).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from raftfast.config import Config
from raftfast.core.orders import Answer
from raftfast.errors import NotLinearizable
from raftfast.hot import batch as hot_batch

__all__ = ["Barriers", "RemoteRead"]

_MAX_OUTSTANDING = 4
"""Requests that may wait for their answers. With one, most reads would first wait for an earlier round trip."""


class RemoteRead(NamedTuple):
    """A READ_INDEX from another member, and the link for the answer. Local reads are identified by their number
    alone."""

    peer: str
    number: int
    link: int


class _Waiting:
    def __init__(self, token: Any, deadline: float, is_forwarded: bool) -> None:
        self.token = token
        self.deadline = deadline
        self.is_forwarded = is_forwarded


def _late_read(is_behind: bool) -> NotLinearizable:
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
        self._number = 0
        self._not_before = 0.0

    def gather(self, now: float) -> None:
        """Moves new reads to those that wait to be sent."""
        for reads in self.intake.take_batches():
            self.waiting.append(_Waiting(reads, now + self._config.proposal_timeout, False))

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
                if index > (commit_index if read.is_forwarded else last_applied):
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
        if not self.is_idle:
            self._fail_until(now, now, lambda is_confirmed: _late_read(is_confirmed or is_behind))

    def fail_all(self, error: Exception) -> None:
        """Answers all reads with an error, because the node is closed or reset."""
        self.intake.is_held = True
        self._fail_until(float("inf"), 0.0, lambda is_confirmed: error)

    def _fail_until(self, deadline: float, now: float, error: Callable[[bool], Exception]) -> None:
        """Answers the reads whose time is over at `deadline` with `error(is_confirmed)`."""

        def live(batch: list[_Waiting], *, is_confirmed: bool = False) -> list[_Waiting]:
            for read in batch:
                if read.deadline <= deadline:
                    self._answer((read.token, None, error(is_confirmed)))
            return [read for read in batch if read.deadline > deadline]

        self.gather(now)
        self.waiting = live(self.waiting)
        self.asked = {number: left for number, batch in self.asked.items() if (left := live(batch))}
        self.confirmed_reads = [(index, live(batch, is_confirmed=True)) for index, batch in self.confirmed_reads]
