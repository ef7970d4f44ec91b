"""The table of all public calls that wait, for `test_interrupted_calls.py`.

A row prepares data under the trial's own name, and returns two functions. The first makes the call, in either API. The
second runs after the interruption, once the node has come to rest, and accounts for everything.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from client_cluster import Ledger
from raftfast import LeaseLost, Node, RaftError, blocking
from raftfast.core.member import Event
from raftfast.node.internals import tables_of

FOREVER = 1000.0
"""A time to live that frees nothing during a test."""

Row = Callable[["Trial"], Awaitable[tuple[Callable[[], Awaitable[object]], Callable[[], Awaitable[None] | None]]]]

ROWS: dict[str, Row] = {}
COVERED: set[str] = set()
WITH_BYTES: set[str] = set()
"""The rows that need a node with a `state_machine`."""
ONLY_IN: dict[str, str] = {}


def row(*names: str, with_bytes: bool = False, only_in: str = "") -> Callable[[Row], Row]:
    def add(function: Row) -> Row:
        ROWS[names[0]] = function
        COVERED.update(names)
        if with_bytes:
            WITH_BYTES.add(names[0])
        if only_in:
            ONLY_IN[names[0]] = only_in
        return function

    return add


@dataclass
class Trial:
    """One call with one interruption."""

    name: str
    node: Any
    """The node that makes the call, with the API under test."""
    inner: Node[Any]
    """The same node with the API for asyncio."""
    member: Node[Any]
    folder: Path
    job_ttl: float = FOREVER
    error: BaseException | None = None
    got: list[Any] = field(default_factory=list)

    @property
    def in_threads(self) -> bool:
        return isinstance(self.node, blocking.Node)

    async def __call__(self, result: Any) -> Any:
        """Returns the result of a call in either API."""
        return await result if inspect.isawaitable(result) else result

    @asynccontextmanager
    async def within(self, context: Any) -> AsyncIterator[Any]:
        if self.in_threads:
            with context as found:
                yield found
        else:
            async with context as found:
                yield found

    def table(self, kind: str) -> dict[str, Any]:
        return tables_of(self.member).table(f"{kind}:{self.name}")

    def check_effect(self, count: int) -> None:
        """Checks how often a change has taken effect against what its caller was told."""
        if self.error is None:
            assert count == 1
        elif isinstance(self.error, RaftError) and not self.error.may_take_effect:
            assert count == 0
        else:
            assert count <= 1


# ---------------------------------------------------------------------- items and jobs


@row("SharedQueue.get")
async def _(t: Trial) -> Any:
    await asyncio.gather(*(t.inner.queue(t.name, int).put(n) for n in (1, 2)))
    items = t.node.queue(t.name, int)

    async def call() -> None:
        t.got.append(await t(items.get()))

    def check() -> None:
        assert t.got + list(t.member.queue(t.name, int)) == [1, 2]
        assert not t.table("receipts")

    return call, check


async def _take(t: Trial, error: Exception | None) -> Any:
    await asyncio.gather(*(t.inner.queue(t.name, int).put(n) for n in (1, 2)))
    jobs = t.node.queue(t.name, int)

    async def call() -> None:
        async with t.within(jobs.take(t.job_ttl, max_attempts=1)) as job:
            t.got.append(job)
            if error is not None:
                raise error

    def check() -> None:
        queue = t.member.queue(t.name, int)
        failed = [job.item for job in queue.failed()]
        assert not t.table("taken")
        if not t.got:
            assert (list(queue), failed, t.table("attempts"), t.table("lapsed")) == ([1, 2], [], {}, {})
        elif error is not None:
            assert (list(queue), failed) == ([2], [1])
        else:
            assert (list(queue), failed) == ([2], []) or (isinstance(t.error, LeaseLost) and failed == [1])

    return call, check


@row("SharedQueue.take", "SharedQueue.claim", "Job.finish", "Job.__aenter__", "Job.__aexit__")
async def _(t: Trial) -> Any:
    return await _take(t, None)


@row("SharedQueue.take, with a body that raises")
async def _(t: Trial) -> Any:
    return await _take(t, ZeroDivisionError())


@row("Job.renew", only_in="asyncio")
async def _(t: Trial) -> Any:
    await t.inner.queue(t.name, int).put(1)
    job = await t.inner.queue(t.name, int).claim(FOREVER)

    async def check() -> None:
        await job.finish()
        assert not t.table("taken")

    return job.renew, check


@row("SharedQueue.put")
async def _(t: Trial) -> Any:
    return lambda: t(t.node.queue(t.name, int).put(1)), lambda: t.check_effect(len(t.table("queue")))


@row("SharedQueue.put, with a key")
async def _(t: Trial) -> Any:
    def check() -> None:
        t.check_effect(len(t.table("queue")))
        assert len(t.table("by_key")) == len(t.table("queue"))

    return lambda: t(t.node.queue(t.name, int).put(1, key="k")), check


@row("SharedQueue.cancel")
async def _(t: Trial) -> Any:
    job = await t.inner.queue(t.name, int).put(1)
    return lambda: t(t.node.queue(t.name, int).cancel(job)), lambda: t.check_effect(1 - len(t.table("queue")))


@row("Node.transaction, with jobs")
async def _(t: Trial) -> Any:
    async def call() -> None:
        async with t.within(t.node.transaction()) as transaction:
            transaction.dict(t.name, int)["a"] = 1
            for item in (1, 2):
                transaction.queue(t.name, int).put(item)

    def check() -> None:
        t.check_effect(len(t.table("dict")))
        assert list(t.member.queue(t.name, int)) == [1, 2] * len(t.table("dict"))

    return call, check


async def _failed_job(t: Trial) -> int:
    jobs = t.inner.queue(t.name, int)
    await jobs.put(1)
    job = await jobs.claim(FOREVER, max_attempts=1)
    await job.finish(ZeroDivisionError())
    return job.id


@row("SharedQueue.retry")
async def _(t: Trial) -> Any:
    job = await _failed_job(t)

    def check() -> None:
        t.check_effect(len(t.table("queue")))
        assert len(t.table("queue")) + len(t.table("failed")) == 1

    return lambda: t(t.node.queue(t.name, int).retry(job)), check


@row("SharedQueue.delete")
async def _(t: Trial) -> Any:
    job = await _failed_job(t)
    return lambda: t(t.node.queue(t.name, int).delete(job)), lambda: t.check_effect(1 - len(t.table("failed")))


# ---------------------------------------------------------------------- locks


def _lock_row(name: str, method: str, *, is_held: bool) -> None:
    @row(name)
    async def _(t: Trial) -> Any:
        others = [await t.inner.lock(t.name, FOREVER).acquire()] if is_held else []
        lock = t.node.lock(t.name, FOREVER)

        async def call() -> None:
            if (lease := await t(getattr(lock, method)())) is not None:
                t.got.append(lease)

        def check() -> None:
            assert [entry.rev for entry in t.table("lock").values()] == [lease.token for lease in others + t.got]

        return call, check


_lock_row("Lock.acquire", "acquire", is_held=False)
_lock_row("Lock.try_acquire", "try_acquire", is_held=False)
_lock_row("Lock.try_acquire, while it is held", "try_acquire", is_held=True)


def _is_free(t: Trial) -> Callable[[], None]:
    def check() -> None:
        assert not t.table("lock")

    return check


@row("Lock.acquire, behind a holder that leaves")
async def _(t: Trial) -> Any:
    first = await t.member.lock(t.name, FOREVER).acquire()
    lock = t.node.lock(t.name, FOREVER)

    async def leave() -> None:
        with tables_of(t.member).watching(f"lock:{t.name}") as watcher:
            watcher.event.clear()
            await watcher.event.wait()
        await first.release()

    leaving = asyncio.create_task(leave())
    await asyncio.sleep(0)

    async def call() -> None:
        async with t.within(lock) as lease:
            t.got.append(lease)

    async def check() -> None:
        leaving.cancel()
        await first.release()
        assert not t.table("lock")

    return call, check


@row("Lock.__aenter__", "Lock.__aexit__", "Lease.__aenter__", "Lease.__aexit__")
async def _(t: Trial) -> Any:
    lock = t.node.lock(t.name, FOREVER)

    async def call() -> None:
        async with t.within(lock) as lease:
            t.got.append(lease)

    return call, _is_free(t)


@row("Lease.release")
async def _(t: Trial) -> Any:
    lease = await t.inner.lock(t.name, FOREVER).acquire()
    lease = blocking.Lease(t.node._thread, lease) if t.in_threads else lease
    return lambda: t(lease.release()), _is_free(t)


@row("Lease.renew", only_in="asyncio")
async def _(t: Trial) -> Any:
    lease = await t.inner.lock(t.name, FOREVER).acquire()

    def check() -> None:
        lease.check()
        assert len(t.table("lock")) == 1

    return lease.renew, check


@row("Node.singleton")
async def _(t: Trial) -> Any:
    async def work(lease: object) -> None:
        t.got.append(lease)

    def check() -> None:
        assert not t.table("lock")
        assert len(t.table("done")) <= len(t.got) <= 1
        assert t.error is not None or t.table("done")

    return lambda: t(t.node.singleton(t.name, t.got.append if t.in_threads else work, FOREVER, once="x")), check


# ---------------------------------------------------------------------- streams


async def _stream(t: Trial, stream: Any, send: Callable[[int], Any], number_of: Callable[[Any], int | None]) -> Any:
    """The first value is sent when the call begins. Reading on after the interruption must yield it and the second."""
    loop = asyncio.get_running_loop()
    sent = loop.create_future()

    async def following() -> None:
        while True:
            found = next(stream) if t.in_threads else await anext(stream)
            if (number := number_of(found)) is not None:
                t.got.append(number)
                return

    async def send_first() -> None:
        await asyncio.sleep(0.002)
        await t(send(1))
        sent.set_result(None)

    async def call() -> None:
        asyncio.run_coroutine_threadsafe(send_first(), loop)
        await following()

    async def check() -> None:
        await sent
        await t(send(2))
        while t.got[-1:] != [2]:
            await (asyncio.to_thread(run_at_once, following()) if t.in_threads else following())
        assert t.got == [1, 2]

    return call, check


def run_at_once(call: Any) -> None:
    """Runs a coroutine that uses only the API for threads."""
    try:
        call.send(None)
    except StopIteration:
        return
    raise AssertionError("it awaits something")


@row("SharedDict.watch")
async def _(t: Trial) -> Any:
    values = t.member.dict(t.name, int)
    stream = t.node.dict(t.name, int).watch()
    return await _stream(t, stream, lambda n: values.set(str(n), n), lambda change: change.value)


@row("Node.subscribe")
async def _(t: Trial) -> Any:
    stream = await asyncio.to_thread(t.node.subscribe, t.name) if t.in_threads else t.node.subscribe(t.name)
    return await _stream(t, stream, lambda n: t.inner.publish(t.name, bytes([n])), lambda message: message.data[0])


@row("Node.events")
async def _(t: Trial) -> Any:
    subscribers = t.inner._run.subscribers
    stream = t.node.events()
    events = stream._stream if t.in_threads else stream
    first = asyncio.ensure_future(anext(events))  # events count from the first step
    await asyncio.sleep(0)
    subscribers.tell(Event("leader", 1, 1))
    await first

    def send(number: int) -> None:
        events._queue.put_nowait(Event("trial", 1, number))  # not to the listeners of all other trials

    return await _stream(t, stream, send, lambda event: event.index if event.kind == "trial" else None)


# ---------------------------------------------------------------------- changes


def _change(name: str, call: Callable[[Trial], Any], count: Callable[[Trial], int], **options: Any) -> None:
    """Adds a row for a change. Before it, the trial's dict and set have the key "old"."""

    @row(name, **options)
    async def _(t: Trial) -> Any:
        if "delete" in name:
            await t.inner.dict(t.name, int).set("old", 0)
        if "discard" in name:
            await t.inner.set(t.name, str).add("old")
        return lambda: t(call(t)), lambda: t.check_effect(count(t))


