"""The shared containers, locks and jobs for threads. Only a program with typed state loads this file."""

import contextlib
import contextvars
import functools
import sys
import threading
import weakref
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from datetime import date
from types import TracebackType
from typing import Any, Self, overload

from raftfast.durations import Duration
from raftfast.errors import LeaseLost, NodeClosed, ProposalTimeout, TimedOut
from raftfast.node.threads.loop_thread import LoopThread
from raftfast.runtime.lease_context import NO_LEASE
from raftfast.typed.api import (
    MAX_PAUSE,
    PAUSE,
    OpenBlocks,
    SharedDictBase,
    TransactionDict,
    begin_block,
    counters,
    dicts,
    end_block,
    ending_block,
    locks,
    queues,
    sets,
    wrong_lease,
)

from .wrappers import Wrapper, iterates, reads, waits


class SharedDict[T](Wrapper[dicts.SharedDict[T]], SharedDictBase[T]):
    """A replicated dict, like `raftfast.SharedDict`. Returned by `Node.dict`."""

    set = waits(dicts.SharedDict[T].set)
    delete = waits(dicts.SharedDict[T].delete)
    watch = iterates(dicts.SharedDict[T].watch)
    rev = reads(dicts.SharedDict[T].rev)
    keys = reads(dicts.SharedDict[T].keys)
    items = reads(dicts.SharedDict[T].items)
    values = reads(dicts.SharedDict[T].values)
    __contains__ = reads(dicts.SharedDict.__contains__)
    __iter__ = reads(dicts.SharedDict.__iter__)
    __len__ = reads(dicts.SharedDict.__len__)

    def __getitem__(self, key: str) -> T:
        return self._inner[key]

    def _pairs(self) -> Iterable[tuple[str, T]]:
        return self._inner._pairs()

    @overload
    def get(self, key: str) -> T | None: ...
    @overload
    def get[D](self, key: str, default: D) -> T | D: ...
    def get(self, key: str, default: Any = None) -> Any:
        """Returns the current value, or `default` if the key is missing.

        Raises NotLinearizable if no leader confirms the read in time.
        """
        return self._thread.run(self._inner.get(key, default), TimedOut)

    def add[N: (int, float)](self: SharedDict[N], key: str, amount: N | int = 1, *, ttl: Duration | None = None) -> N:
        """Adds to a number and returns the sum, like `raftfast.SharedDict.add`."""
        return self._thread.run(self._inner.add(key, amount, ttl=ttl), ProposalTimeout)

    def transaction(
        self, *, lease: Lease | Job[Any] | NO_LEASE = NO_LEASE
    ) -> AbstractContextManager[TransactionDict[T]]:
        """Changes several keys of this dict together, like `raftfast.SharedDict.transaction`."""
        return transaction_block(self._thread, self._inner.transaction, lease)

    # These read their iterable in the caller's thread, because it may block: it may be the query of a database.

    def get_many(self, keys: Iterable[str]) -> dict[str, T]:
        """Returns the current values of those keys that exist, all from the same moment. Raises as `get` does."""
        return self._thread.run(self._inner.get_many(dicts.key_list(keys)), TimedOut)

    def set_many(
        self, items: Mapping[str, T] | SharedDictBase[T] | Iterable[tuple[str, T]], *, ttl: Duration | None = None
    ) -> None:
        """Sets any number of values, like `raftfast.SharedDict.set_many`. It is no transaction."""
        if isinstance(items, SharedDictBase):
            items = items._pairs()
        pairs = list(items.items() if isinstance(items, Mapping) else items)
        self._thread.run(self._inner.set_many(pairs, ttl=ttl), ProposalTimeout)

    def delete_many(self, keys: Iterable[str]) -> None:
        """Deletes any number of keys, as `set_many` sets them. Missing keys are skipped."""
        self._thread.run(self._inner.delete_many(dicts.key_list(keys)), ProposalTimeout)


class SharedSet[T](Wrapper[sets.SharedSet[T]]):
    """A replicated set, like `raftfast.SharedSet`. Returned by `Node.set`."""

    add = waits(sets.SharedSet[T].add)
    discard = waits(sets.SharedSet[T].discard)
    has = waits(sets.SharedSet[T].has, TimedOut)
    __contains__ = reads(sets.SharedSet.__contains__)
    __len__ = reads(sets.SharedSet.__len__)

    def __iter__(self) -> Iterator[T]:
        return iter(self._inner)


class SharedCounter(Wrapper[counters.SharedCounter]):
    """A replicated counter, like `raftfast.SharedCounter`. Returned by `Node.counter`."""

    add = waits(counters.SharedCounter.add)
    get = waits(counters.SharedCounter.get, TimedOut)

    @property
    def value(self) -> int:
        """The number in this member's copy, which may lag slightly behind."""
        return self._inner.value


