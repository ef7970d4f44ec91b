"""The node for threads, and its sessions.

A method with typed state asks the inner node first. So a raw node raises ConfigError before it uses a lazy name.
"""

import asyncio
import contextlib
import functools
import os
import weakref
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from contextlib import AbstractContextManager
from datetime import date, time, tzinfo
from types import TracebackType
from typing import Any, Literal, Self, TypeForm, Unpack, overload

from raftfast import node as _node
from raftfast.config import Config
from raftfast.core.metadata.view import ClusterView
from raftfast.durations import Duration
from raftfast.errors import NodeClosed, ProposalTimeout, TimedOut
from raftfast.node import cluster_calls, session
from raftfast.node.internals import background_of, check_typed, load_in_child, run_of
from raftfast.node.node import overridable_property
from raftfast.node.process import signals
from raftfast.node.settings.arguments import NodeOptions
from raftfast.node.settings.environment import with_environment
from raftfast.node.settings.secret_frames import hides_variables
from raftfast.node.threads import gunicorn, last_calls
from raftfast.node.threads.hosted import Hosted
from raftfast.node.threads.loop_thread import LoopThread
from raftfast.runtime.lease_context import NO_LEASE
from raftfast.runtime.pubsub import Message
from raftfast.runtime.threads import DaemonWorker
from raftfast.status import Status
lazy from raftfast.typed.api import BlockingState as State
lazy from raftfast.typed.api import Call, Transaction, every

from .wrappers import Stream, Wrapper, iterates, waits
lazy from .containers import (
    Job,
    Lease,
    Lock,
    SharedCounter,
    SharedDict,
    SharedQueue,
    SharedSet,
    singleton,
    transaction_block,
)


class Session(Wrapper[session.Session]):
    """A session, like `raftfast.Session`. Several threads may use it at the same time."""

    propose = waits(session.Session.propose)
    propose_many = waits(session.Session.propose_many)

    def __enter__(self) -> Self:
        waits(session.Session.__aenter__)(self)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._thread.run(self._inner.__aexit__(kind, error, trace))


class ValkeyCluster(Wrapper[cluster_calls.ValkeyCluster]):
    """The calls that run a cluster of Valkey-compatible servers. Returned by `Node.valkey`."""

    add_slots = waits(cluster_calls.ValkeyCluster.add_slots)
    del_slots = waits(cluster_calls.ValkeyCluster.del_slots)
    move_slots = waits(cluster_calls.ValkeyCluster.move_slots)
    open_slot = waits(cluster_calls.ValkeyCluster.open_slot)
    replicate = waits(cluster_calls.ValkeyCluster.replicate)
    failover = waits(cluster_calls.ValkeyCluster.failover)
    announce = waits(cluster_calls.ValkeyCluster.announce)


