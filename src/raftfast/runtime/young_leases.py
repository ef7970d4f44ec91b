"""One timer for all leases that have just begun. Most end early, and their own timers would be most of their cost."""

import asyncio
import math
from contextvars import Context
from typing import Protocol
from weakref import WeakKeyDictionary


class _Lease(Protocol):
    def _set_timers(self, sent: float) -> None: ...

    def _has_lapsed(self) -> bool: ...


class YoungLeases:
    """The leases of one run of a node that have no timers yet. All get theirs when the first of them needs one."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self.sent: dict[_Lease, float] = {}
        """When each lease was asked for. A lease adds and removes itself."""
        self.older = WeakKeyDictionary[_Lease, None]()
        """The leases that have got their timers. A lease removes itself."""
        self.due = math.inf
        """When the leases get their timers, by the node's `lease_clock`."""
        self._timer: asyncio.Handle | None = None

    def advance(self, due: float, now: float) -> None:
        """Sets an earlier `due`."""
        if self._timer is not None:
            self._timer.cancel()
        self.due = due
        # The timer serves all callers, so it must not pass the context variables of this one on.
        self._timer = self._loop.call_later(due - now, self._set_timers, context=Context())

    def _set_timers(self) -> None:
        leases = self.sent
        self.sent = {}
        self.due = math.inf
        for lease, sent in leases.items():
            self.older[lease] = None
            lease._set_timers(sent)
