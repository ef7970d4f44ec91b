"""A reserve of file descriptors, so that a node can continue when its process has run out of them.

The reserve belongs to the process, as the limit does. Nodes call `hold` and `release` to say how long they need it. All
functions may be called from any thread.
"""

import errno
import os
import threading
from collections.abc import Callable
from contextlib import suppress

_SPARES = 16
"""Enough for a snapshot in each direction, the next log file, and a link in each direction to a few members."""

_guard = threading.Lock()
_holders = 0
_spares: list[int] = []
"""Descriptors that are open without a use. The first one is never given up, because `close` duplicates it."""


def hold() -> None:
    """Registers a node. While any node is registered, the process keeps as full a reserve as its limit allows."""
    global _holders
    with _guard:
        _holders += 1
        with suppress(OSError):  # no more are available
            while len(_spares) < _SPARES:
                _spares.append(_open_spare())


def release() -> None:
    """Unregisters a node. The last one closes the reserve."""
    global _holders
    with _guard:
        _holders -= 1
        while _spares and not _holders:
            os.close(_spares.pop())


def use[Result](call: Callable[[], Result]) -> Result:
    """Returns the result of `call`, which opens a descriptor. Frees one of the reserve if none is left."""
    while True:
        try:
            return call()
        except OSError as error:
            if error.errno != errno.EMFILE or not _free_spare():
                raise


def ensure_free(count: int) -> None:
    """Makes sure that the process can open `count` descriptors, for calls that open their own. Raises OSError."""
    taken: list[int] = []
    try:
        for _ in range(count):
            taken.append(use(_open_spare))
    finally:
        for fd in taken:
            os.close(fd)


def close(fd: int) -> None:
    """Closes `fd`, or keeps its number to refill the reserve.

    A closed descriptor could be taken by another thread before the reserve gets it.
    """
    with _guard:
        if _holders and _spares and len(_spares) < _SPARES:
            with suppress(OSError):  # the limit may have been lowered below this number
                _spares.append(os.dup2(_spares[0], fd, inheritable=False))
                return
    os.close(fd)


def _open_spare() -> int:
    return os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC)


def _free_spare() -> bool:
    with _guard:
        if len(_spares) < 2:
            return False
        os.close(_spares.pop())
        return True
