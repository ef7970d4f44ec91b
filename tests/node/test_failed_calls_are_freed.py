"""A call that fails frees its command and its caller's variables without the garbage collector.

The traceback of an error keeps each frame that it has passed. If one of those frames still refers to the error, for
example through a future, they form a cycle. A future that the node keeps has the same effect.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import inspect
import logging
import threading
import traceback
import weakref
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import raftfast
from client_cluster import site, until
from node_cluster import PATIENCE, Journal
from raftfast import blocking
from raftfast.node.internals import engine_of
from raftfast.node.threads.loop_thread import LoopThread

pytestmark = pytest.mark.medium

SOON = 0.05
MAX_PENDING = 8


class SoldOut(Exception):
    pass


class Shop(raftfast.State):
    @raftfast.command
    def sell(self, item: str) -> None:
        raise ValueError("sold out")

    @raftfast.command(raises=SoldOut)
    def order(self, item: str) -> None:
        raise SoldOut(item)


class Local:
    """A variable of a caller, such as the body of a request."""


class Command(bytes):
    """Bytes can't have a weak reference, so a command carries an object that can."""

    mark: Local


class Caller:
    """Makes one call. The same code serves a task and a thread, in which no `await` ever suspends."""

    def __init__(self, node: Any, failure: str) -> None:
        self.node = node
        self.failure = failure
        self.is_thread = isinstance(node, blocking.Node)
        self.is_ready = False
        self.may_go = threading.Event()
        self.limit: Any = None
        self.error: traceback.TracebackException | None = None
        self.kind: type[BaseException] | None = None
        self.locals = weakref.WeakSet[Local]()
        self.commands = weakref.WeakSet[Local]()

    async def run(self, call: Call) -> None:
        local = Local()
        self.locals.add(local)
        try:
            if self.is_thread:
                await call(self)
            else:
                async with asyncio.timeout(None) as self.limit:
                    await call(self)
        except (Exception, asyncio.CancelledError) as error:
            self.kind = type(error)
            self.error = traceback.TracebackException.from_exception(error, lookup_lines=False)

    def run_in_thread(self, call: Call) -> None:
        with contextlib.suppress(StopIteration):
            self.run(call).send(None)
        if self.limit is not None:
            self.limit.__exit__(None, None, None)

    async def fault(self) -> None:
        """Ends the part of a call that succeeds. Returns once the node has its fault."""
        self.is_ready = True
        if self.is_thread:
            self.may_go.wait(PATIENCE)
        else:
            await until(self.may_go.is_set, 0.001)
        if self.failure.startswith("outer timeout") and self.is_thread:
            self.limit = blocking.timeout(SOON)
            self.limit.__enter__()
        elif self.failure.startswith("outer timeout"):
            self.limit.reschedule(asyncio.get_running_loop().time() + SOON)
        self.is_ready = False

    @property
    def timeout(self) -> float:
        return SOON if self.failure.startswith("timeout") else PATIENCE

    def command(self, size: int = 0) -> bytes:
        command = Command(b"fault".ljust(size))
        command.mark = Local()
        self.commands.add(command.mark)
        return command

    def parts(self) -> list[bytes]:
        return [self.command(600_000), self.command(600_000)]


class Entered:
    """Lets `async with` take the context managers of a blocking node too."""

    def __init__(self, manager: Any) -> None:
        self._enter = getattr(manager, "__aenter__", None) or manager.__enter__
        self._exit = getattr(manager, "__aexit__", None) or manager.__exit__

    def __aenter__(self) -> Awaitable[Any]:
        return outcome(self._enter())

    def __aexit__(self, *error: Any) -> Awaitable[Any]:
        try:
            return outcome(self._exit(*error))
        finally:
            del error


def outcome(returned: Any) -> Awaitable[Any]:
    async def ready() -> Any:
        return returned

    return returned if inspect.isawaitable(returned) else ready()


Call = Callable[[Caller], Awaitable[object]]


def one_step(step: Callable[[Caller], Any]) -> Call:
    async def call(caller: Caller) -> None:
        await caller.fault()
        await outcome(step(caller))

    return call


def submit(caller: Caller) -> Any:
    if not caller.is_thread:
        return caller.node.submit(caller.command())
    return caller.node.submit(caller.command()).result()


