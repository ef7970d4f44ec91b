"""Computes `Node.state_digest` on the event loop. The machine's `compared_part` says what it covers."""

import asyncio
import hashlib
import math
import threading
import time
from collections.abc import Iterator
from concurrent import futures
from contextlib import closing

from raftfast.core.member import Member
from raftfast.core.metadata.snapshot_format import node_lines
from raftfast.machine_calls import Pieces, SnapshotCalls, take_snapshot
from raftfast.runtime.tasks import running_loop
from raftfast.statemachine import LeveledMachine, has_user_snapshot

_POLL_SECONDS = 0.001


def digest_steps(member: Member, *, is_read_at_once: bool = False) -> Iterator[str]:
    """Computes a digest of the current cluster metadata and state machine in steps.

    Yields an empty text after each piece of state, and the digest last: 40 hex digits. If another digest, or a result
    that may use a copy on `self`, is still being read, the first steps wait for that. The digest is then that of the
    state after them.

    Any thread may take the steps. The node takes them too, so that a slow caller holds up no compaction. It takes none
    if the digest `is_read_at_once`.
    """
    if not has_user_snapshot(member.state_machine):  # the results of raftfast's own machines share nothing
        return _Digest(member, None, is_read_at_once).steps()
    calls = member.snapshot_calls
    if _is_in_use(calls):
        return _steps_after_others(member, is_read_at_once, running_loop())
    return _Digest(member, calls, is_read_at_once).steps()


def _is_in_use(calls: SnapshotCalls) -> bool:
    # A wait for a worker blocks the event loop for as long as the disk needs. Only a shared copy is worth that.
    return any(each.is_lazy and (each.may_share or each in calls.digests) for each in calls.open_results)


def _steps_after_others(member: Member, is_read_at_once: bool, loop: asyncio.AbstractEventLoop | None) -> Iterator[str]:
    """Waits for the open result as long as it gives pieces. It may be waiting for the event loop, which this blocks.

    `loop` is the event loop on which the digest was asked for.
    """
    calls = member.snapshot_calls
    count = None
    deadline = 0.0
    while _is_in_use(calls):
        if calls.step_digest(math.inf) or count != calls.read_count:
            count = calls.read_count
            deadline = time.monotonic() + member.config.node_timeout / 2
        elif time.monotonic() < deadline:
            time.sleep(_POLL_SECONDS)
        else:
            for pieces in calls.open_results:
                pieces.is_lazy = False  # so that a disk that hangs does not delay each later digest too
        yield ""
    if loop is not None and loop.is_running() and loop is not running_loop():
        # In this thread, `snapshot` would run beside `apply`. A loop that does not answer is waiting for this thread.
        begun: futures.Future[Iterator[str]] = futures.Future()
        loop.call_soon_threadsafe(_begin, member, begun)
        if futures.wait([begun], member.config.node_timeout).done or not begun.cancel():
            yield from begun.result()
            return
    yield from _Digest(member, calls, is_read_at_once).steps()


def _begin(member: Member, begun: futures.Future[Iterator[str]]) -> None:
    # The future of `run_coroutine_threadsafe` could still be cancelled while a slow `snapshot` runs.
    if begun.set_running_or_notify_cancel():
        try:
            begun.set_result(digest_steps(member))
        except BaseException as error:
            begun.set_exception(error)
            if not isinstance(error, Exception):
                raise


class _Digest:
    """A digest of the state as it is now. Other snapshots wait for it if `calls` is given."""

    def __init__(self, member: Member, calls: SnapshotCalls | None, is_read_at_once: bool) -> None:
        lines = node_lines(member.state, with_stamps=False)  # an election changes no data
        self._hash = hashlib.sha1(lines, usedforsecurity=False)
        self._error: BaseException | None = None
        self._has_ended = False
        self._stepping = threading.Lock()
        self._thread: int | None = None
        """The thread that has taken the last step."""
        self._patience = member.config.node_timeout / 2
        self._taken_over_at: float | None = None
        """When another thread may go on with the steps. None if no other has asked since the last step."""
        self._digests = member.snapshot_calls.digests
        take = take_snapshot if calls is None else calls.take
        self._pieces = Pieces(()) if member.state_machine is None else take(member.state_machine)
        self._unread = self._read(member.state_machine)
        try:
            if self._pieces.is_live:
                self._pieces.freeze()
            while self._pieces.is_live:  # commands are applied between two steps
                self._step()
        except BaseException:  # such as the SystemExit of a signal handler
            self._end()
            raise
        if calls is not None and not is_read_at_once and not self._has_ended:
            self._digests[self._pieces] = self._step_for_caller

    def _read(self, machine: object) -> Iterator[bytes]:
        with closing(self._pieces):
            yield from machine.compared_part(self._pieces) if isinstance(machine, LeveledMachine) else self._pieces

    def _step(self) -> None:
        try:
            self._hash.update(next(self._unread))
        except StopIteration:
            self._end()
        except BaseException as error:  # it is for the caller, who may not be the one that does this step
            self._error = error
            self._end()
            if not isinstance(error, Exception):
                raise
        self._thread = threading.get_ident()
        self._taken_over_at = None

    def _step_for_caller(self, now: float) -> bool:
        """Takes a step, unless another thread is taking them. Returns whether it did.

        A piece in another thread may wait for the event loop. So the loop never waits for a step, and it takes over
        only after that thread has paused.
        """
        if not self._stepping.acquire(blocking=False):
            return False
        try:
            if self._taken_over_at is None:
                self._taken_over_at = now + self._patience
            if self._has_ended or (self._thread != threading.get_ident() and now < self._taken_over_at):
                return False
            self._step()
            return True
        finally:
            self._stepping.release()

    def _end(self) -> None:
        self._has_ended = True
        self._pieces.close()
        self._digests.pop(self._pieces, None)

    def steps(self) -> Iterator[str]:
        try:
            while not self._has_ended:
                with self._stepping:
                    if not self._has_ended:
                        self._step()
                yield ""
        finally:
            # The caller may have given up. If another thread is taking a step, the node reads the rest.
            if self._stepping.acquire(blocking=False):
                self._end()
                self._stepping.release()
        if self._error is not None:
            raise self._error
        yield self._hash.hexdigest()
