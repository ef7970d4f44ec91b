"""Keeps the end of a lock or job behind the typed calls that wait for the agreement on the schema.

The node sends its commands in order. But these calls are no commands yet, because the agreement decides their form.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

from raftfast.errors import Dropped
from raftfast.runtime.facts import NodeFacts


class WaitingCalls:
    """The typed calls of this process that wait for the agreement."""

    _facts: NodeFacts

    def __init__(self) -> None:
        self.ends: set[asyncio.Future[None]] = set()
        """A future for each call. It is done once the call is proposed or has failed. Others may only read this."""

    @contextmanager
    def waiting(self, facts: NodeFacts) -> Iterator[None]:
        """Counts a call while the block runs. The task must propose its command before it waits again."""
        self._facts = facts
        end = facts.loop.create_future()
        self.ends.add(end)
        try:
            yield
        finally:
            self.ends.remove(end)
            if not facts.loop.is_closed():  # else the collector ends a task that its loop has left behind
                end.set_result(None)

    async def until_proposed(self) -> None:
        """Waits for the calls that wait now. Raises Dropped if that takes 3 T, and the node is not ready then."""
        pending = self.ends.copy()
        while pending:
            _, pending = await asyncio.wait(pending, timeout=self._facts.config.proposal_timeout)
            if pending and not self._facts.is_ready:
                raise Dropped("the command was not sent: earlier calls wait for the agreement on the schema")

    def then[T](self, send: Callable[[], Awaitable[T]]) -> Awaitable[T]:
        """Calls `send` after `until_proposed`, or at once if no call waits."""
        return self._send_later(send) if self.ends else send()

    async def _send_later[T](self, send: Callable[[], Awaitable[T]]) -> T:
        await self.until_proposed()
        return await send()