def _dict(t: Trial) -> Any:
    return t.node.dict(t.name, int)


def _keys(t: Trial) -> int:
    return len(t.table("dict"))


def _entries(t: Trial) -> int:
    return t.member.state.entries.count(t.name)


def _commands(t: Trial) -> int:
    return t.member._machine.machine.commands.count(t.name.encode())


async def _in_dict_transaction(t: Trial) -> None:
    async with t.within(_dict(t).transaction()) as values:
        values["a"] = 1


async def _in_transaction(t: Trial) -> None:
    async with t.within(t.node.transaction()) as transaction:
        transaction.dict(t.name, int)["a"] = 1


async def _in_session(t: Trial, method: str, argument: object) -> None:
    async with t.within(t.node.session()) as session:
        await t(getattr(session, method)(argument))


async def _submit(t: Trial) -> None:
    future = t.node.submit(t.name.encode())
    await t(future.result() if t.in_threads else future)


_change("SharedDict.set", lambda t: _dict(t).set("a", 1), _keys)
_change(
    "SharedDict.add", lambda t: _dict(t).add("a", ttl=600), lambda t: t.member.dict(t.name, int)["a"] if _keys(t) else 0
)
_change("SharedDict.set_many", lambda t: _dict(t).set_many({"a": 1}), _keys)
_change("SharedDict.delete", lambda t: _dict(t).delete("old"), lambda t: 1 - _keys(t))
_change("SharedDict.delete_many", lambda t: _dict(t).delete_many(["old"]), lambda t: 1 - _keys(t))
_change("SharedDict.transaction", _in_dict_transaction, _keys)
_change("Node.transaction", _in_transaction, _keys)
_change("SharedSet.add", lambda t: t.node.set(t.name, str).add("a"), lambda t: len(t.table("set")))
_change("SharedSet.discard", lambda t: t.node.set(t.name, str).discard("old"), lambda t: 1 - len(t.table("set")))
_change("SharedCounter.add", lambda t: t.node.counter(t.name).add(), lambda t: t.member.counter(t.name).value)
_change("Node.state", lambda t: t.node.state.add(t.name), _entries)
_change("Node.call_many", lambda t: t.node.call_many([Ledger.add.call(t.name)]), _entries)
_change("Node.call", lambda t: t.node.call(lambda: t.got.append(1)), lambda t: len(t.got), only_in="threads")
_change("Node.submit", _submit, _commands, with_bytes=True)
_change("Node.propose", lambda t: t.node.propose(t.name.encode()), _commands, with_bytes=True)
_change("Node.propose_many", lambda t: t.node.propose_many([t.name.encode()]), _commands, with_bytes=True)
_change("Session.propose", lambda t: _in_session(t, "propose", t.name.encode()), _commands, with_bytes=True)
_change("Session.propose_many", lambda t: _in_session(t, "propose_many", [t.name.encode()]), _commands, with_bytes=True)
COVERED |= {"Node.session", "Session.__aenter__", "Session.__aexit__"}