def in_session(step: Callable[[Caller, Any], Any]) -> Call:
    async def call(caller: Caller) -> None:
        async with Entered(caller.node.session()) as session:
            await caller.fault()
            await outcome(step(caller, session))

    return call


def in_block(manager: Callable[[Any], Any], *, is_entered: bool, raises: bool = False) -> Call:
    """The fault comes before the block, or in its body. A body also stands in for a command that raises."""

    async def call(caller: Caller) -> None:
        if not is_entered:
            await caller.fault()
        async with Entered(manager(caller.node)) as found:
            if isinstance(found, raftfast.Transaction):
                found.dict("carts", list[str]).setdefault("ann", []).append("apple")
                found.queue("receipts", str).put("first")
                found.queue("receipts", str).put("second")
            elif isinstance(found, raftfast.TransactionDict):
                found.setdefault("bob", []).append("apple")
            if is_entered:
                await caller.fault()
            if raises or caller.failure == "raises":
                raise SoldOut

    return call


def sell_out(lease: object) -> None:
    raise SoldOut


async def sell_out_later(lease: object) -> None:
    raise SoldOut


async def in_worker(caller: Caller) -> None:
    """The function of a worker is a caller too. Its error goes to the node."""

    def work(job: object) -> None:
        local = Local()
        caller.locals.add(local)
        raise SoldOut

    async def work_later(job: object) -> None:
        work(job)

    jobs = caller.node.queue("fourth", str)
    await caller.fault()
    jobs.worker(max_attempts=1)(work if caller.is_thread else work_later)
    await outcome(caller.node.wait_for(jobs.failed))
    await outcome(caller.node.barrier())
    raise SoldOut


RAW: dict[str, Call] = {
    "submit": one_step(submit),
    "propose": one_step(lambda c: c.node.propose(c.command())),
    "propose with timeout": one_step(lambda c: c.node.propose(c.command(), timeout=c.timeout)),
    "waiting propose": one_step(lambda c: c.node.propose(c.command(), wait=True)),
    "waiting propose with timeout": one_step(lambda c: c.node.propose(c.command(), timeout=c.timeout, wait=True)),
    "list": one_step(lambda c: c.node.propose_many([c.command(), c.command()])),
    "list with timeout": one_step(lambda c: c.node.propose_many([c.command(), c.command()], timeout=c.timeout)),
    "list in parts": one_step(lambda c: c.node.propose_many(c.parts())),
    "list in parts with timeout": one_step(lambda c: c.node.propose_many(c.parts(), timeout=c.timeout)),
    "session with timeout": in_session(lambda c, session: session.propose(c.command(), timeout=c.timeout)),
    "session list with timeout": in_session(
        lambda c, session: session.propose_many([c.command(), c.command()], timeout=c.timeout)
    ),
}
TYPED: dict[str, Call] = {
    "command": one_step(lambda c: c.node.state.sell("apple")),
    "command with raises": one_step(lambda c: c.node.state.order("apple")),
    "call_many": one_step(lambda c: c.node.call_many([Shop.sell.call("apple"), Shop.order.call("pear")])),
    "call_many with raises": one_step(lambda c: c.node.call_many([Shop.order.call("pear"), Shop.sell.call("apple")])),
    "dict set": one_step(lambda c: c.node.dict("ages", int).set("ann", 7)),
    "dict set with if_rev": one_step(lambda c: c.node.dict("ages", int).set("ann", 7, if_rev=1)),
    "dict set_many": one_step(lambda c: c.node.dict("ages", int).set_many({"ann": 7})),
    "set add": one_step(lambda c: c.node.set("names", str).add("ann")),
    "counter add": one_step(lambda c: c.node.counter("visits").add(1)),
    "read barrier": one_step(lambda c: c.node.barrier()),
    "read dict": one_step(lambda c: c.node.dict("ages", int).get("ann")),
    "read for transaction": in_block(lambda node: node.transaction(), is_entered=False),
    "transaction": in_block(lambda node: node.transaction(), is_entered=True),
    "transaction of dict": in_block(lambda node: node.dict("carts", list[str]).transaction(), is_entered=True),
    "lock acquire": one_step(lambda c: c.node.lock("first", PATIENCE).acquire()),
    "lock enter": in_block(lambda node: node.lock("second", PATIENCE), is_entered=False),
    "lock exit": in_block(lambda node: node.lock("third", PATIENCE), is_entered=True),
    "lock after error": in_block(lambda node: node.lock("fifth", PATIENCE), is_entered=True, raises=True),
    "lock of singleton": one_step(lambda c: c.node.singleton("fourth", sell_out if c.is_thread else sell_out_later)),
    "job put": one_step(lambda c: c.node.queue("mails", str).put("hello")),
    "job get": one_step(lambda c: c.node.queue("first", str).get()),
    "job enter": in_block(lambda node: node.queue("second", str).take(PATIENCE), is_entered=False),
    "job exit": in_block(lambda node: node.queue("third", str).take(PATIENCE), is_entered=True),
    "job after error": in_block(lambda node: node.queue("fifth", str).take(PATIENCE), is_entered=True, raises=True),
    "job of worker": in_worker,
}

