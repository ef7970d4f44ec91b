"""Slow paths between simulated nodes: frames wait at their sender, and leave a few bytes at a time."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from math import inf
from typing import TYPE_CHECKING

from raftfast.hot import wire
from raftfast.messages import Message

from .timeline import Timeline

if TYPE_CHECKING:
    from .network import End


_SEGMENT_SECONDS = 0.02
"""A path sends for at most this long before the bytes travel on. Shorter segments would only make runs slower."""


class SendBuffer:
    """The frames that one end of a link has not sent completely. `size` is the number of their unsent bytes."""

    __slots__ = ("_frames", "_offset", "size")

    def __init__(self) -> None:
        self.size = 0
        self._frames: deque[tuple[Message, bytes]] = deque()
        self._offset = 0

    def add(self, messages: Iterable[Message]) -> None:
        for message in messages:
            frame = wire.encode(message)
            self._frames.append((message, frame))
            self.size += len(frame)

    def pop(self, size: int) -> tuple[list[Message], memoryview]:
        """Removes `size` bytes. Returns the messages that they complete, and all that has left of the next frame."""
        frames = self._frames
        self.size -= size
        self._offset += size
        messages = []
        while frames and self._offset >= len(frames[0][1]):
            message, frame = frames.popleft()
            self._offset -= len(frame)
            messages.append(message)
        return messages, memoryview(frames[0][1] if frames else b"")[: self._offset]

    def clear(self) -> None:
        self.size = 0
        self._frames.clear()
        self._offset = 0


class SlowPath:
    """One direction between two nodes. It carries `rate` bytes a second, and the links on it take turns.

    A link is cut if more than `max_buffer` of its bytes wait.
    """

    def __init__(self, timeline: Timeline, transmit: Callable[[End, int], bool]) -> None:
        """`transmit` sends that many bytes of an end. It returns whether the end has more to send now."""
        self.rate = inf
        self.max_buffer = inf
        self._timeline = timeline
        self._transmit = transmit
        self._senders: deque[End] = deque()

    def serve(self, end: End) -> None:
        """Sends the buffer of `end`, including what is added before it is empty."""
        self._senders.append(end)
        if len(self._senders) == 1:
            self._begin_segment()

    def _begin_segment(self) -> None:
        size = int(min(self._senders[0].unsent.size, 1 + self.rate * _SEGMENT_SECONDS))
        self._timeline.at(self._timeline.now + size / self.rate, self._end_segment, size)

    def _end_segment(self, size: int) -> None:
        end = self._senders[0]
        has_more = self._transmit(end, min(size, end.unsent.size))
        self._senders.popleft()
        if has_more:
            self._senders.append(end)
        if self._senders:
            self._begin_segment()
