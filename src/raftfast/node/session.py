"""Sessions, which apply each command exactly once even if it is sent several times.

The replicated session table detects repeated commands. This module numbers them, and sends undecided ones again.
"""

from __future__ import annotations

import asyncio
import copy
import functools
import os
from collections.abc import Callable, Iterable
from types import TracebackType
from typing import Any, Self

from raftfast.core.replication.proposals import ClientSession, Proposals, SessionOver
from raftfast.durations import Duration, checked_timeout
from raftfast.errors import Busy, Dropped, Expired, ProposalTimeout, RaftError, TimedOut
from raftfast.hot import batch
from raftfast.runtime.engine import Engine
from raftfast.runtime.tasks import start_task

__all__ = ["Session", "error_of_many", "gave_up"]


def gave_up(timeout: float | None, sent: bool) -> TimedOut:
    """Returns the error for a proposal whose `timeout` is over.

    `sent` says whether any command may still take effect.
    """
    if sent:
        return ProposalTimeout(f"not decided within {timeout} seconds; it may still take effect")
    return TimedOut(f"no room within {timeout} seconds; nothing was sent")


def error_of_many(error: RaftError, errors: list[BaseException | None]) -> RaftError:
    """Returns the error of a call with several commands, which may take effect if one of them may.

    `errors` has the error of each command, or None if it was applied.
    """
    if error.may_take_effect or not any(getattr(each, "may_take_effect", True) for each in errors):
        return error
    return copy.copy(error).once_sent(True)  # a copy, because other callers may have got the same object


class Session:
    """Applies each command exactly once, even if it has to be sent again (PROTOCOL 6.3). Returned by `Node.session()`::

        async with node.session() as session:
            await session.propose(b"...")

    Several commands may be pending at the same time, up to `Config.session_window`.
    """

    def __init__(self, running: Callable[[], Engine], window: int, client_id: str) -> None:
        """`running` returns the node's engine, or raises NodeClosed."""
        self._running = running
        self._window = window
        self._client = ClientSession(client_id)
        """Numbers the commands."""
        self._opened = self._client
        """Names them. It is replaced if the cluster closes the session."""
        self._pid = os.getpid()
        self._sequence_freed = asyncio.Event()

    async def __aenter__(self) -> Self:
        await self._decide(0, b"", True, set())
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Does nothing: the session can still be used afterwards.

        The cluster drops unused sessions when it needs room for new ones. The next command then opens it again.
        """

    async def propose(self, command: bytes, *, timeout: Duration | None = None, wait: bool = False) -> bytes | None:
        """Proposes a command and returns the state machine's answer. Sends the command again until it is decided.

        - `timeout`: seconds after which to give up. Raises `ProposalTimeout` if the command may still take effect, and
          `TimedOut` if it was never sent.
        - `wait`: if too many commands are pending in the session or node, wait for room instead of raising `Busy`.

        Raises UnknownOutcome if the cluster has dropped the session, and the command may have been applied before.
        """
        batch.measure(command)
        sent: set[int] = set()
        timeout = checked_timeout("timeout", timeout)
        try:
            async with asyncio.timeout(timeout):
                sequence = await self._take_sequence(wait)
                try:
                    return await self._decide(sequence, command, wait, sent)
                finally:
                    self._free_sequence(sequence)
        except TimeoutError:
            raise gave_up(timeout, bool(sent)) from None

    async def propose_many(self, commands: Iterable[bytes], *, timeout: Duration | None = None) -> list[bytes | None]:
        """Proposes several commands at the same time and returns their answers in order. Waits for room if necessary.

        Waits until all commands are decided, then raises the first error, if any. If a command is invalid (TypeError,
        EntryError), none is proposed. `timeout` works as in `propose`, for all commands together.
        """
        commands = list(commands)
        for command in commands:
            batch.measure(command)
        calls: list[asyncio.Task[bytes | None]] = []
        sent: set[int] = set()
        timeout = checked_timeout("timeout", timeout)
        try:
            async with asyncio.timeout(timeout):
                for command in commands:
                    sequence = await self._take_sequence(wait=True)
                    call = start_task(self._decide(sequence, command, True, sent))
                    call.add_done_callback(functools.partial(self._on_call_ended, sequence))
                    calls.append(call)
                await asyncio.gather(*calls, return_exceptions=True)
        except TimeoutError:
            raise gave_up(timeout, bool(sent)) from None
        finally:
            for call in calls:
                call.cancel()
        try:
            return [call.result() for call in calls]
        except RaftError as error:
            raise error_of_many(error, [call.exception() for call in calls]) from error.__cause__

    async def _take_sequence(self, wait: bool) -> int:
        while not self._client.has_window(self._window):
            if not wait:
                raise Busy(f"{self._window} commands of this session are pending: wait for an answer first")
            await self._sequence_freed.wait()
        return self._client.take_sequence()

    def _free_sequence(self, sequence: int) -> None:
        self._client.done(sequence)
        self._sequence_freed.set()
        self._sequence_freed.clear()

    def _on_call_ended(self, sequence: int, call: asyncio.Task[bytes | None]) -> None:
        """Frees the command's number.

        A done callback, because a task that is cancelled before its first step runs no `finally`.

        Also retrieves the task's exception, so that asyncio does not warn about it if the caller has given up.
        """
        self._free_sequence(sequence)
        _ = call.cancelled() or call.exception()

    def _open_again(self, engine: Engine) -> None:
        self._pid = os.getpid()
        self._opened = ClientSession(engine.member.new_session_id())
        engine.member.proposals.add_session(self._opened, 0, b"", None, engine.loop.time())

    async def _decide(self, sequence: int, command: bytes, wait: bool, sent: set[int]) -> bytes | None:
        """Sends a command until it is decided. `sent` collects the numbers of commands that may be in a log."""
        size = batch.measure(command)
        earlier = False  # whether an earlier copy may be in a log and still take effect
        opened = self._opened
        while True:
            try:
                engine = self._running()
                if self._pid != os.getpid():  # the parent goes on with the same numbers
                    self._open_again(engine)
                opened = opened if earlier else self._opened  # a second copy must have the same identity
                proposals = engine.member.proposals
                future: asyncio.Future[bytes | None] = engine.loop.create_future()

                def add(
                    now: float, proposals: Proposals = proposals, opened: ClientSession = opened, future: Any = future
                ) -> None:
                    proposals.add_session(opened, sequence, command, future, now)
                    sent.add(sequence)

                now = engine.loop.time()
                proposals.admit(future, 1, size, add, now, wait=wait or earlier)
                engine.schedule()
                return await future
            except SessionOver:
                if earlier:
                    raise
                if opened is self._opened:
                    self._open_again(self._running())
            except Expired:
                earlier = True  # sending it again is safe: it has the same number
            except Dropped:
                if not earlier:
                    sent.discard(sequence)
            except RaftError as error:
                error.may_take_effect = error.may_take_effect or earlier
                raise
