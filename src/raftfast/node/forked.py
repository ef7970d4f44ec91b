"""Detaches forked children from the nodes of their parent.

Otherwise a child would keep the parent's lock, port and links open. The folder could then not be opened again, and
peers would not notice that the parent has ended.
"""

from __future__ import annotations

import os
import weakref
from collections.abc import Iterable
from contextlib import suppress
from typing import Protocol

__all__ = ["NOT_CONNECTED", "REFUSAL", "forget", "keep_alive", "watch"]

REFUSAL = (
    "this process was forked from the member's process, as with gunicorn's --preload: "
    'only that one can use the node, unless it has mode="auto"'
)
"""Error text of every call in the child of a member."""

NOT_CONNECTED = "this process was forked, and has not loaded the state yet: call `await node.start()` in its event loop"
"""Error text of local reads in the child of a client."""


class Inherited(Protocol):
    """An object that does not work in forked children.

    `in_child` disables it there, and returns the descriptors that it had open.
    """

    def in_child(self) -> Iterable[int]: ...


_started: weakref.WeakSet[Inherited] = weakref.WeakSet()
_given_up: list[object] = []
"""The parent's objects. Kept alive in the child, so that no finalizer ends anything of theirs."""


def watch(inherited: Inherited) -> None:
    """Registers a running object, so that future children disable it."""
    _started.add(inherited)


def forget(inherited: Inherited) -> None:
    """Unregisters an object that has ended."""
    _started.discard(inherited)


def keep_alive(inherited: object) -> None:
    """Keeps an object of the parent from being finalized in this child."""
    _given_up.append(inherited)


def _after_fork() -> None:
    """Points the descriptors to /dev/null instead of closing them.

    The parent's objects may close them again, which must not hit a file that the child has opened since.
    """
    started = list(_started)
    _started.clear()
    if not started:
        return
    keep_alive(started)
    nowhere = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
    for inherited in started:
        for fd in inherited.in_child():
            with suppress(OSError):
                os.dup2(nowhere, fd, inheritable=False)
    os.close(nowhere)


os.register_at_fork(after_in_child=_after_fork)