class Job[T](Wrapper[queues.Job[T]]):
    """An item that this thread has taken from a queue, like `raftfast.Job`.

    A thread can't be cancelled when another worker may have got the item. Its writes in the job's block raise LeaseLost
    once a later attempt has begun. Call `check()` before each other step that must not happen twice. It also raises
    once the node closes.
    """

    check = reads(queues.Job[T].check)

    @property
    def item(self) -> T:
        return self._inner.item

    @property
    def id(self) -> int:
        """The same number each time that the item is taken."""
        return self._inner.id

    @property
    def token(self) -> int:
        """Fencing token: greater each time that the item is taken."""
        return self._inner.token

    @property
    def attempt(self) -> int:
        """1 the first time. It counts each start, also one that does not count toward `max_attempts`."""
        return self._inner.attempt


class SharedQueue[T](Wrapper[queues.SharedQueue[T]]):
    """A replicated queue, like `raftfast.SharedQueue`. Returned by `Node.queue`."""

    put = waits(queues.SharedQueue[T].put)
    cancel = waits(queues.SharedQueue[T].cancel)
    failed = reads(queues.SharedQueue[T].failed)
    retry = waits(queues.SharedQueue[T].retry)
    delete = waits(queues.SharedQueue[T].delete)
    __len__ = reads(queues.SharedQueue.__len__)

    def get(self) -> T:
        """Removes the next due item and returns it, like `raftfast.SharedQueue.get`. Waits until there is one."""
        offer, item = self._thread.run(
            queues.next_item(self._inner, None), TimedOut, lambda late: late[0].give_back(), is_endless=True
        )
        offer.is_open = False
        return item

    def take(
        self,
        ttl: Duration = 10.0,
        *,
        max_attempts: int | None = None,
        pause: Duration = PAUSE,
        max_pause: Duration = MAX_PAUSE,
    ) -> AbstractContextManager[Job[T]]:
        """Takes the next due job for the time of the body. Waits until there is one::

            with jobs.take() as job:
                send(job.item)

        When the body ends, the job is removed for good. If the body raises or the process dies, the job is retried,
        as `raftfast.SharedQueue.take` describes.

        Raises LeaseLost at the end of the body if the lease was lost, because another worker may have done the job too.
        The job is still removed, unless another worker has it now. See `Job`.
        """
        claim = functools.partial(self._inner.claim, ttl, max_attempts=max_attempts, pause=pause, max_pause=max_pause)
        return _Taking(self._thread, claim)

    def worker[R](
        self,
        *,
        concurrency: int = 1,
        ttl: Duration = 10.0,
        max_attempts: int | None = None,
        pause: Duration = PAUSE,
        max_pause: Duration = MAX_PAUSE,
    ) -> Callable[[Callable[[Job[T]], R]], Callable[[Job[T]], R]]:
        """Makes the node call a function for each job, in up to `concurrency` threads.

        See `raftfast.SharedQueue.worker` for the arguments, and `Job` for what a thread must check.
        """
        policy = queues.retry_policy(ttl, max_attempts, pause, max_pause)
        return queues.worker_for(self._inner, concurrency, policy, functools.partial(Job, self._thread))

    def __iter__(self) -> Iterator[T]:
        return iter(self._inner)


class _Taking[T]:
    """The context of `SharedQueue.take`. With a generator, an interrupt could come between the job and its body."""

    def __init__(self, thread: LoopThread, claim: Callable[[], Coroutine[Any, Any, queues.Job[T]]]) -> None:
        self._thread = thread
        self._claim = claim

    async def _take(self) -> Job[T]:
        return Job(self._thread, await self._claim())

    def __enter__(self) -> Job[T]:
        job = self._thread.run(self._take(), TimedOut, lambda late: queues.give_back(late._inner), is_endless=True)
        self._job = job._inner
        try:
            begin_block(self._job)
        except BaseException:  # a signal
            self._thread.call_soon(functools.partial(queues.give_back, self._job))
            end_block(self._job)
            raise
        return job

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            end_block(self._job)
            self._thread.run(self._job.finish(error))
        except NodeClosed:
            if error is None:  # else closing has given the job back, and the body's error says more
                raise
        except BaseException:
            self._thread.call_soon(functools.partial(queues.ensure_finish, self._job, error))
            raise
        if error is None:
            queues.check_finished(self._job)


