"""Links between simulated nodes: ordered streams with delays, which fail in all the ways that TCP connections do.

The two ends of a link notice its end separately, or never. On a `SlowPath`, a frame arrives in parts.

The network does not look into messages. On request it loses, duplicates or reorders single messages: TCP never does
that, but members must survive it.
"""

from collections import deque
from collections.abc import Callable, Iterable
from math import inf
from random import Random
from typing import TYPE_CHECKING

from raftfast.hot import wire
from raftfast.messages import InstallSnapshot, Message, Propose, Reject
from raftfast.runtime.net.link import LINGER

from .settings import Faults
from .timeline import Timeline

if TYPE_CHECKING:
    from .process import SimulatedNode


_NEVER_LOST = frozenset({InstallSnapshot})
"""Messages that are never lost alone.

InstallSnapshot has no answer of its own. The heartbeats show that the link is alive, so its sender would wait forever.
Snapshot pieces may be lost, because the sender asks for them again.
"""

_NEVER_TWICE = frozenset({Reject})
"""Messages that are never duplicated.

Reject names a proposal by its bytes, so a copy would reject another proposal with the same bytes.
"""

_NO_BYTES = memoryview(b"")
_SEGMENT_SECONDS = 0.02
"""A path sends for at most this long before the bytes travel on. Shorter segments would only make runs slower."""


class End:
    """One node's end of a link; its driver uses it as a `Link`.

    `key` is the dialled target, or None if the link was accepted. `origin` says in the trace where messages come from.
    If `swallows` is set, messages sent here are lost silently. `backlog` holds messages until a partition ends.
    `unsent` holds the bytes that wait for a slow path.
    """

    def __init__(self, number: int, site: SimulatedNode, key: str | None, peer: SimulatedNode) -> None:
        self.id = number
        self.origin = f"from n{peer.number}"
        self.site = site
        self.local_ip = site.ip
        self.peer_ip = peer.ip
        self.key = key
        self.other: End = self
        self.before_close: Callable[[], None] = lambda: None
        self.closed = False
        self.swallows = False
        self.has_lost = False
        """Whether a message from this end was lost on its way."""
        self.last_arrival = 0.0
        self.backlog: list[list[Message]] = []
        self.unsent = SendBuffer()
        self.part_size = 0
        """How many bytes of an incomplete frame the process has read here, in any thread."""
        self.is_of_client = site.is_client or peer.is_client
        """Whether one end is a client. Its protocol relies on TCP: links fail, but no single message is lost."""
        self.is_sending = False
        """Whether a slow path serves this end now."""
        self.was_slow = False
        """Whether frames have left in parts. No message overtakes another then: it could land inside a frame."""
        self.close_reason: str | None = None
        """Why this end was closed, until its last bytes have left and the other node can be told."""

    @property
    def partial_bytes(self) -> int:
        """How many bytes of an incomplete frame the event loop has read. It does not see those of an offloaded link."""
        return 0 if self.site.has_offloaded(self) else self.part_size

    @property
    def pair(self) -> tuple[int, int]:
        """The numbers of this node and of the other one."""
        return self.site.number, self.other.site.number

    def send(self, message: Message) -> None:
        self.site.send(self, [message])

    send_module = send

    def send_many(self, messages: list[Message]) -> None:
        """Sends several messages in one write."""
        self.site.send(self, messages)

    def close(self, reason: str) -> None:
        """Closes the link. Does nothing if it is closed already."""
        self.before_close()
        if not self.closed:
            self.site.close_link(self, reason)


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


