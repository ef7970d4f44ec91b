"""Guards a copy of the state that does not follow its cluster: before the start, and in a forked child.

A local read is a plain attribute access. So the guard changes the object's class, and costs nothing at other times.
"""

import threading
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from inspect import getattr_static, isfunction
from mmap import mmap
from typing import Any

from .command_context import IS_UPDATING_STATE

_RESTORING_THREADS = ("raftfast-state", "raftfast-disk")
_HOOKS = ("compared_state", "makes_room", "snapshot_bytes")
"""Methods of a state that the node calls at any time. They may read the copy."""

_ORIGINAL = "__raftfast_original__"


class Unregistered:
    """A first base class, which hides a subclass from the `__init_subclass__` of the others: that may register it."""

    __slots__ = ()

    def __init_subclass__(cls) -> None:
        pass


class Gate:
    """Stands before the local reads of the shared containers. The node's own reads of the tables go around it.

    A reader calls `on_closed` if `is_open[0]` is 0. That is a byte of memory, which the kernel can clear at a fork.
    """

    __slots__ = ("is_open", "on_closed")

    def __init__(self, on_closed: Callable[[], object] = bool) -> None:
        self.is_open: bytes | mmap = b"\1"
        self.on_closed = on_closed


def guard(
    copy: object, names: Collection[str], on_read: Callable[[], object], on_update: Callable[[], object] = bool
) -> None:
    """Calls `on_read` before each read of these attributes, or `on_update` while the node updates the copy.

    `on_read` must raise, or wait until the copy is current. Does nothing if the object can't change its class.
    """
    unguard(copy)
    original = type(copy)

    def read(self: object, name: str) -> Any:
        if name in names:
            (on_update if _is_updating() else on_read)()
        return original.__getattribute__(self, name)

    def new(kind: type, *args: Any, **kwargs: Any) -> object:
        return original(*args, **kwargs)  # `restore` may create a second object for its initial values

    members = {"__slots__": (), "__getattribute__": read, "__new__": new, _ORIGINAL: original}
    members["__module__"] = original.__module__
    hooks = {name: getattr_static(original, name, None) for name in _HOOKS}
    members |= {name: unguarded()(hook) for name, hook in hooks.items() if isfunction(hook)}
    for bases in ((Unregistered, original), (original,)):
        with suppress(TypeError):
            object.__setattr__(copy, "__class__", type(original.__name__, bases, members))
            return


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
