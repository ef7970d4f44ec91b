"""The thread of a simulated disk. It appends log lines, and can take over a follower's link, as `hot.Writer` does.

As in a real node, `Lane` decides which messages the thread takes from the link.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from ..hot import Lane, wire
from ..messages import AppendEntries, Message
from ..runtime.world import Done, Link, Worker
from .simulated_disk import SimulatedDisk

__all__ = ["DiskThread"]


class DiskThread:
    """Implements `append`, `lend`, `take_lane_entries` and `end_offload` of a `World`."""

    def __init__(
        self,
        disk: SimulatedDisk,
        run: Callable[[Worker, Callable[[], Any], Done], None],
        notify: Callable[[Lane], None],
    ) -> None:
        """`run` is that of a `World`. `notify` has `Driver.on_lane_progress` called later, unless the lane is gone."""
        self.lane: Lane | None = None
        self._disk = disk
        self._run = run
        self._notify = notify
        self.link: Link | None = None
        self._waiting: list[Message] = []
        """Messages that came while the disk was writing."""
        self._part_size = 0
        """How many bytes of the next message the lane has already."""
        self._begun: _Write | None = None
        """The write whose end the lane waits for, or the node after `end_offload`."""

    def append(self, first_index: int, lines: Sequence[bytes], done: Done) -> None:
        begun = self._begun
        self._begun = None
        if begun is not None:
            begun.then = done
            if begun.result is not None:
                self._run("disk", begun.result, done)
        else:
            self._store(first_index, lines, done)

    def _store(self, first_index: int, lines: Sequence[bytes], done: Done) -> None:
        def append() -> int:
            self._disk.append(None, None, first_index, lines)
            return sum(map(len, lines))

        self._run("disk", append, done)

    def lend(self, link: Link, lane: Lane) -> bool:
        self.lane = lane
        self.link = link
        return True

    def take_lane_entries(self, lane: Lane) -> AppendEntries | None:
        return lane.take_message()

    def end_offload(self, lane: Lane) -> tuple[AppendEntries | None, AppendEntries | None, list[Message]]:
        """Returns what `World.end_offload` does, and the messages that the node must take itself."""
        self.lane = None
        taken = lane.take_message()
        begun, unread = lane.end()
        rest = wire.FrameDecoder().feed(unread) + self._waiting
        self._waiting = []
        self._part_size = 0
        return taken, begun, rest

    def on_messages(self, link: Link, messages: list[Message]) -> bool:
        """Takes messages of the lent link. Returns False if the link is not lent: the node must take them."""
        if self.lane is None or link is not self.link:
            return False
        self._waiting += messages
        if self._begun is None and not self.lane.has_ended:
            self._feed_waiting(self.lane)
        return True

    def on_partial_frame(self, link: Link, part: memoryview) -> bool:
        """Takes all that has arrived of an incomplete frame. Returns as `on_messages` does."""
        if self.lane is None or link is not self.link:
            return False
        if self._begun is None and not self._waiting and not self.lane.has_ended:
            data = bytes(part[self._part_size :])
            self._part_size = len(part)
            self._feed(self.lane, data)
        return True

    def _feed_waiting(self, lane: Lane) -> None:
        data = b"".join(map(wire.encode, self._waiting))[self._part_size :]
        self._waiting = []
        self._part_size = 0
        self._feed(lane, data)

    def _feed(self, lane: Lane, data: bytes) -> None:
        text = lane.feed(data)
        if text is None:
            if lane.has_ended:
                self._notify(lane)  # the node must take the message
        elif text:
            entries = [line.split(b" ", 3) for line in text.split(b"\n")[:-1]]
            begun = self._begun = _Write(lambda *result: self._stored(lane, *result))
            self._store(int(entries[0][2]), [line for _, _, _, line in entries], begun.done)
        else:
            self._acknowledge(lane)

    def _stored(self, lane: Lane, result: Any, error: BaseException | None) -> None:
        if lane is not self.lane:
            return  # `append` will ask for the result
        if error is not None:
            lane.has_ended = True
            self._notify(lane)
            return
        self._begun = None
        self._acknowledge(lane)
        if self._waiting and not lane.has_ended:
            self._feed_waiting(lane)

    def _acknowledge(self, lane: Lane) -> None:
        if self.link is not None:
            self.link.send(wire.decode(lane.stored()[8:]))
        self._notify(lane)


class _Write:
    """A write of the thread. The node may take over the wait for its end, which calls `then`."""

    def __init__(self, then: Done) -> None:
        self.then = then
        self.result: Callable[[], Any] | None = None
        """Returns or raises the result, once there is one."""

    def done(self, result: Any, error: BaseException | None) -> None:
        def again() -> Any:
            if error is not None:
                raise error
            return result

        self.result = again
        self.then(result, error)
