"""The tasks of this process that wait for jobs of a queue. One command fetches jobs for all of them."""

from __future__ import annotations

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Coroutine
from contextlib import ExitStack, suppress
from itertools import islice, takewhile
from typing import Any, NamedTuple, Protocol, TypeAlias
from weakref import WeakValueDictionary

from raftfast.errors import RaftError

from .containers import TableAccess
from .queue_compat import ReleasedJobs
from .queue_retries import RetryPolicy
from .queue_tables import JobTables, names_of
from .watchers import Watcher

__all__ = ["Offer", "Workers", "hand_back"]

_MAX_BATCH = 256
"""Maximum number of jobs that one command fetches."""

_UNREADABLE_PAUSE = 5.0
"""Seconds until a job that a worker could not read is due again."""


class Offer(NamedTuple):
    """A job that was fetched for a worker. Its token is 0 if it has no lease, because it was removed for good."""

    key: str
    text: str
    token: int
    sent: float
    """When the command was sent, by the engine's `lease_clock`."""


class _Holder(Protocol):
    def _hand_back(self) -> Coroutine[Any, Any, None]: ...


_Waiter: TypeAlias = asyncio.Future[Offer]


class Workers(Watcher):
    """The workers of one queue in this process. They get jobs in the order in which they asked."""

    def __init__(self, access: TableAccess, queue: str) -> None:
        self.access = access
        self.queue = queue
        self.names = names_of(queue)
        self.jobs = WeakValueDictionary[tuple[str, int], _Holder]()
        """The jobs that workers hold, by key and token."""
        self._tables = access.tables
        self._waiting = OrderedDict[_Waiter, RetryPolicy | None]()
        self._asked = 0
        """Number of jobs that the commands under way ask for."""
        self._unreadable = set[str]()
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._watching: ExitStack | None = None
        self._is_scheduled = False

    @property
    def released(self) -> ReleasedJobs | None:
        """The writes to use instead of the commands of level 3, or None if the cluster has that level."""
        return None if self._tables.level() >= 3 else ReleasedJobs(self._tables, self.names)

    async def next(self, policy: RetryPolicy | None) -> Offer:
        """Waits for a due job. Gives it a lease, or removes it for good if `policy` is None.

        Raises RaftError if the command fails.
        """
        self._loop = self.access.running().loop
        waiter: _Waiter = self._loop.create_future()
        self._waiting[waiter] = policy
        self._schedule()
        try:
            return await waiter
        except asyncio.CancelledError:
            self._waiting.pop(waiter, None)
            if waiter.done() and not waiter.cancelled() and waiter.exception() is None:
                self.give_back([waiter.result()])
            self._schedule()
            raise

    def give_back(self, offers: list[Offer]) -> None:
        """Returns jobs that no worker has begun to the front of the queue."""
        if offers:
            self._start(self._give_back(offers))

    def skip(self, offer: Offer, error: Exception) -> None:
        """Returns a job that this program can't read. It stays in the queue for a program that can."""
        if len(self._unreadable) > 2 * sum(len(self._tables.table(name)) for name in self.names):
            self._unreadable.clear()  # most of them are gone
        is_first = not self._unreadable
        self._unreadable.add(offer.key)
        self._start(self._postpone(offer))
        if is_first:
            kind = type(error).__name__  # not its text, which may quote the item
            text = f"this program can't read job {offer.key} of the queue {self.queue!r} ({kind}): the job is kept"
            self.access.running().log(logging.WARNING, text)

    # ------------------------------------------------------------------ when to fetch

    def changed(self, key: str) -> None:
        self._schedule()

    def all_changed(self) -> None:
        with suppress(RuntimeError):  # the loop is closed, so nothing waits
            self._loop.call_soon_threadsafe(self._schedule)

    def node_ended(self) -> None:
        self._schedule()

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._dispatch)  # once for all that happens in this turn

    def _dispatch(self) -> None:
        """Fetches as many jobs as are due and wanted. Watches the queue if workers remain."""
        self._is_scheduled = False
        try:
            self.access.running()
        except RaftError as error:
            _fail(list(self._waiting), error)
            self._waiting.clear()
        count = self._count_wanted()
        while count > 0:
            count -= self._fetch_batch(min(count, _MAX_BATCH))
        if self._waiting and self._watching is None:
            self._watching = ExitStack()
            for name in (self.names.queue, self.names.held):
                self._watching.enter_context(self._tables.watching(name, watcher=self))
        elif not self._waiting and self._watching is not None:
            self._watching.close()
            self._watching = None

    def _count_wanted(self) -> int:
        """Returns for how many waiting workers there is a job."""
        if not self._waiting or self._tables.is_closing:
            return 0
        if self._unreadable:
            due = len(self._readable(self._asked + len(self._waiting)))
        else:
            due = self._tables.count_due(self.names)
        return min(len(self._waiting), due - self._asked)

    def _readable(self, count: int) -> list[tuple[str, str]]:
        """Returns the table and key of the first due jobs that are not known to be unreadable."""
        return list(islice((job for job in self._tables.due(self.names) if job[1] not in self._unreadable), count))

    def _fetch_batch(self, count: int) -> int:
        """Fetches jobs for up to `count` of the first workers, if they ask alike. Returns their number."""
        policy = next(iter(self._waiting.values()))
        alike = takewhile(lambda each: each[1] == policy, islice(self._waiting.items(), count))
        waiters = [waiter for waiter, _ in alike]
        for waiter in waiters:
            del self._waiting[waiter]
        self._start(self._serve(waiters, policy, self._asked))
        self._asked += len(waiters)
        return len(waiters)

    # ------------------------------------------------------------------ commands

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        task = self._loop.create_task(work)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)

    async def _serve(self, waiters: list[_Waiter], policy: RetryPolicy | None, ahead: int) -> None:
        """Gives each waiter a job, or puts it back at the front of the line. Other commands ask for `ahead` jobs."""
        try:
            offers = await self._fetch(len(waiters), policy, ahead)
        except Exception as error:
            _fail(waiters, error)
            return
        finally:
            self._asked -= len(waiters)
            self._schedule()
        waiters = [waiter for waiter in waiters if not waiter.done()]
        served = 0 if self._tables.is_closing else min(len(waiters), len(offers))
        for waiter, offer in zip(waiters[:served], offers, strict=False):
            waiter.set_result(offer)
        for waiter in reversed(waiters[served:]):
            self._waiting[waiter] = policy
            self._waiting.move_to_end(waiter, last=False)
        await self._give_back(offers[served:])

    async def _fetch(self, count: int, policy: RetryPolicy | None, ahead: int) -> list[Offer]:
        sent = self.access.running().lease_clock()
        if (released := self.released) is not None:
            claimed = await released.claim(self._readable(ahead + count)[ahead:], policy and policy.ttl)
            return [Offer(*job, sent) for job in claimed]
        if policy is None:
            return [Offer(key, text, 0, sent) for key, text in await self._tables.pop_jobs(self.queue, count)]
        token, keys = await self._tables.take_jobs(self.queue, count, *policy)
        taken = self._tables.table(self.names.taken)
        return [Offer(key, taken[key].text, token, sent) for key in keys if key in taken and taken[key].rev == token]

    async def _give_back(self, offers: list[Offer]) -> None:
        """Returns jobs that one command has fetched. If that fails, those with a lease come back when it ends."""
        if not offers:
            return
        calls: list[Coroutine[Any, Any, object]]
        if not offers[0].token:
            calls = [self._tables.give_back(self.names.queue, offer.key, offer.text) for offer in reversed(offers)]
        elif (released := self.released) is not None:
            calls = [released.put_back(*offer[:3], to_front=True) for offer in offers]
        else:
            calls = [self._tables.return_jobs(self.queue, [offer.key for offer in offers], offers[0].token, 0.0)]
        await asyncio.gather(*calls, return_exceptions=True)

    async def _postpone(self, offer: Offer) -> None:
        released = self.released
        with suppress(RaftError):
            if not offer.token:
                table, pause = (self.names.queue, 0.0) if released else (self.names.later, _UNREADABLE_PAUSE)
                await self._tables.write(table, {}, {offer.key: offer.text}, pause)
            elif released is not None:
                await released.put_back(*offer[:3], to_front=False)
            else:
                await self._tables.return_jobs(self.queue, [offer.key], offer.token, _UNREADABLE_PAUSE)


def _fail(waiters: list[_Waiter], error: Exception) -> None:
    for waiter in waiters:
        if not waiter.done():
            waiter.set_exception(error)


async def hand_back(tables: JobTables, timeout: float) -> None:
    """Gives up the jobs of this process, and its places in the queues of locks, before its node closes.

    Waits for the cluster for up to `timeout` seconds. Locks that are held stay so: a thread may still rely on them.
    """
    tables.is_closing = True
    tasks = [asyncio.create_task(lease.release()) for lease in tables.waiting_leases]
    for workers in list(tables.workers.values()):
        for job in list(workers.jobs.values()):
            workers._start(job._hand_back())
        tasks += workers._tasks
    if tasks:
        await asyncio.wait(tasks, timeout=timeout)
