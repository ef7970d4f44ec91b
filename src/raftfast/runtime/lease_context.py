"""How a call names its lock or job: by an argument, or by its context. A node needs this without loading `typed`."""

from contextvars import Context, ContextVar, copy_context
from typing import Any

NO_LEASE = sentinel("NO_LEASE")
"""The default of `lease`. It is not None, which a failed `try_acquire` returns."""

ANCHORS: ContextVar[tuple[Any, ...]] = ContextVar("raftfast.anchors", default=())
"""An object for each open block, which is freed with the block's last context. `fences` in `typed` sets them."""


def context_for_node() -> Context:
    """Returns a copy of the current context, for a thread's call in the node's event loop.

    The loop's timers may keep it for long, so it does not count as a context of the thread's blocks.
    """
    context = copy_context()
    if ANCHORS.get():
        context.run(ANCHORS.set, ())
    return context
