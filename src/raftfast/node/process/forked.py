"""Detaches forked children from the nodes of their parent.

Otherwise a child would keep the parent's lock, port and links open. The folder could then not be opened again, and
peers would not notice that the parent has ended.

uWSGI forks without running Python's hooks. Such a child is noticed at its first call or local read, and refused: the
locks of its interpreter may belong to threads that it does not have.
"""

import mmap
import os
import sys
import threading
import weakref
from collections.abc import Iterable
from contextlib import suppress
from typing import Protocol

from raftfast.process_hooks import IN_FORKED_CHILD

REFUSAL = (
    "this process was forked from the member's process, as with gunicorn's --preload: "
    'only that one can use the node, unless it has mode="auto"'
)
"""Error text of every call in the child of a member."""

NOT_CONNECTED = "this process was forked, and has not loaded the state yet: call `await node.start()` in its event loop"
"""Error text of local reads in the child of a client."""

NO_HOOKS = (
    "this process was forked without Python's fork hooks, so it can't use its parent's node: "
    "start uWSGI with --lazy-apps, or start the node after the fork"
)
"""Error text of every call and local read in such a child."""

_MADV_WIPEONFORK = 18
"""From Linux 4.14 on, a child finds such memory filled with zeros: madvise(2). The module `mmap` lacks the name."""

IS_OWN = mmap.mmap(-1, mmap.PAGESIZE, flags=mmap.MAP_PRIVATE)
"""If its first byte is 0, call `notice`. For reads that can't afford a system call."""
IS_OWN[0] = 1
if sys.platform == "linux":
    with suppress(OSError):
        IS_OWN.madvise(_MADV_WIPEONFORK)


class Inherited(Protocol):
    """An object that does not work in forked children.

    `in_child` disables it there, and returns the descriptors that it had open.
    """

    def in_child(self, *, has_hooks: bool) -> Iterable[int]: ...


_started: weakref.WeakSet[Inherited] = weakref.WeakSet()
_given_up: list[object] = []
"""The parent's objects. Kept alive in the child, so that no finalizer ends anything of theirs."""
_pid = os.getpid()
_noticing = threading.RLock()


def notice() -> None:
    """Disables the parent's objects if this process was forked without Python's hooks."""
    if os.getpid() != _pid:
        with _noticing:
            if os.getpid() != _pid:
                _after_fork(has_hooks=False)


def is_uwsgi_master() -> bool:
    """Returns whether uWSGI runs this process, and has not forked its workers yet."""
    worker_id = getattr(sys.modules.get("uwsgi"), "worker_id", None)
    return worker_id is not None and worker_id() == 0


def watch(inherited: Inherited) -> None:
    """Registers a running object, so that future children disable it."""
    notice()
    _started.add(inherited)


def forget(inherited: Inherited) -> None:
    """Unregisters an object that has ended."""
    _started.discard(inherited)


def keep_alive(inherited: object) -> None:
    """Keeps an object of the parent from being finalized in this child."""
    _given_up.append(inherited)


def _after_fork(*, has_hooks: bool = True) -> None:
    global _pid
    try:
        _detach(has_hooks=has_hooks)
    finally:
        _pid = os.getpid()
        IS_OWN[0] = 1


def _detach(*, has_hooks: bool) -> None:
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
        for fd in inherited.in_child(has_hooks=has_hooks):
            with suppress(OSError):
                os.dup2(nowhere, fd, inheritable=False)
    os.close(nowhere)


IN_FORKED_CHILD.append(_after_fork)
