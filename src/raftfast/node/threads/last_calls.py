"""Ends the blocking nodes that still run when the main thread ends.

After that moment, Python joins pools and threads, and runs the exit handlers. All of them may still call a node.

A node that the program still refers to closes at once. Its threads may rely on NodeClosed to end.

A *dropped* node, of which the program has only kept a queue or another container, ends in three steps:

1. It stops its background work, and ends `get`, `take` and iterators. A member hands over and stores its state.
2. It serves all other calls for up to `_MAX_SECONDS`. A member stores no later state, because an exit handler may close
   what `apply` needs. Its log has these calls.
3. It closes after the last exit handler, or when that time is over.

One `shutdown_timeout` covers all steps, but each gets at least a node timeout.
"""

import asyncio
import atexit
import gc
import logging
import sys
import threading
import time
from contextlib import suppress

from raftfast.errors import RaftError
from raftfast.runtime.tasks import start_task

from .hosted import STARTED, Hosted, Owner

_MAX_SECONDS = 8.0
"""Seconds of last calls. A thread that polls uses them all, so a `shutdown_timeout` for long jobs must not add more."""

_CLOSE_TIMEOUTS = 6
"""Node timeouts by which `close` may exceed its deadline: each of its waits for the cluster gets at least one."""

_IS_FREE_THREADED = "t" in getattr(sys, "abiflags", "")

_log = logging.getLogger("raftfast.node")


def end_at_exit(node: Hosted) -> None:
    """Makes the exit end a node that is about to start, unless the program closes it before."""
    STARTED.add(node)


class _Dropped:
    """Leads a dropped node through its steps. The main thread calls the public methods; the others run in the loop."""

    def __init__(self, node: Hosted) -> None:
        self.thread = node.thread
        self._node = node
        self._deadline = time.monotonic() + node.config.shutdown_timeout
        self._closers: list[asyncio.Task[None]] = []

    @property
    def _seconds_left(self) -> float:
        return max(self._deadline - time.monotonic(), 0.0)

    def begin_to_store(self) -> None:
        self.thread.call_soon(self._start_storing)

    def wait_until_stored(self) -> None:
        async def wait() -> None:
            await self._storing

        with suppress(RaftError):
            self.thread.run(wait())

    def limit_last_calls(self) -> None:
        seconds = min(max(self._seconds_left, self._node.config.node_timeout), _MAX_SECONDS)
        if not self._node.run().is_working:  # a failed node that stays open would end the process with an error code
            seconds = 0.0
        self.thread.calls_end_at = time.monotonic() + seconds
        self.thread.call_soon(lambda: asyncio.get_running_loop().call_later(seconds, self._start_closing))

    def begin_to_close(self) -> None:
        self.thread.call_soon(self._start_closing)

    def wait_until_closed(self) -> None:
        """Has a limit, because `apply` may wait for something that an exit handler has stopped."""
        self.thread.join(self._seconds_left + _CLOSE_TIMEOUTS * self._node.config.node_timeout)
        if self.thread.running:
            _log.warning("the process ends before its node has closed: the log has all acknowledged writes")

    def _start_storing(self) -> None:
        self._storing = start_task(self._store())

    async def _store(self) -> None:
        run = self._node.run()
        await run.tasks.stop_work()
        self.thread.end_waits()
        await run.store_last_state(self._seconds_left)

    def _start_closing(self) -> None:
        self._closers.append(start_task(self._close()))

    async def _close(self) -> None:
        try:
            with suppress(RaftError):
                await self._node.run().close()
        finally:
            self.thread.end()


class _AfterExitHandlers:
    """Closes nodes when it is freed. Pass it to `atexit`, which frees all arguments after the last handler.

    Python does not document that, but offers no other way to run after a handler that was registered earlier, such as
    that of `logging`. No acknowledged write depends on it. If this object were freed too early, last calls would be
    refused. If it were freed too late, the nodes would end as in a crash.
    """

    def __init__(self, nodes: list[_Dropped]) -> None:
        self._nodes = nodes

    def __del__(self) -> None:
        if not sys.is_finalizing():  # otherwise the nodes' threads can't run any more
            running = [node for node in self._nodes if node.thread.running]
            for node in running:
                node.begin_to_close()
            for node in running:
                node.wait_until_closed()


def _sort_nodes() -> tuple[list[Owner], list[_Dropped]]:
    """Returns the nodes that close at once, and those that serve last calls."""
    kept: list[Owner] = []
    dropped: list[_Dropped] = []
    for node in list(STARTED):
        thread = node.thread
        if thread.running or thread.is_loading:
            thread.note_exit()
        if thread.running and not node.has_own_close:
            thread.owner = None  # frees the node, unless the program refers to it
            if _IS_FREE_THREADED and node.owner() is not None:
                gc.collect()  # otherwise only the thread that has created the node frees it, and that may be idle
        if (owner := node.owner()) is not None:
            kept.append(owner)
        elif thread.running:  # a subclass may just have closed it in `__del__`
            dropped.append(_Dropped(node))
    return kept, dropped


def _on_end_of_main_thread() -> None:
    kept, dropped = _sort_nodes()
    if dropped:
        atexit.register(id, _AfterExitHandlers(dropped))
    try:
        for node in dropped:
            node.begin_to_store()
        for node in dropped:
            node.wait_until_stored()
        for owner in kept:
            with suppress(RaftError):
                owner.close()
        for node in dropped:
            node.limit_last_calls()
    except BaseException:
        # After a signal, Python goes on with the exit handlers. No node may store its state beside them.
        for node in dropped:
            node.thread.stop()
        raise


# Python calls these hooks in reverse order, before it joins threads. `process_hooks` has registered that of the pools.
# So this one runs first, and ends a `get` for which a pool would wait for ever.
threading._register_atexit(_on_end_of_main_thread)  # type: ignore[attr-defined]
