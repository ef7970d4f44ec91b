"""One command that fetches jobs for the workers of this process, and the way back for those that nobody gets.

A fetch has a *ticket*, under which the cluster remembers what it gave. So the process can undo a fetch whose answer it
never saw, after any time and as often as necessary.
"""

import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from raftfast.errors import ClusterReset, Forgotten, RaftError
from raftfast.typed.containers.tables.job_moves import Turn, names_of
from raftfast.typed.containers.tables.job_tables import JobTables
from raftfast.typed.containers.tables.retries import RetryPolicy

_MAX_TRIAL = 300.0
"""Seconds for which a suspect keeps other ones from its process. A job may never end, or wait for another one."""


@dataclass(slots=True, eq=False, repr=False)
class Offer:
    """A job that was fetched for a worker."""

    fetch: Fetch
    key: str
    text: str
    token: int
    """0 if the job has no lease, because it is for `get`."""
    is_open: bool = True
    """For `get`: whether the item has neither reached its caller nor gone back. The caller's thread clears it."""

    def give_back(self, pause: float = 0.0) -> None:
        self.fetch.give_back([self], pause)


class Fetch:
    """Fetches jobs of a queue: with a lease, or for `get` if `policy` is None."""

    def __init__(
        self, tables: JobTables, queue: str, policy: RetryPolicy | None, sent: float, turn: Turn | None
    ) -> None:
        self.policy = policy
        self.sent = sent
        """When the command was sent, by the engine's `lease_clock`."""
        self.ticket = tables.new_ticket()
        self.task: object = None
        """The task that waits for the answer. The event loop refers to it only weakly."""
        self.leaves_line = turn is not None and turn.get(tables.process) is False
        """Whether this process gives up its place in the line until it has done a job."""
        self._turn = turn
        self._suspects: list[Offer] | None = None
        """The suspects that it has brought, if it is a trial. None until the answer."""
        self._tables = tables
        self._queue = queue

    def is_trying(self, now: float) -> bool:
        """Returns whether this process may be at work on a suspect of this fetch. See `JobMoves.suspects`."""
        if now > self.sent + _MAX_TRIAL:
            return False
        taken = names_of(self._queue).taken
        return self._suspects is None or any(self._tables.rev(taken, job.key) == job.token for job in self._suspects)

    async def run(self, count: int, received: list[str]) -> list[Offer]:
        """Fetches up to `count` jobs. `received` has the tickets whose receipts can go."""
        offers = []
        try:
            offers = await self._run(count, received)
        except ClusterReset as error:
            if error.may_take_effect:
                self._warn_of_loss(error)
            raise
        finally:
            if self._tables.trial is self:
                died = self._tables.table(names_of(self._queue).died)
                self._suspects = [offer for offer in offers if offer.key in died]
        return offers

    async def _run(self, count: int, received: list[str]) -> list[Offer]:
        tables = self._tables
        queue = self._queue
        if self.policy is None:
            jobs = await tables.hand_out_jobs(queue, self.ticket, tables.fence, count, received, self._turn)
            return [Offer(self, key, text, 0) for key, text, _ in jobs]
        max_suspects = int(tables.trial is self)
        token, keys = await tables.lease_jobs(
            queue, self.ticket, tables.fence, count, *self.policy, max_suspects, self._turn
        )
        taken = tables.table(names_of(queue).taken)
        offers = [Offer(self, key, taken[key].text, token) for key in keys if key in taken and taken[key].rev == token]
        if len(offers) < len(keys):  # their leases have ended before the answer came
            ended = sorted(set(keys) - {offer.key for offer in offers})
            self._start(partial(self.undo, ended))
        return offers

    async def undo(self, keys: list[str] | None = None, pause: float = 0.0) -> None:
        """Returns jobs of this fetch. Without `keys` it returns all, and the fetch has no later effect."""
        try:
            # Behind a long queue, a stop could end before the items of `get` are back.
            await self._tables.submit_first(b"undo_fetch", self._queue, self.ticket, keys, pause)
        except (Forgotten, ClusterReset) as error:
            self._warn_of_loss(error)
            raise

    def _warn_of_loss(self, error: RaftError) -> None:
        if self.policy is None:
            node = "a forgotten node" if isinstance(error, Forgotten) else "a node that was reset"
            text = f"{node} can't give back what `get` has asked for on queue {self._queue!r}"
            self._tables.errands.log(logging.WARNING, f"{text}: it may be lost")

    def give_back(self, offers: list[Offer], pause: float = 0.0) -> None:
        """Returns jobs that no worker has begun: to the front of the queue, or else after a pause. Does not wait."""
        self._start(partial(self._undo_offers, offers, pause))

    def _start(self, call: Callable[[], Awaitable[Any]]) -> None:
        self._tables.errands.start(f"give back a job of the queue {self._queue!r}", call)

    async def _undo_offers(self, offers: list[Offer], pause: float) -> None:
        await self.undo([offer.key for offer in offers], pause)
        for offer in offers:
            offer.is_open = False
