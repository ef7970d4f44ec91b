"""Guards a copy of the state that no longer follows its cluster, such as the copy that a forked child inherits.

A local read is a plain attribute access. So the guard changes the object's class, and costs nothing at other times.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from raftfast.runtime.command_context import IS_UPDATING_STATE

__all__ = ["guard", "unguard", "unguarded"]

_RESTORING_THREADS = ("raftfast-state", "raftfast-disk")
_ORIGINAL = "__raftfast_original__"


def guard(copy: object, names: Collection[str], on_read: Callable[[], object]) -> None:
    """Calls `on_read` before each read of these attributes, except while the node updates the copy.

    `on_read` must raise, or wait until the copy is current. Does nothing if the object can't change its class.
    """
    unguard(copy)
    original = type(copy)

    def read(self: object, name: str) -> Any:
        if name in names and not _is_updating():
            on_read()
        return original.__getattribute__(self, name)

    def new(kind: type, *args: Any, **kwargs: Any) -> object:
        return original(*args, **kwargs)  # `restore` may create a second object for its initial values

    members = {"__slots__": (), "__getattribute__": read, "__new__": new, _ORIGINAL: original}
    with suppress(TypeError):
        object.__setattr__(copy, "__class__", type(original.__name__, (original,), members))


def _is_updating() -> bool:
    return IS_UPDATING_STATE.get() or threading.current_thread().name.startswith(_RESTORING_THREADS)


@contextmanager
def unguarded() -> Iterator[None]:
    """Lets this thread read guarded copies, while it puts a new state in their place."""
    token = IS_UPDATING_STATE.set(True)
    try:
        yield
    finally:
        IS_UPDATING_STATE.reset(token)


def unguard(copy: object) -> None:
    """Undoes `guard`. Idempotent."""
    original = vars(type(copy)).get(_ORIGINAL)
    if original is not None:
        object.__setattr__(copy, "__class__", original)
