"""Proposes typed commands, lists of commands, and commands that wait or that free disk space.

`Node.submit` does not come here in the usual case. It calls the member's intake directly.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from raftfast.errors import Busy, CommandFailed, RaftError, StorageError
from raftfast.runtime.engine import Engine

from .session import error_of_many, gave_up

__all__ = ["Proposer"]


class Proposer:
    """Proposes commands for one node. `running` returns the node's engine, or raises NodeClosed."""

    def __init__(self, running: Callable[[], Engine]) -> None:
        self._running = running

    def submit_typed(self, prefix: bytes, command: bytes) -> asyncio.Future[bytes | None]:
        """Proposes a command of typed state, like `Node.submit`. If too much is pending, the command waits."""
        command = prefix + command
        try:
            try:
                future: asyncio.Future[bytes | None] = self._running().member.proposals.intake.submit(command)
                return future
            except StorageError as error:
                return self.submit_despite_low_disk(command, error)
        except Busy:
            return self.enqueue([command], as_list=False)[0]

    def submit_despite_low_disk(self, command: bytes, error: StorageError) -> asyncio.Future[bytes | None]:
        """Proposes a command although disks are almost full, if it may use the reserve. Raises `error` otherwise."""
        engine = self._running()
        if not engine.member.frees_disk_space(command):
            raise error
        future: asyncio.Future[bytes | None] = engine.loop.create_future()
        engine.member.proposals.enqueue_despite_low_disk(future, command)
        return future

    async def propose_typed(self, commands: list[bytes]) -> list[bytes | CommandFailed | None]:
        """Does what `Node.propose_many` says, but a failed command has its error in the place of its answer."""
        return await self._propose(commands, None, lambda results: results)

    async def propose_many(self, commands: list[bytes], timeout: float | None = None) -> list[bytes | None]:
        """Does what `Node.propose_many` says."""
        return await self._propose(commands, timeout, _answers)

    async def _propose(
        self, commands: list[bytes], timeout: float | None, answers: Callable[[list[Any]], list[Any]]
    ) -> list[Any]:
        futures = self.enqueue(commands, as_list=True)
        proposals = self._running().member.proposals
        if timeout is None and len(futures) == 1:  # nearly always; `wait` would take one more step of the event loop
            return answers(await futures[0])
        try:
            async with asyncio.timeout(timeout):
                await asyncio.wait(futures) if futures else None
        except TimeoutError:
            waited = [proposals.give_up_waiting(future) for future in futures]
            raise gave_up(timeout, not all(waited)) from None
        finally:
            for future in futures:
                if not future.done():
                    future.cancel()
                elif not future.cancelled():
                    future.exception()
        try:
            return [answer for future in futures for answer in answers(future.result())]
        except RaftError as error:
            raise error_of_many(error, [future.exception() for future in futures]) from error.__cause__

    def enqueue(self, commands: list[bytes], *, as_list: bool) -> list[asyncio.Future[Any]]:
        """Proposes commands, which wait while too much is pending.

        Returns a future for each part that is proposed together. All or none.
        """
        engine = self._running()
        proposals = engine.member.proposals
        now = engine.loop.time()
        futures = []
        for part, size in proposals.intake.cut(commands):
            future = engine.loop.create_future()
            proposals.enqueue(future, part, size, now, as_list=as_list)
            futures.append(future)
        return futures


def _answers(results: list[Any]) -> list[bytes | None]:
    """Returns the results of a list of commands, or raises the first one that is an error."""
    if any(issubclass(kind, Exception) for kind in set(map(type, results))):  # faster than a look at each result
        raise next(result for result in results if isinstance(result, Exception))
    return results
