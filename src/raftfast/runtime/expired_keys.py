"""The leader's loop that removes expired keys, for the shared containers and for the store."""

from bisect import bisect_right
from collections.abc import Awaitable, Callable, Iterable, Sized
from itertools import accumulate

from .background import NODE_LOG, Log, repeat

_PAUSE = 0.1
"""Seconds between two checks while no key has expired."""

_MAX_BATCH_LENGTH = 1 << 18
"""Characters of the keys that one command removes. Even as escapes of 12 bytes each, they fit into a command."""


def fitting(lengths: Iterable[int]) -> int:
    """Returns how many keys of these lengths go into one command."""
    return max(1, bisect_right(list(accumulate(lengths)), _MAX_BATCH_LENGTH))


async def sweep[T: Sized](
    over: Callable[[], list[T]],
    leads: Callable[[], bool],
    end: Callable[[list[T]], Awaitable[object]],
    length: Callable[[T], int] = len,
    log: Log = NODE_LOG,
) -> None:
    """Removes expired items while this member leads. Runs until it is cancelled.

    `over` returns a limited batch of expired items, because `end` removes them with one command, which every member
    applies in one step. If the items are long, `end` gets only the first ones.
    """

    async def step() -> bool:
        found = over()
        if not (found and leads()):
            return False
        await end(found[: fitting(map(length, found))])
        return True

    await repeat("remove expired keys", step, _PAUSE, log)
