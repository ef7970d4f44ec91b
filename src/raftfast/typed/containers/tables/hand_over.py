"""Passes locks from one task of a process to the next without waiting for a commit.

An entry in the queue of a lock is *passed* if its task has released it. It never holds the lock again, so the tasks of
the same process may skip it while its removal is on the way. Tasks of other processes still wait for the entry of the
new holder, which expires no earlier than its lease.
"""

import asyncio
from collections import deque
from collections.abc import Mapping
from itertools import filterfalse, islice
from typing import Any

_LOOK_AHEAD = 64
"""Entries that are found at once. To find any, all passed entries must be skipped."""

_MAX_HELD_BACK = 256
"""Number of removals at which no further one is waited for."""


class HandOver:
    """What one process knows of its locks before the cluster does."""

    def __init__(self) -> None:
        self._commands = deque[asyncio.Future[Any]]()
        """The answers to the commands that take or release a lock, from the oldest open one on."""
        self._passed: dict[str, tuple[set[str], deque[str]]] = {}
        """By table: the passed entries, and some of the entries that follow them."""
        self._held_back: list[asyncio.Future[None]] = []

    def on_submitted(self, answer: asyncio.Future[Any]) -> None:
        """Notes a command that takes or releases a lock."""
        commands = self._commands
        while commands and commands[0].done():
            commands.popleft()
        commands.append(answer)

    def open_commands(self) -> int:
        """Returns how many of these commands are outstanding. It may be too high after one of the `disruptions`."""
        self.forget_answered()
        return len(self._commands)

    def forget_answered(self) -> None:
        """Call it after a command has failed: its future keeps the error, and so the variables of the caller."""
        commands = self._commands
        while commands and commands[0].done():
            commands.popleft()

    def holder(self, name: str, table: Mapping[str, object]) -> str | None:
        """Returns the first entry of a lock's table that is not passed."""
        if name not in self._passed:
            return next(iter(table), None)
        passed, following = self._passed[name]
        while following and (following[0] in passed or following[0] not in table):
            following.popleft()
        if not following:
            following.extend(islice(filterfalse(passed.__contains__, table), _LOOK_AHEAD))
        return following[0] if following else None

    def add(self, name: str, key: str) -> None:
        """Marks an entry as passed."""
        if name not in self._passed:
            self._passed[name] = set(), deque()
        self._passed[name][0].add(key)

    def discard(self, name: str, key: str) -> None:
        """Forgets an entry whose removal has succeeded or failed."""
        if name in self._passed:
            passed = self._passed[name][0]
            passed.discard(key)
            if not passed:
                del self._passed[name]

    def hold_back(self, loop: asyncio.AbstractEventLoop) -> asyncio.Future[None]:
        """Returns a future that is done after the first turn of the loop in which no lock was passed on.

        The removals then share one entry of the log. An entry for each would cost much more than the locks.
        """
        if not self._held_back:
            loop.call_soon(self._end_turn, loop, 1)
        future = loop.create_future()
        self._held_back.append(future)
        return future

    def _end_turn(self, loop: asyncio.AbstractEventLoop, count_before: int) -> None:
        futures = self._held_back
        if count_before < len(futures) < _MAX_HELD_BACK:
            loop.call_soon(self._end_turn, loop, len(futures))
            return
        self._held_back = []
        for future in futures:
            if not future.done():
                future.set_result(None)