ERRORS: dict[str, Any] = {
    "timeout, unsent": raftfast.TimedOut,
    "timeout, sent": raftfast.TimedOut,
    "timeout, full": raftfast.TimedOut,
    "outer timeout, unsent": TimeoutError,
    "outer timeout, sent": TimeoutError,
    "cancelled, unsent": asyncio.CancelledError,
    "cancelled, sent": asyncio.CancelledError,
    "dropped, unsent": raftfast.Dropped,
    "busy, full": raftfast.Busy,
    "unknown outcome, sent": (raftfast.UnknownOutcome, raftfast.NotLinearizable, raftfast.Dropped),
    "raises": (raftfast.CommandFailed, raftfast.Conflict, SoldOut),
    "no space": raftfast.StorageError,
    "closed, unsent": raftfast.NodeClosed,
    "closed, sent": raftfast.NodeClosed,
    "closed before": raftfast.NodeClosed,
}
"""Each failure, with the place at which the commands are stuck, and the errors that the callers get.

On a busy machine, the time of a command may end before it is sent. It is then dropped.
"""


def can_fail(name: str, failure: str, place: str) -> bool:
    """Returns whether a call can end in that way. The others wait, try again or succeed."""
    if name.startswith("read") and failure.endswith("unsent"):
        return False
    if name == "job of worker":
        return failure == "raises"
    if name.endswith("after error"):  # the body's error goes on, and the node sees that of the last command
        return failure.startswith(("dropped", "unknown outcome", "closed"))
    match failure.partition(",")[0]:
        case "timeout":
            is_refused = failure.endswith("full") and not name.startswith(("waiting", "list"))
            return name.endswith("with timeout") and not is_refused
        case "outer timeout":
            return place != "blocking" or name not in ("submit", "lock exit", "job exit")
        case "cancelled":
            return place != "blocking"
        case "dropped" | "unknown outcome":
            return not name.startswith("session") and name not in (
                "lock exit",
                "lock of singleton",
                "job enter",
                "job exit",
            )
        case "busy":
            return name.startswith(("propose", "session with")) or (name == "submit" and place != "blocking")
        case "no space":
            return name in ("propose", "propose with timeout", "command", "dict set", "job put")
        case "raises":
            return (
                name in RAW
                or name.startswith(("command", "call_many", "trans"))
                or name.endswith(("exit", "rev", "singleton"))
            )
    return name != "lock exit" or (place == "blocking" and failure == "closed before")


CASES = [
    pytest.param(calls, failure, place, id=f"{title}-{failure}-{place}")
    for title, all_calls in (("raw", RAW), ("typed", TYPED))
    for failure in ERRORS
    for place in ("member", "client", "blocking")
    if (calls := {name: call for name, call in all_calls.items() if can_fail(name, failure, place)})
]


async def add_fault(node: raftfast.Node[Any], failure: str) -> None:
    member = engine_of(node).member
    if failure.endswith(("unsent", "full")):
        vars(member.proposals.pace)["next_entry"] = lambda: 0
        member.proposals.pending.answered_at -= node.config.node_timeout  # the outage is not new
    if failure.endswith("full"):
        member.proposals.intake.max_count = MAX_PENDING
        for _ in range(MAX_PENDING):
            node.submit(b"").add_done_callback(lambda done: done.exception())
    if failure.endswith(", sent"):
        vars(member.proposals.pace)["next_entry"] = lambda: 1000
        vars(member.barriers)["serve"] = lambda *indexes: None
        vars(member.applier)["run"] = lambda now, is_time_up: False
    if failure.startswith(("dropped", "unknown outcome")):
        object.__setattr__(member.config, "patience", 4 * SOON)
    if failure == "no space":
        member.proposals.calls.refuse_for_space("the disk is full")
        vars(member.proposals.calls)["refuse_for_space"] = lambda why: None
    if failure == "closed before":
        await node.abort()


