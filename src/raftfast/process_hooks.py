"""Holds raftfast's places among the hooks for the exit and for forks, although the node is imported later.

Python calls hooks by the order of their registration. A hook that a program registers after `import raftfast` may use a
node. So in a forked child it must run after those of raftfast, and at the exit before them.
"""

import atexit
import os
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from importlib import import_module

IMPORTED_AT = time.time()
"""A file of the program that has changed after this time may differ from its loaded module."""

AT_EXIT: list[Callable[[], object]] = []
IN_FORKED_CHILD: list[Callable[[], object]] = []


def register() -> None:
    """Call it once, when the package is imported."""
    atexit.register(_call_all, AT_EXIT)
    os.register_at_fork(after_in_child=partial(_call_all, IN_FORKED_CHILD))
    # The pools register their hook when they are imported, and Python refuses that once the main thread has ended.
    # `last_calls` also relies on this order.
    import_module("concurrent.futures.thread")
    # These hooks run in reverse order. `logging` locks itself in its own, and an import may ask it for a logger.
    import_module("logging")
    os.register_at_fork(before=_finish_imports)


def _finish_imports() -> None:
    """Waits while another thread loads a part of raftfast. A child would wait for that thread for ever."""
    for name in list(sys.modules):
        if name.startswith("raftfast.") and sys.modules.get(name) is not None:
            import_module(name)


def _call_all(hooks: list[Callable[[], object]]) -> None:
    """Calls the hooks in order. An error of one does not skip the others."""
    with ExitStack() as stack:
        for hook in reversed(hooks):
            stack.callback(hook)