class Node[S: State | None = Any](Wrapper[_node.Node[Any]]):
    """A node for threads. Use it as a context manager, or call `start()` and `close()`::

        with blocking.Node("data", state=Visits()) as node:  # a cluster needs `peers` and `secret_file`
            node.state.add(5)

    Takes the arguments of `raftfast.Node` and raises the same errors. All methods are thread-safe.
    The node runs in its own thread, which also applies the commands of `state`.

    - `state`: an instance of a `blocking.State` subclass, so that type checkers know that commands need no `await`.
    - `loop_factory`: creates the event loop, for example `uvloop.new_event_loop`.

    A process that is forked after `start()` can't use a member: every call raises NodeClosed there. In the modes
    `"client"` and `"auto"`, its first call or local read connects again, and waits until the state is loaded. That wait
    obeys `timeout`, and raises TimedOut if no member serves the process for three election timeouts. The next call
    then tries again. The workers of gunicorn connect at once and do the background work in place of its master, unless
    `background_work` is off.
    """

    @hides_variables
    def __init__(
        self,
        directory: str | os.PathLike[str] | None = None,
        *,
        loop_factory: Callable[[], asyncio.AbstractEventLoop] | None = None,
        state: S = None,  # type: ignore[assignment]  # None: the node has no typed state
        **options: Unpack[NodeOptions],
    ) -> None:
        """`options` are the keyword arguments of `raftfast.Node`. Raises the same errors."""
        inner = _node.Node(directory, state=state, **options)
        run_of(inner).new_worker = DaemonWorker  # it may serve after the main thread, and the exit closes it
        self._shares_thread = False
        load = None if inner.mode == "member" else functools.partial(load_in_child, inner)
        thread = LoopThread(loop_factory, inner.start, inner.abort, load_in_child=load)
        refuse = inner.on_inherited_read

        def on_inherited_read() -> None:
            thread.load_in_child()
            if not thread.running:
                refuse()

        inner.on_inherited_read = on_inherited_read
        thread.owner = self  # the hooks for forks and for the exit must find a node that the program has dropped
        run = functools.partial(run_of, inner)
        self._hosted = Hosted(weakref.ref(self), _USUAL_CLOSE, thread, run, inner.mode, inner.config)
        self._begin(thread, inner)

    @staticmethod
    @hides_variables
    def from_env[N: State | None = Any](
        directory: str | os.PathLike[str] | None = None,
        *,
        state: N = None,  # type: ignore[assignment]
        **options: Unpack[NodeOptions],
    ) -> Node[N]:
        """Creates a node from environment variables, like `raftfast.Node.from_env`."""
        return Node(**with_environment(directory, options), state=state)

    @classmethod
    def over(cls, node: _node.Node[Any], thread: LoopThread) -> Self:
        """Wraps a started node whose thread other nodes use too. Closing the wrapper does not end the thread."""
        self = cls.__new__(cls)
        self._shares_thread = True
        self._begin(thread, node)
        return self

    def _begin(self, thread: LoopThread, inner: _node.Node[Any]) -> None:
        super().__init__(thread, inner)
        if inner.state is not None:
            inner.state.called_by(lambda work: thread.run(work, ProposalTimeout))

    # ------------------------------------------------------------------ life

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def start(self) -> None:
        """Starts the node. Waits until it is ready, if it has `peers` or is a cluster of its own.

        Raises the same errors as `raftfast.Node.start`. The node runs until it is closed, even if the program no longer
        refers to it. It is closed at the latest when the main thread ends. But if the program has only kept containers
        of the node by then, threads and exit handlers can call these for up to 8 more seconds.

        After this call, SIGTERM raises SystemExit in the main thread, unless the process handles SIGTERM itself.
        """
        if self._shares_thread:
            raise NodeClosed("a node can be started only once: create a new one")
        hosted = self._hosted
        last_calls.end_at_exit(hosted)
        signals.exit_by_term()
        if hosted.is_started_by_fork:  # a worker may call this itself, even after its background work has begun
            hosted.is_started_by_fork = False
            if not self._thread.is_loading and self._thread.running:
                return
        gunicorn.before_start(hosted)
        self._thread.start()

    def close(self) -> None:
        """Stops the node gracefully: hands leadership over, stores the state, and ends all waiting calls.

        Idempotent. In a signal handler, it can hang if the interrupted code holds a lock of Python, such as that of
        `logging`. Don't leave it to the garbage collector: that may run in a thread for which this call waits.
        """
        if self._thread.running:
            try:
                with contextlib.suppress(NodeClosed):  # another thread has closed it
                    self._thread.run(self._inner.close())
            finally:
                if not self._shares_thread:
                    self._thread.stop()
        else:
            self._thread.cancel_restart()

    wait_failed = waits(_node.Node[Any].wait_failed, TimedOut)

    # ------------------------------------------------------------------ replicated state

    @property
    def state(self) -> S:
        """The state that was passed to the node as `state=`, or None.

        `node.state.add(5)` runs a command. `node.state.value` reads the local copy.
        """
        return self._inner.state  # type: ignore[no-any-return]

    @overload
    def call_many[T](self, calls: Iterable[Call[T]], *, return_exceptions: Literal[False] = False) -> list[T]: ...
    @overload
    def call_many[T](self, calls: Iterable[Call[T]], *, return_exceptions: bool) -> list[T | Exception]: ...
    def call_many[T](self, calls: Iterable[Call[T]], *, return_exceptions: bool = False) -> list[Any]:
        """Runs any number of commands of `state` in order, like `raftfast.Node.call_many`. Returns their results."""
        return self._thread.run(
            self._inner.call_many(list(calls), return_exceptions=return_exceptions), ProposalTimeout
        )

    def wait_for[R](self, condition: Callable[[], R | None]) -> R:
        """Waits until `condition()` is true, and returns its result, like `raftfast.Node.wait_for`.

        The condition runs in the node's thread, where no command is applied meanwhile. It must only read local data.
        """
        return self._thread.run(self._inner.wait_for(condition), TimedOut)

    def dict[T](self, name: str, kind: TypeForm[T]) -> SharedDict[T]:
        """Returns the replicated dict `name`, whose values have the type `kind`."""
        inner = self._inner.dict(name, kind)
        return SharedDict(self._thread, inner)

    def transaction(self, *, lease: Lease | Job[Any] | NO_LEASE = NO_LEASE) -> AbstractContextManager[Transaction]:
        """Changes keys of several dicts and adds jobs to queues atomically, like `raftfast.Node.transaction`.

        With `lease`, it is committed only while that lock or job is held, and raises LeaseLost otherwise.
        """
        check_typed(self._inner)
        return transaction_block(self._thread, self._inner.transaction, lease)

    def set[T](self, name: str, kind: TypeForm[T]) -> SharedSet[T]:
        """Returns the replicated set `name`, whose values have the type `kind`."""
        inner = self._inner.set(name, kind)
        return SharedSet(self._thread, inner)

    def counter(self, name: str) -> SharedCounter:
        """Returns the replicated counter `name`."""
        inner = self._inner.counter(name)
        return SharedCounter(self._thread, inner)

    def queue[T](self, name: str, kind: TypeForm[T]) -> SharedQueue[T]:
        """Returns the replicated queue `name`, whose items have the type `kind`.

        Each item goes to one worker, and to another one if that worker fails: see `SharedQueue.take`.
        """
        inner = self._inner.queue(name, kind)
        return SharedQueue(self._thread, inner)

    def lock(self, name: str, ttl: Duration = 10.0) -> Lock:
        """Returns the lock `name`, which one thread in the cluster can hold at a time::

            with node.lock("report") as lease:
                ...

        If the process that holds the lock dies, the lock becomes free after `ttl` seconds.
        """
        inner = self._inner.lock(name, ttl)
        return Lock(self._thread, inner)

    def singleton(
        self, name: str, work: Callable[[Lease], None], ttl: Duration = 10.0, *, once: str | date | None = None
    ) -> None:
        """Runs `work` on one member at a time. Call it on every member that may do the work.

        `work` can't be cancelled. It must call `lease.check()` regularly, which raises LeaseLost once another member
        may have taken over. `work` then starts again when it is this member's turn.

        Without `once`, the next member that waits in `singleton` runs the work again when it returns. With `once`, the
        work is then done for all members: `node.singleton("nightly report", report, once="2026-12-24")`.
        """
        lock = self.lock(name, ttl)
        singleton(lock, work, once)

    def every[Task: Callable[[], object] | Callable[[Lease], object]](
        self,
        period: Duration | None = None,
        *,
        at: str | time | None = None,
        tz: str | tzinfo | None = None,
        name: str | None = None,
        ttl: Duration = 10.0,
    ) -> Callable[[Task], Task]:
        """Makes one process of the cluster run a function for each period, like `raftfast.Node.every`.

        The function runs in a thread of its own, which can't be cancelled. If a second run must never begin beside it,
        let it take the `Lease` as its argument, and call `check()` before each step.
        """
        background = background_of(self._inner)
        lock = functools.partial(self._inner.lock, ttl=ttl)
        return every(background, lock, period, at, tz, name, functools.partial(Lease, self._thread))

    # ------------------------------------------------------------------ commands

    def submit(self, command: bytes) -> Future[bytes | None]:
        """Proposes a command and returns a future for the state machine's answer. Waits at `max_pending`.

        Cancelling the future stops the waiting, but the command may still take effect.
        """
        return self._thread.submit(self._inner.propose(command, wait=True))

    propose = waits(_node.Node[Any].propose)
    propose_many = waits(_node.Node[Any].propose_many)
    barrier = waits(_node.Node[Any].barrier, TimedOut)

    def session(self) -> Session:
        """Returns a session, in which each command is applied exactly once: `with node.session() as session`."""
        return Session(self._thread, self._read(self._inner.session))

    def call[R](self, function: Callable[[], R]) -> R:
        """Calls a function in the node's thread and returns its result. No command is applied meanwhile.

        Use it to read several values that must be consistent: `node.call(lambda: (node.state.a, node.state.b))`. The
        function must be fast, because it blocks the node.
        """
        return self._thread.call(function, ProposalTimeout)  # the function may have begun

    def _read[R](self, function: Callable[[], R]) -> R:
        return self._thread.call(function, TimedOut)

    # ------------------------------------------------------------------ Pub/Sub

    def publish(self, channel: str, data: bytes | str) -> int:
        """Sends a message to the subscribers of a channel on all members.

        Returns the number of subscribers on this node. Subscribers get a `str` as bytes in UTF-8.

        Messages are not stored: each arrives at most once.
        """
        return self.call(lambda: self._inner.publish(channel, data))

    def subscribe(self, channel: str, *channels: str) -> Iterator[Message]:
        """Subscribes to channels: `for channel, data in node.subscribe("news")`.

        A slow subscriber misses the oldest messages.
        """
        return Stream(self._thread, self._read(lambda: self._inner.subscribe(channel, *channels)))

    # ------------------------------------------------------------------ the cluster

    @property
    def valkey(self) -> ValkeyCluster:
        """The calls that run a cluster of Valkey-compatible servers."""
        return ValkeyCluster(self._thread, self._inner.valkey)

    meet = waits(_node.Node[Any].meet)
    forget = waits(_node.Node[Any].forget)
    add_voter = waits(_node.Node[Any].add_voter)
    del_voter = waits(_node.Node[Any].del_voter)
    compact = waits(_node.Node[Any].compact)
    save_backup = waits(_node.Node[Any].save_backup)
    reset = waits(_node.Node[Any].reset)
    transfer_leadership = waits(_node.Node[Any].transfer_leadership)

    # ------------------------------------------------------------------ status

    @property
    def config(self) -> Config:
        """The node's settings."""
        return self._inner.config

    @property
    def bus_port(self) -> int:
        """The peer port. If 0 was requested, the actual port after the start."""
        return self._inner.bus_port

    @property
    def node_id(self) -> str:
        """This node's id: 40 hex digits."""
        return self._read(lambda: self._inner.node_id)

    @property
    def ready(self) -> bool:
        """Whether this node can serve: it is an up-to-date member, follows a leader, and votes if it may."""
        try:
            return self._read(lambda: self._inner.ready)
        except NodeClosed:
            return False
        except TimedOut:
            if self._thread.is_loading:
                return False
            raise

    @overridable_property
    def overloaded(self) -> bool:
        """Whether a new command would wait noticeably, like `raftfast.Node.overloaded`. Reading it never waits."""
        return self._inner.overloaded

    @property
    def mode(self) -> str:
        """The mode that the node was given."""
        return self._inner.mode

    @property
    def is_member(self) -> bool:
        """Whether this process runs a member now. False on a client."""
        return self._read(lambda: self._inner.is_member)

    @property
    def is_leader(self) -> bool:
        """Whether this node leads its cluster.

        Not a lock: two nodes may both see True for a moment. Use `lock` or `singleton`.
        """
        return self._read(lambda: self._inner.is_leader)

    @property
    def leader(self) -> str | None:
        """The name of the leader, as in `members`. None if this node knows of no leader."""
        return self._read(lambda: self._inner.leader)

    @property
    def members(self) -> tuple[str, ...]:
        """The names of the members: their entries in `peers`, or else their peer addresses."""
        return self._read(lambda: self._inner.members)

    @property
    def cluster(self) -> ClusterView:
        """The current nodes, slots and shards, as a read-only copy."""
        return self._read(lambda: self._inner.cluster)

    @property
    def failure(self) -> BaseException | None:
        """The error that made the node fail, even after it was closed. None if it did not fail."""
        return self._inner.failure

    def status(self) -> Status:
        """Returns the node's current status."""
        return self._read(self._inner.status)

    def state_digest(self) -> str:
        """Returns a digest of cluster metadata and state machine.

        It is equal on members that have applied the same entries.
        """
        return self._read(self._inner.state_digest)

    events = iterates(_node.Node[Any].events)


_USUAL_CLOSE = Node.close
"""Looked up at import, because a program's tests may replace the name `Node` with a factory."""


def async_node_of(node: Node[Any]) -> _node.Node[Any]:
    """Returns the node that runs in the thread of a blocking one. For `metrics`; not public."""
    return node._inner