@row("Node.publish", only_in="threads")
async def _(t: Trial) -> Any:
    messages = t.inner.subscribe(t.name)
    return lambda: t(t.node.publish(t.name, b"")), lambda: t.check_effect(len(messages._inbox.messages))


@row("Node.save_backup", "Node.backup", with_bytes=True)  # that node has the smaller state
async def _(t: Trial) -> Any:
    path = t.folder / t.name
    return lambda: t(t.node.save_backup(path)), lambda: t.check_effect(path.exists())


# ---------------------------------------------------------------------- calls that give nothing to account for


def _plain(name: str, call: Callable[[Trial], Any], **options: Any) -> None:
    @row(name, **options)
    async def _(t: Trial) -> Any:
        return lambda: t(call(t)), lambda: None


@row("Node.wait_for")
async def _(t: Trial) -> Any:
    visits = t.inner.counter(t.name)
    adding = asyncio.ensure_future(t.member.counter(t.name).add())

    async def call() -> None:
        assert await t(t.node.wait_for(lambda: visits.value)) == 1

    async def check() -> None:
        await adding

    return call, check


_plain("SharedDict.get", lambda t: _dict(t).get("a"))
_plain("SharedDict.get_many", lambda t: _dict(t).get_many(["a"]))
_plain("SharedSet.has", lambda t: t.node.set(t.name, str).has("a"))
_plain("SharedCounter.get", lambda t: t.node.counter(t.name).get())
_plain("Node.compact", lambda t: t.node.compact(), with_bytes=True)
_plain("Node.barrier", lambda t: t.node.barrier())
for _name in ("cluster", "is_leader", "is_member", "leader", "members", "node_id", "ready"):
    _plain(f"Node.{_name}", lambda t, name=_name: getattr(t.node, name), only_in="threads")