class Lease(Wrapper[locks.Lease]):
    """A lock that this thread holds, like `raftfast.Lease`.

    A thread can't be cancelled when the lease is lost. Its writes in the `with` block then raise LeaseLost. Call
    `check()` before each other step that needs the lock.
    """

    check = reads(locks.Lease.check)

    def release(self) -> None:
        """Releases the lock, like `raftfast.Lease.release`. If the wait ends early, the node still does it."""
        try:
            self._thread.run(self._inner.release(), ProposalTimeout)
        except BaseException:
            self._abandon()
            raise

    @property
    def token(self) -> int:
        """Fencing token: greater than the tokens of all earlier holders."""
        return self._inner.token

    def __enter__(self) -> Self:
        begin_block(self._inner)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Releases the lock. Raises LeaseLost if the lease was lost before the body ended."""
        try:
            try:
                end_block(self._inner)
                if error is None:
                    self.check()
            finally:
                self._thread.run(self._inner.release())
        except BaseException:
            self._abandon()
            raise

    def _abandon(self) -> None:
        """Asks the node to release the lock, because an interrupt or a timeout may have kept this thread from it."""
        self._thread.call_soon(functools.partial(locks.abandon, self._inner))


def lease_from(thread: LoopThread, acquire: Callable[[], Coroutine[Any, Any, Any]], late: type[TimedOut]) -> Any:
    """Returns the lease that `acquire` gives in the node's thread, or None. Releases one that comes too late."""

    async def acquired() -> Lease | None:
        lease = await acquire()
        return None if lease is None else Lease(thread, lease)

    def undo(lease: Lease | None) -> None:
        if lease is not None:
            locks.abandon(lease._inner)

    return thread.run(acquired(), late, undo)


class Lock(Wrapper[locks.Lock]):
    """A replicated lock. Returned by `Node.lock`: `with node.lock("x") as lease`.

    Several threads may use the same object, and a block may end in another thread than it began in.
    """

    def __init__(self, thread: LoopThread, inner: locks.Lock) -> None:
        super().__init__(thread, inner)
        self._blocks: OpenBlocks[Lease] = {}

    def acquire(self) -> Lease:
        """Waits for the lock and returns its lease. The caller must release it, best by `with`."""
        lease: Lease = lease_from(self._thread, self._inner.acquire, TimedOut)
        return lease

    def try_acquire(self) -> Lease | None:
        """Returns the lock's lease, or None if somebody else holds the lock."""
        lease: Lease | None = lease_from(self._thread, self._inner.try_acquire, ProposalTimeout)
        return lease

    def __enter__(self) -> Lease:
        place = (sys._getframe().f_back, weakref.ref(threading.current_thread()))  # first: a signal may end any call
        lease = self.acquire()
        try:
            lease.__enter__()
        except BaseException:  # a signal
            lease._abandon()
            raise
        self._blocks[lease] = place
        return lease

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        lease = None
        try:
            lease = self._end_block()
            lease.__exit__(kind, error, trace)
        except BaseException:
            (lease or self._end_block())._abandon()  # a signal may have ended the search
            raise

    def _end_block(self) -> Lease:
        """Removes and returns the lease of the block whose `__exit__` calls this. No call follows the removal."""
        while True:
            lease = ending_block(self._blocks, sys._getframe(1).f_back, threading.current_thread())
            try:
                del self._blocks[lease]
            except KeyError:  # another thread has ended it meanwhile
                continue
            return lease


def singleton(lock: Lock, work: Callable[[Lease], None], once: str | date | None) -> None:
    """Does what `Node.singleton` says."""
    record = locks.Once(lock._inner, once)
    has_returned = False
    while not record.is_done:
        lease = lease_from(lock._thread, functools.partial(locks.acquire_patiently, lock._inner), TimedOut)
        try:
            with lease:
                if not (has_returned or record.is_done):
                    contextvars.copy_context().run(work, lease)
                    has_returned = True
                if not record.is_done:
                    lock._thread.run(record.record())
                return
        except LeaseLost as lost:
            locks.note_loss(lock._inner, lost)
        except BaseException:
            lease._abandon()
            raise


@contextlib.contextmanager
def transaction_block[R](
    thread: LoopThread, begin: Callable[..., AbstractAsyncContextManager[R]], lease: Lease | Job[Any] | NO_LEASE
) -> Iterator[R]:
    """Turns the block of a transaction into an ordinary context manager."""
    if lease is not NO_LEASE and not isinstance(lease, Lease | Job):
        raise wrong_lease(lease, "raftfast.blocking")
    run = thread.run
    manager = begin(lease=NO_LEASE if lease is NO_LEASE else lease._inner)
    found = run(manager.__aenter__(), ProposalTimeout)
    try:  # an ExitStack would keep an error of the exit in a cycle
        yield found
    except BaseException as error:
        if not run(manager.__aexit__(type(error), error, error.__traceback__), ProposalTimeout):
            raise
    else:
        run(manager.__aexit__(None, None, None), ProposalTimeout)
