"""The blocking nodes of this process, as the rules for the exit and for gunicorn see them."""

from __future__ import annotations

import weakref
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any, Protocol

from raftfast.config import Config


class Owner(Protocol):
    """The `blocking.Node` itself."""

    def close(self) -> None: ...


class _Thread(Protocol):
    """See `LoopThread`."""

    owner: object
    calls_end_at: float

    @property
    def running(self) -> bool: ...
    @property
    def is_loading(self) -> bool: ...
    def run(self, work: Coroutine[Any, Any, None]) -> None: ...
    def call(self, function: Callable[[], None]) -> None: ...
    def call_soon(self, function: Callable[[], object]) -> None: ...
    def note_exit(self) -> None: ...
    def end_waits(self) -> None: ...
    def end(self) -> None: ...
    def join(self, timeout: float) -> None: ...
    def stop(self) -> None: ...


class _Run(Protocol):
    """See `Run`."""

    @property
    def is_working(self) -> bool: ...
    @property
    def is_member(self) -> bool: ...
    @property
    def has_background_work(self) -> bool: ...
    def leave_work_to_children(self) -> None: ...
    def work_in_child(self) -> None: ...
    async def stop_background_work(self) -> None: ...
    async def store_last_state(self, patience: float) -> None: ...
    async def close(self) -> None: ...


@dataclass(eq=False)
class Hosted:
    """A node in a thread of its own. This object does not keep the `blocking.Node` alive, but the thread does."""

    owner: weakref.ref[Owner]
    usual_close: object
    """The function `blocking.Node.close`."""
    thread: _Thread
    run: Callable[[], _Run]
    """Returns the present run. A fork replaces it."""
    mode: str
    config: Config
    is_started_by_fork: bool = False
    """Whether this is a worker of gunicorn in which the node has connected, before the program has called `start`."""

    @property
    def has_own_close(self) -> bool:
        """Whether the program has replaced the node's `close`, as a subclass may."""
        owner = self.owner()
        return owner is not None and getattr(owner.close, "__func__", None) is not self.usual_close


STARTED: weakref.WeakSet[Hosted] = weakref.WeakSet()
"""The started nodes. Each stays in this set at least until it is closed."""