_plain("Node.status", lambda t: t.node.status(), only_in="threads")
_plain("Node.state_digest", lambda t: t.node.state_digest(), only_in="threads", with_bytes=True)

_NOBODY = "f" * 40
for _name in ("forget", "add_voter", "del_voter", "transfer_leadership"):
    _plain(f"Node.{_name}", lambda t, name=_name: getattr(t.node, name)(_NOBODY), with_bytes=True)
_plain("Node.meet", lambda t: t.node.meet("127.0.0.1", 1, t.member.bus_port), with_bytes=True)

_VALKEY_CALLS: dict[str, Callable[[Any, Trial], Any]] = {
    "add_slots": lambda valkey, t: valkey.add_slots([int(t.name) % 16384]),
    "del_slots": lambda valkey, t: valkey.del_slots([int(t.name) % 16384]),
    "move_slots": lambda valkey, t: valkey.move_slots([0], _NOBODY),
    "open_slot": lambda valkey, t: valkey.open_slot(0),
    "replicate": lambda valkey, t: valkey.replicate(_NOBODY),
    "failover": lambda valkey, t: valkey.failover(),
    "announce": lambda valkey, t: valkey.announce(availability_zone=t.name),
}
for _name, _call in _VALKEY_CALLS.items():
    _plain(f"ValkeyCluster.{_name}", lambda t, call=_call: call(t.node.valkey, t), with_bytes=True)
    COVERED.add(f"Node.{_name}")  # the same call under its former name
