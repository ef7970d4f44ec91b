"""The thread of a simulated disk. It appends log lines, and can take over a follower's link, as `hot.Writer` does.

As in a real node, `Offload` decides which messages the thread takes from the link.
"""

from collections.abc import Callable, Sequence
from typing import Any

from raftfast.hot import Offload, wire
from raftfast.messages import AppendEntries, Message
from raftfast.runtime.world import Done, Link, Worker

from .simulated_disk import SimulatedDisk


class DiskThread:
    """Implements `append`, `begin_offload` and `end_offload` of a `World`."""

    def __init__(
        self,
        disk: SimulatedDisk,
        run: Callable[[Worker, Callable[[], Any], Done], None],
        notify: Callable[[Offload], None],
    ) -> None:
        """`run` is that of a `World`. `notify` has `Driver.on_offload_progress` called later, if the offload lasts."""
        self.offload: Offload | None = None
        self._disk = disk
        self._run = run
        self._notify = notify
        self.link: Link | None = None
        self._waiting: list[Message] = []
        """Messages that came while the disk was writing."""
        self._part_size = 0
        """How many bytes of the next message the offload has already."""
        self._begun: _Write | None = None
        """The write whose end the offload waits for, or the node after `end_offload`."""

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

    def begin_offload(self, link: Link, offload: Offload) -> bool:
        self.offload = offload
        self.link = link
        return True

    def end_offload(self, offload: Offload) -> tuple[AppendEntries | None, AppendEntries | None, list[Message]]:
        """Returns what `World.end_offload` does, and the messages that the node must take itself."""
        self.offload = None
        taken = offload.take_message()
        begun, unread = offload.end()
        rest = wire.FrameDecoder().feed(unread) + self._waiting
        self._waiting = []
        self._part_size = 0
        return taken, begun, rest

    def on_messages(self, link: Link, messages: list[Message]) -> bool:
        """Takes messages of the offloaded link. Returns False if the link is not offloaded: the node must take them."""
        if self.offload is None or link is not self.link:
            return False
        self._waiting += messages
        if self._begun is None and not self.offload.has_ended:
            self._feed_waiting(self.offload)
        return True

    def on_partial_frame(self, link: Link, part: memoryview) -> None:
        """Takes all that has arrived of an incomplete frame, if the link is offloaded."""
        if self.offload is None or link is not self.link:
            return
        if self._begun is None and not self._waiting and not self.offload.has_ended:
            data = bytes(part[self._part_size :])
            self._part_size = len(part)
            self._feed(self.offload, data)

    def _feed_waiting(self, offload: Offload) -> None:
        data = b"".join(map(wire.encode, self._waiting))[self._part_size :]
        self._waiting = []
        self._part_size = 0
        self._feed(offload, data)

    def _feed(self, offload: Offload, data: bytes) -> None:
        text = offload.feed(data)
        if text is None:
            if offload.has_ended:
                self._notify(offload)  # the node must take the message
        elif text:
            entries = [line.split(b" ", 3) for line in text.split(b"\n")[:-1]]
            begun = self._begun = _Write(lambda *result: self._stored(offload, *result))
            self._store(int(entries[0][2]), [line for _, _, _, line in entries], begun.done)
        else:
            self._acknowledge(offload)

    def _stored(self, offload: Offload, result: Any, error: BaseException | None) -> None:
        if offload is not self.offload:
            return  # `append` will ask for the result
        if error is not None:
            offload.has_ended = True
            self._notify(offload)
            return
        self._begun = None
        self._acknowledge(offload)
        if self._waiting and not offload.has_ended:
            self._feed_waiting(offload)

    def _acknowledge(self, offload: Offload) -> None:
        if self.link is not None:
            self.link.send(wire.decode(offload.stored()[8:]))
        self._notify(offload)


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