class Network:
    """All links. `blocked` holds pairs of node numbers (from, to) between which no message gets through."""

    def __init__(self, timeline: Timeline, rng: Random, faults: Faults) -> None:
        self.blocked: set[tuple[int, int]] = set()
        self.refused: set[tuple[int, int]] = set()
        """Pairs of node numbers of which the first can't connect to the second."""
        self.messages = 0
        self.ends: dict[int, End] = {}
        self.codec = False
        self.duplicated: list[bytes] = []
        """The entries of each PROPOSE that was duplicated."""
        self._timeline = timeline
        self._rng = rng
        self.faults = faults
        self._count = 0
        self._slow_paths: dict[tuple[int, int], SlowPath] = {}

    def delay(self) -> float:
        """Returns a random delay: mostly short, now and then long."""
        faults = self.faults
        rng = self._rng
        if rng.random() < faults.long_delay_chance:
            return rng.random() * faults.long_delay
        return faults.delay * (0.2 + rng.random())

    # ------------------------------------------------------------------ life cycle

    def connect(self, site: SimulatedNode, key: str, target: SimulatedNode | None) -> End | None:
        """Connects a dialling node with its target. Returns the dialling node's end of the link, or None on failure."""
        if target is None or not target.is_up or self._is_blocked(site, target):
            return None
        if (site.number, target.number) in self.refused:
            return None
        ours = self._end(site, key, target)
        theirs = self._end(target, None, site)
        ours.other = theirs
        theirs.other = ours
        ours.last_arrival = theirs.last_arrival = self._timeline.now
        target.link_is_open(theirs)
        return ours

    def _end(self, site: SimulatedNode, key: str | None, peer: SimulatedNode) -> End:
        self._count += 1
        end = self.ends[self._count] = End(self._count, site, key, peer)
        return end

    def _is_blocked(self, one: SimulatedNode, other: SimulatedNode) -> bool:
        return bool(self.blocked) and (
            (one.number, other.number) in self.blocked or (other.number, one.number) in self.blocked
        )

    def close(self, end: End, reason: str, *, silently: bool = False) -> None:
        """Closes one end of a link. The other node is told later, unless `silently` is set or messages are blocked."""
        if self.ends.pop(end.id, None) is None:
            return
        end.closed = True
        end.close_reason = reason
        if silently or end.pair in self.blocked:
            end.swallows = True  # the other node gets no notice
        if end.unsent.size:
            self._timeline.at(self._timeline.now + LINGER, self._finish_closing, end)
        else:
            self._finish_closing(end)

    def _finish_closing(self, end: End) -> None:
        reason = end.close_reason
        end.close_reason = None
        end.unsent.clear()
        if reason is not None and not end.swallows and not end.other.closed:
            when = max(end.last_arrival, self._timeline.now + self.delay())
            self._timeline.at(when, self._report_closed, end.other, reason)

    def _report_closed(self, end: End, reason: str) -> None:
        if self.ends.pop(end.id, None) is not None:
            end.closed = True
            end.unsent.clear()
            end.site.link_is_closed(end, f"closed by the peer: {reason}")

    def cut(self, end: End) -> None:
        """Breaks a link. Both nodes notice, each at its own time. Messages on their way are lost."""
        for side in (end, end.other):
            side.swallows = True
            if not side.closed:
                self._timeline.at(self._timeline.now + self.delay(), self._report_closed, side, "reset")

    # ------------------------------------------------------------------ messages

    def send(self, end: End, messages: list[Message]) -> None:
        if end.swallows:
            return
        if end.backlog or (self.blocked and end.pair in self.blocked):
            end.backlog.append(messages)
            return
        if self.faults.message_chaos and not end.is_of_client:
            messages = self._shuffle(messages)
        if self.codec:
            messages = wire.FrameDecoder().feed(b"".join(map(wire.encode, messages)))
        if end.unsent.size or (self._slow_paths and end.pair in self._slow_paths):
            self._buffer(end, messages)
        else:
            self._travel(end, messages, _NO_BYTES)

    def _travel(self, end: End, messages: list[Message], part: memoryview) -> None:
        arrival = self._timeline.now + self.delay()
        may_overtake = self.faults.message_chaos and not (end.was_slow or end.is_of_client)
        if arrival < end.last_arrival and not (may_overtake and self._rng.random() < 0.3):
            arrival = end.last_arrival
        end.last_arrival = max(arrival, end.last_arrival)
        self._timeline.at(arrival, self._arrive, end, messages, part)

    def _arrive(self, end: End, messages: list[Message], part: memoryview) -> None:
        if (end.swallows and not end.closed) or (end.has_lost and end.is_of_client):
            end.has_lost = True  # the link was cut after these messages were sent
            return
        other = end.other
        if not other.closed:
            self.messages += len(messages)
            other.site.receive(other, messages, part)

    def _shuffle(self, messages: list[Message]) -> list[Message]:
        chance = self.faults.message_chaos
        rng = self._rng
        shuffled: list[Message] = []
        for message in messages:
            kind = type(message)
            if rng.random() > chance:
                shuffled.append(message)
                continue
            fate = rng.randrange(3)
            if fate == 0 and kind not in _NEVER_LOST:
                continue
            if fate == 1 and kind not in _NEVER_TWICE:
                shuffled.append(message)
                if isinstance(message, Propose):
                    self.duplicated.append(message.entry)
            shuffled.insert(rng.randint(0, len(shuffled)), message)
        return shuffled

    # ------------------------------------------------------------------ slow paths

    def throttle(self, pairs: Iterable[tuple[int, int]], rate: float, max_buffer: int) -> None:
        """Limits the path from the first to the second node of each pair to `rate` bytes a second.

        A link on such a path is cut if more than `max_buffer` bytes wait to be sent.
        """
        for pair in pairs:
            path = self._slow_paths.setdefault(pair, SlowPath(self._timeline, self._transmit))
            path.rate = rate
            path.max_buffer = max_buffer

    def unthrottle(self, pairs: Iterable[tuple[int, int]] | None = None) -> None:
        """Removes the limits of these pairs, or of all."""
        for pair in list(self._slow_paths if pairs is None else pairs):
            if pair in self._slow_paths:
                self._slow_paths.pop(pair).rate = inf

    def bandwidth(self, sender: SimulatedNode, receiver: SimulatedNode) -> float:
        """Returns how many bytes a second get from one node to another; infinity if the path is not slow."""
        path = self._slow_paths.get((sender.number, receiver.number))
        return inf if path is None else path.rate

    def _buffer(self, end: End, messages: list[Message]) -> None:
        if end.closed:
            return
        end.was_slow = True
        end.unsent.add(messages)
        path = self._slow_paths.get(end.pair) or SlowPath(self._timeline, self._transmit)
        if end.unsent.size > path.max_buffer:
            end.unsent.clear()
            end.site.close_link(end, "send buffer limit")
        elif not end.is_sending:
            end.is_sending = True
            path.serve(end)

    def _transmit(self, end: End, size: int) -> bool:
        """Sends the next bytes that wait at `end`. Returns whether more can follow at once."""
        if end.swallows:
            end.unsent.clear()
        is_open = end.pair not in self.blocked
        if is_open and size and end.unsent.size:
            self._travel(end, *end.unsent.pop(size))
        if not end.unsent.size:
            self._finish_closing(end)
        end.is_sending = is_open and end.unsent.size > 0
        return end.is_sending

    # ------------------------------------------------------------------ partitions

    def block(self, pairs: Iterable[tuple[int, int]]) -> None:
        """Blocks all messages from the first to the second node of each pair."""
        self.blocked.update(pairs)

    def close_port(self, node: SimulatedNode, others: Iterable[SimulatedNode]) -> set[tuple[int, int]]:
        """Breaks and refuses the links that `others` dial to `node`. Returns the pairs that it adds to `refused`."""
        pairs = {(other.number, node.number) for other in others}
        node.note("port closed", str(sorted(pairs)))
        self.refused |= pairs
        for end in self.ends.values():
            if end.key is not None and end.pair in pairs:
                self.cut(end)
        return pairs

    def unblock(self, pairs: Iterable[tuple[int, int]] | None = None) -> None:
        """Ends the blocking of these pairs, or of all. Delayed messages then arrive, or their link stays dead."""
        ended = self.blocked.intersection(self.blocked if pairs is None else pairs)
        self.blocked -= ended
        for end in list(self.ends.values()):
            if (end.backlog or end.unsent.size) and end.pair in ended:
                waiting = end.backlog
                end.backlog = []
                if self._rng.random() < 0.5:
                    end.swallows = True
                    continue
                if end.unsent.size:
                    self._buffer(end, [])
                for messages in waiting:
                    self.send(end, messages)
