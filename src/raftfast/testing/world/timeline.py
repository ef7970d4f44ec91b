"""Virtual time: calls in the order in which they are due, and a trace of events.

This module knows nothing about nodes, links or disks, and never reads a real clock.
"""

import zlib
from collections import deque
from collections.abc import Callable
from heapq import heappop, heappush
from typing import Any

from raftfast.messages import Message, describe


class Timeline:
    """Calls that are due at a virtual time. Calls for the same time are made in the order in which they were added."""

    def __init__(self) -> None:
        self.now = 0.0
        self._due: list[tuple[float, int, Callable[..., object], tuple[Any, ...]]] = []
        self._soon: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        self._count = 0

    def at(self, when: float, call: Callable[..., object], *args: Any) -> None:
        """Schedules a call for the time `when`, or for now if that has passed."""
        self._count += 1
        heappush(self._due, (when if when > self.now else self.now, self._count, call, args))

    def soon(self, call: Callable[..., object], *args: Any) -> None:
        """Schedules a call for now, after all others that are due now."""
        self._soon.append((call, args))

    def step(self, until: float) -> bool:
        """Makes the next call that is due by `until`. If there is none, sets the time to `until` and returns False."""
        due = self._due
        soon = self._soon
        if soon and not (due and due[0][0] <= self.now):
            call, args = soon.popleft()
        elif due and due[0][0] <= until:
            self.now, _, call, args = heappop(due)
        else:
            self.now = max(self.now, until)
            return False
        call(*args)
        return True


class Trace:
    """The last events, for people, and a checksum over all events."""

    def __init__(self, keep: int) -> None:
        self.checksum = 0
        self._codes: dict[str, int] = {}
        self._lines: deque[tuple[float, int, str, Any]] = deque(maxlen=keep)

    def note(self, now: float, node: int, what: str, detail: Any = "") -> None:
        """Records that `what` happened at a node, or at none if `node` is 0. `detail` is formatted only if printed."""
        code = self._codes.get(what)
        if code is None:
            code = self._codes[what] = zlib.crc32(what.encode())  # hash() of a str differs between processes
        self.checksum = hash((self.checksum, now, node, code))
        self._lines.append((now, node, what, detail))

    def text(self) -> str:
        """Returns the recorded events, one per line."""
        return "\n".join(
            f"{now:10.4f}  {f'n{node}' if node else '  ':<4} {what:<9} {_shown(detail)}".rstrip()
            for now, node, what, detail in self._lines
        )


def _shown(detail: Any) -> str:
    if isinstance(detail, Message):
        return describe(detail)
    if isinstance(detail, tuple):
        return " ".join(_shown(part) for part in detail)
    return str(detail)
