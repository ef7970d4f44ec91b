"""The blocking nodes of this process, as the rules for the exit and for gunicorn see them."""

import weakref
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from raftfast.config import Config
from raftfast.node.run import Run

from .loop_thread import LoopThread


class Owner(Protocol):
    """The `blocking.Node` itself."""

    def close(self) -> None: ...


@dataclass(eq=False)
class Hosted:
    """A node in a thread of its own. This object does not keep the `blocking.Node` alive, but the thread does."""

    owner: weakref.ref[Owner]
    usual_close: object
    """The function `blocking.Node.close`."""
    thread: LoopThread
    run: Callable[[], Run]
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
