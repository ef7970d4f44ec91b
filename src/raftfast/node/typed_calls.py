"""The methods of a node that give access to typed state: the user's own `State` and the shared containers."""

from collections.abc import Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager
from datetime import date, time, tzinfo
from functools import partial
from typing import Any, Literal, TypeForm, overload

from raftfast.durations import Duration
from raftfast.runtime.lease_context import NO_LEASE
lazy from raftfast.typed.api import (
    Call,
    Job,
    Lease,
    Lock,
    SharedCounter,
    SharedDict,
    SharedQueue,
    SharedSet,
    State,
    Transaction,
    TransactionBlock,
    every,
    singleton,
    stored_name,
)

from .machine import Machine, typed_of


class TypedCalls[S: State | None = Any]:  # a bare `Node` means any state
    """The typed part of a node's interface."""

    _machine: Machine

    @property
    def state(self) -> S:
        """The state that was passed to the node as `state=`, or None.

        `await node.state.add(5)` runs a command. `node.state.value` reads the local copy.
        """
        return self._machine.state  # type: ignore[return-value]

    @overload
    async def call_many[T](self, calls: Iterable[Call[T]], *, return_exceptions: Literal[False] = False) -> list[T]: ...
    @overload
    async def call_many[T](self, calls: Iterable[Call[T]], *, return_exceptions: bool) -> list[T | Exception]: ...
    async def call_many[T](self, calls: Iterable[Call[T]], *, return_exceptions: bool = False) -> list[Any]:
        """Runs any number of commands of `state` in order, and returns their results in the same order::

            totals = await node.call_many(Counter.add.call(n) for n in numbers)

        It is faster than awaiting each, but no transaction: other commands may run in between. If an argument is
        invalid, no command is proposed. Otherwise it waits until all are decided, then raises the first error, if any.

        With `return_exceptions`, the list has a command's error in the place of its result, as in `asyncio.gather`.
        """
        return await self._machine.call_many(calls, return_exceptions=return_exceptions)

    # Members that use the same name and type share the same object. These methods raise ConfigError if the node has a
    # `state_machine`, and TypeError for an unsupported type of values.

    def dict[T](self, name: str, kind: TypeForm[T]) -> SharedDict[T]:
        """Returns the replicated dict `name`, whose values have the type `kind`: `node.dict("users", User)`.

        All members that use the same name see the same dict. Use the same type for a name everywhere: raftfast compares
        the types within a process, but not between members.

        docs/updating.md says how `kind` may change. docs/reference/state.md has the rare cases.
        """
        access = typed_of(self._machine).access()
        return SharedDict(access, f"dict:{stored_name(name)}", kind)

    def transaction(self, *, lease: Lease | Job[Any] | NO_LEASE = NO_LEASE) -> AbstractAsyncContextManager[Transaction]:
        """Changes keys of several dicts and adds jobs to queues atomically. It is committed when the body ends::

            async with node.transaction() as t:
                accounts = t.dict("accounts", int)
                notes = t.dict("notes", str)
                accounts["ann"] -= 5
                notes.set("ann", "has paid", ttl=60)
                t.queue("receipts", str).put("ann")

        Raises Conflict if somebody changed a key that the body read. Nothing is changed then; run the body again to
        work with the current values. If the body raises, nothing is changed either.

        With `lease`, the transaction is committed only while that lock or job is held. Its own block needs no `lease`,
        but code outside does, such as a thread of a pool, or the caller of a bare `acquire`::

            async with node.transaction(lease=lease) as t:
                t.dict("stock", int)["apples"] = await count_apples()

        - Raises LeaseLost if the lease was lost, released or finished. Nothing is changed then.
        - Raises Dropped if the lock's renewals overtake the command five times. That happens if the cluster needs about
          a third of the lock's `ttl` to answer. Nothing is changed then.
        - After UnknownOutcome or a cancellation, the command may still be applied, but only before the lease ends. So
          LeaseLost from the block of the lock or the job does not tell whether it was.
        - A job can still run twice, because its worker may die between the commit and the end of the job.
        - Raises TypeError for another type, also for the None of a failed `try_acquire`. Raises ValueError for a lease
          of another node.
        """
        access = typed_of(self._machine).access()
        return TransactionBlock(access, None, lease)

    def set[T](self, name: str, kind: TypeForm[T]) -> SharedSet[T]:
        """Returns the replicated set `name`, whose values have the type `kind`."""
        access = typed_of(self._machine).access()
        return SharedSet(access, f"set:{stored_name(name)}", kind)

    def counter(self, name: str) -> SharedCounter:
        """Returns the replicated counter `name`."""
        access = typed_of(self._machine).access()
        return SharedCounter(access, f"counter:{stored_name(name)}")

    def queue[T](self, name: str, kind: TypeForm[T]) -> SharedQueue[T]:
        """Returns the replicated queue `name`, whose items have the type `kind`.

        Each item goes to one worker, and to another one if that worker fails: see `SharedQueue.take`.
        """
        machine = typed_of(self._machine)
        return SharedQueue(machine.access(), f"queue:{stored_name(name)}", kind, machine.background)

    def lock(self, name: str, ttl: Duration = 10.0) -> Lock:
        """Returns the lock `name`, which one task in the cluster can hold at a time::

            async with node.lock("report", ttl=10) as lease:
                ...

        If the process that holds the lock dies, the lock becomes free after `ttl` seconds.
        """
        access = typed_of(self._machine).access()
        return Lock(access, f"lock:{stored_name(name)}", ttl)

    async def singleton(
        self,
        name: str,
        work: Callable[[Lease], Awaitable[None]],
        ttl: Duration = 10.0,
        *,
        once: str | date | None = None,
    ) -> None:
        """Runs `work` on one member at a time. Call it on every member that may do the work.

        If the running member stops or loses its connection, its `work` is cancelled, and another member starts `work`.
        This call then waits for its turn again.

        `work` runs in a task of its own. This call raises its errors, and RuntimeError if that task alone is cancelled.

        Without `once`, `work` should run until it is cancelled. If it returns, this call returns too, and the next
        member that waits in `singleton` runs the work again.

        With `once`, the work is done when it returns for the first time, for all members and after restarts too::

            await node.singleton("nightly report", report, once="2026-12-24")

        Calls with the same `name` and `once` then return without running it. If the running member dies just before
        `work` returns, another member runs all of it again. Each value of `once` stays stored for ever.
        """
        lock = self.lock(name, ttl)
        await singleton(lock, work, once)

    def every[Task: Callable[[], Awaitable[object]] | Callable[[Lease], Awaitable[object]]](
        self,
        period: Duration | None = None,
        *,
        at: str | time | None = None,
        tz: str | tzinfo | None = None,
        name: str | None = None,
        ttl: Duration = 10.0,
    ) -> Callable[[Task], Task]:
        """Makes one process of the cluster run a function for each period, while the node runs::

            @node.every(60)
            async def clean_up() -> None: ...

            @node.every(at="03:00", tz="Europe/Berlin")
            async def report() -> None: ...

        Runs never overlap. After an outage or a long run, the function runs once for all periods that were missed. If
        it fails, in any of the ways that `SharedQueue.worker` describes, the period counts as done. If its process dies
        or loses the lock, another one runs it again after `ttl` seconds.

        Neither daylight saving time nor one wrong clock stops or repeats a task. docs/reference/jobs.md has the limits
        of that, and says what a new `at` or `tz` does.

        Each run has its own task or thread, and its own context variables.

        - `period`: the length of a period. With `at`, a whole number of days, by default one. 7 days mean each Sunday.
          For another day, run the task daily and let it check the date.
        - `at`, `tz`: the time of day, and its zone. The default zone is UTC.
        - `name`: names the task in the cluster. By default it is the name of the function.
        - `ttl`: that of the task's lock. A function with an argument gets the `Lease`.

        Raises ValueError if the node has a task of that name already.
        """
        background = typed_of(self._machine).background
        return every(background, partial(self.lock, ttl=ttl), period, at, tz, name)
