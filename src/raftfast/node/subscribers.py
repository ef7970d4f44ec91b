"""The listeners to a node's events. Each has its own queue, so a slow listener does not delay the others."""

import asyncio
from typing import Self
from weakref import WeakSet

from raftfast.core.member import Event

_EVENTS_KEPT = 1024


class Subscribers:
    """The current listeners."""

    def __init__(self) -> None:
        self._queues = WeakSet[asyncio.Queue[Event | None]]()
        """Weak, because a listener that is dropped without `aclose` must leave too."""
        self._ended = False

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

    def listen(self) -> Events:
        return Events(self)


class Events:
    """An async iterator over the events from its first step until the end. It survives a cancelled wait.

    A listener that falls behind misses the oldest events.
    """

    def __init__(self, subscribers: Subscribers) -> None:
        self._subscribers = subscribers
        self._queue: asyncio.Queue[Event | None] | None = None
        self._is_over = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        if self._is_over or (self._queue is None and self._subscribers._ended):
            raise StopAsyncIteration
        if self._queue is None:
            self._queue = asyncio.Queue(_EVENTS_KEPT)
            self._subscribers._queues.add(self._queue)
        event = await self._queue.get()
        if event is None:
            await self.aclose()
            raise StopAsyncIteration
        return event

    async def aclose(self) -> None:
        """Stops listening."""
        self._is_over = True
        if self._queue is not None:
            self._subscribers._queues.discard(self._queue)