def garbage_of_calls() -> list[str]:
    """Collects the garbage, and names what it had of calls. That includes errors which no caller has seen."""
    kinds = (raftfast.RaftError, SoldOut, raftfast.TransactionDict)
    found = [(weakref.ref(each), type(each).__name__) for each in gc.get_objects() if issubclass(type(each), kinds)]
    gc.collect()
    return [name for weak, name in found if weak() is None]


@pytest.fixture
def thread() -> Iterator[LoopThread]:
    """Runs a loop, with the garbage collector off."""
    made = LoopThread(None, partial(asyncio.sleep, 0), partial(asyncio.sleep, 0))
    made.start()
    logging.disable()  # pytest keeps each record, with its error
    gc.freeze()
    gc.disable()
    yield made
    gc.enable()
    gc.unfreeze()
    logging.disable(logging.NOTSET)
    made.stop()


@pytest.mark.parametrize(("calls", "failure", "place"), CASES)
def test_failed_call_needs_no_garbage_collection(
    thread: LoopThread, tmp_path: Path, calls: dict[str, Call], failure: str, place: str
) -> None:
    is_raw = calls.keys() <= RAW.keys()
    unhandled: list[dict[str, Any]] = []

    def state() -> dict[str, Any]:
        return {"state_machine": Journal()} if is_raw else {"state": Shop()}

    async def fail(node: raftfast.Node[Any], threads: ThreadPoolExecutor) -> dict[str, Caller]:
        loop = asyncio.get_running_loop()
        used = blocking.Node.over(node, thread) if place == "blocking" else node
        callers = {name: Caller(used, failure) for name in calls}
        running = [
            loop.run_in_executor(threads, caller.run_in_thread, calls[name])
            if caller.is_thread
            else loop.create_task(caller.run(calls[name]))
            for name, caller in callers.items()
        ]
        await until(lambda: all(caller.is_ready for caller in callers.values()))
        await add_fault(node, failure)
        for caller in callers.values():
            caller.may_go.set()
        await until(lambda: not any(caller.is_ready for caller in callers.values()))
        await asyncio.sleep(0.01)
        if failure.startswith("cancelled"):
            for task in running:
                task.cancel()
        elif failure.startswith("closed,"):
            await node.abort()
        await asyncio.wait(running, timeout=PATIENCE)
        for _ in range(10):  # the tasks that served a call end in the next steps of the loop
            await asyncio.sleep(0)
        return callers

    async def main(threads: ThreadPoolExecutor) -> None:
        asyncio.get_running_loop().set_exception_handler(lambda loop, context: unhandled.append(context))
        async with site(tmp_path, 1, each=state) as made:
            node = await made.client(**state()) if place == "client" else made.members[0]
            if is_raw:
                await node.propose(b"opens the session of the node")
            else:
                for name in ("first", "second", "third", "fourth", "fifth"):
                    await node.queue(name, str).put("job")
                await node.call_many([Shop.sell.call("agrees on the program")], return_exceptions=True)
            gc.collect()
            callers = await fail(node, threads)

            assert [name for name, each in callers.items() if each.locals] == []
            assert garbage_of_calls() == []
            kinds = {each.kind for each in callers.values()}
            assert failure.startswith("dropped") or kinds - {raftfast.Dropped}
            for name, caller in callers.items():
                assert caller.error is not None, name
                expected = (ERRORS[failure], SoldOut) if name.endswith("after error") else ERRORS[failure]
                assert issubclass(caller.kind, expected), f"{name}: {caller.kind}"
                assert len(caller.error.stack) > 1, name
                if caller.kind is raftfast.CommandFailed:
                    assert caller.error.__cause__.stack[-1].name in ("apply", "sell"), name
            async with asyncio.timeout(PATIENCE / 3):  # unsent commands leave their queue at the next heartbeat
                await until(lambda: not any(each.commands for each in callers.values()))

    with ThreadPoolExecutor(len(calls)) as threads:
        thread.run(main(threads))
    assert not unhandled
