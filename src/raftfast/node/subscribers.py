"""The listeners to a node's events. Each has its own queue, so a slow listener does not delay the others."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from raftfast.core.member import Event

__all__ = ["Subscribers"]

_EVENTS_KEPT = 1024


class Subscribers:
    """The current listeners. `len()` returns their number."""

    def __init__(self) -> None:
        self._queues: set[asyncio.Queue[Event | None]] = set()
        self._ended = False

    def __len__(self) -> int:
        return len(self._queues)

    def tell(self, event: Event | None) -> None:
        """Passes an event to all listeners. None ends their iteration."""
        for queue in self._queues:
            if queue.full():
                queue.get_nowait()
            queue.put_nowait(event)

    def end(self) -> None:
        """Ends the iteration of all current and future listeners. Idempotent."""
        self._ended = True
        self.tell(None)

    async def listen(self) -> AsyncIterator[Event]:
        """Yields events from the first iteration step until the end.

        A listener that falls behind misses the oldest events.
        """
        if self._ended:
            return
        queue: asyncio.Queue[Event | None] = asyncio.Queue(_EVENTS_KEPT)
        self._queues.add(queue)
        try:
            while (event := await queue.get()) is not None:
                yield event
        finally:
            self._queues.discard(queue)
