"""Pub/Sub on one node: keeps the subscriptions, and delivers messages to subscribers and to the other members.

Messages are neither logged nor stored. A subscriber gets a message at most once, and only if it is subscribed when the
message is published. Publishers never wait for receivers: messages that a member or a subscriber does not take in time
are dropped and counted. `server` translates between this module and RESP.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from itertools import islice
from typing import NamedTuple, Self

from raftfast.errors import ProtocolError
from raftfast.hot import wire
from raftfast.messages import Publish

from .net import Link
from .patterns import MAX_PATTERN_BYTES, glob

CHANNELS, PATTERNS, SHARD_CHANNELS = KINDS = b"", b"p", b"s"
"""Kinds of subscription, by the prefix of their commands: SUBSCRIBE, PSUBSCRIBE and SSUBSCRIBE."""

MAX_CHANNEL_BYTES = 1 << 10
_MAX_MESSAGE_BYTES = 1 << 20
"""Maximum bytes of a channel and its message together. Heartbeats wait until a message that is being sent has left."""

MAX_TOTAL_PATTERN_BYTES = 64 << 10
"""Maximum bytes of all patterns of a node together, since each message is compared with each pattern."""

_MAX_WAITING_BYTES = 16 << 20
"""Maximum bytes of messages that wait for delivery on this node."""

_MAX_INBOX_BYTES = 8 << 20
"""Maximum bytes of messages that one `Messages` keeps for its reader."""

_SENT_TOGETHER_BYTES = 64 << 10
_DELIVERIES_PER_TURN = 256
"""Deliveries in one turn of the event loop. Each is a write to a socket, and heartbeats have to wait for them.

Large messages count as one more delivery for each `_WRITTEN_AT_ONCE` bytes.
"""

_WRITTEN_AT_ONCE = 16 << 10

_MAX_STEP_SECONDS = 0.002
"""Seconds of one turn that may be spent on comparing channels with patterns."""

_COMPARED_AT_ONCE = 1 << 19
"""Bytes of patterns times bytes of the channel that are compared at a time.

This takes about a millisecond in the worst case, a pattern that almost matches at every position.
"""


def new_message(sharded: bool, channel: bytes, data: bytes) -> Publish:
    """Returns a message to publish. Raises ProtocolError if it is too long."""
    if len(channel) > MAX_CHANNEL_BYTES or len(channel) + len(data) > _MAX_MESSAGE_BYTES:
        raise ProtocolError("a channel may have at most 1 KiB, and at most 1 MiB together with its message")
    return Publish(sharded, channel, data)


@dataclass(eq=False, slots=True)
class Delivery:
    """One message for all subscribers of the same `name`, which is its channel or a matching pattern."""

    kind: bytes
    name: bytes
    message: Publish
    encoded: dict[bool, bytes] = field(default_factory=dict)
    """The message as it is sent to clients, by protocol version. The first subscriber that needs it creates it."""


Receiver = Callable[[Delivery], None]
"""Gets each message of a subscription, and perhaps one more after its end. It must be quick and must not raise."""

Matcher = Callable[[bytes], object]
"""Returns whether a channel matches."""


@dataclass(eq=False, slots=True)
class Matching:
    """A message whose subscribers are being determined."""

    steps: Iterator[int]
    size: int
    found: int = 0
    """Number of subscribers found so far."""
    is_over: bool = False


class PubSub:
    """The subscriptions of one node, and its messages on their way."""

    def __init__(self, peers: Callable[[], Iterable[Link]] = tuple) -> None:
        """`peers` returns the current links to the other members."""
        self.subscribers: dict[bytes, dict[bytes, set[Receiver]]] = {kind: {} for kind in KINDS}
        """Receivers by kind and name. Read-only for others; use `subscribe` and `unsubscribe`."""
        self.lost = 0
        """Number of messages that were dropped because this node could not deliver them in time."""
        self.pattern_bytes = 0
        self._matchers: dict[bytes, Matcher] = {}
        self._peers = peers
        self._outgoing: list[Publish] = []
        self._outgoing_bytes = 0
        self._unmatched: deque[Publish | Matching] = deque()
        self._deliveries: deque[tuple[Delivery, Iterator[Receiver], int]] = deque()
        """Deliveries that are not complete, each with the receivers still to be called and its size in memory."""
        self._waiting_bytes = 0
        self._is_scheduled = False

    # ------------------------------------------------------------------ subscriptions

    def subscribe(self, kind: bytes, name: bytes, receiver: Receiver, fits: Matcher | None = None) -> None:
        """Calls `receiver` with every message published there. `fits` is the pattern's `glob`, if already made."""
        if kind == PATTERNS and name not in self._matchers:
            self._matchers[name] = fits or glob(name)
            self.pattern_bytes += len(name)
        self.subscribers[kind].setdefault(name, set()).add(receiver)

    def unsubscribe(self, kind: bytes, name: bytes, receiver: Receiver) -> None:
        receivers = self.subscribers[kind][name]
        receivers.remove(receiver)
        if not receivers:
            del self.subscribers[kind][name]
            if kind == PATTERNS:
                del self._matchers[name]
                self.pattern_bytes -= len(name)

    # ------------------------------------------------------------------ publishing

    @property
    def is_behind(self) -> bool:
        """Whether many messages wait for delivery. Callers that can wait should do so before they publish more."""
        return self._waiting_bytes > _MAX_WAITING_BYTES // 16

    def publish(self, message: Publish) -> int:
        """Sends a message to all members. Returns the number of subscribers on this node."""
        self._forward(message)
        return sum(self._match(message))

    def publish_in_turns(self, message: Publish) -> Matching:
        """Publishes a message, but finds its subscribers over several turns, since there are many patterns."""
        self._forward(message)
        matching = Matching(self._match(message), _size(message))
        self._enqueue(matching, matching.size)
        return matching

    def _forward(self, message: Publish) -> None:
        self._outgoing.append(message)
        self._outgoing_bytes += _size(message)
        if self._outgoing_bytes > _SENT_TOGETHER_BYTES:
            self._send()
        else:
            self._schedule_turn()

    def receive(self, message: Publish) -> None:
        """Delivers a message that another member published."""
        kind = SHARD_CHANNELS if message.sharded else CHANNELS
        if not self._matchers and message.channel not in self.subscribers[kind]:
            return
        if len(message.channel) <= MAX_CHANNEL_BYTES and self._has_capacity(kind, message.channel):
            self._enqueue(message, _size(message))

    def _enqueue(self, message: Publish | Matching, size: int) -> None:
        self._unmatched.append(message)
        self._waiting_bytes += size
        self._schedule_turn()

    def _has_capacity(self, kind: bytes, name: bytes) -> bool:
        """Returns whether one more message may wait for these subscribers. If not, counts it as lost."""
        if self._waiting_bytes <= _MAX_WAITING_BYTES:
            return True
        self.lost += 1
        for receiver in self.subscribers[kind].get(name, ()):
            if isinstance(receiver, _Inbox):
                receiver.missed += 1
        return False

    def _match(self, message: Publish) -> Iterator[int]:
        """Finds the subscribers of a message, a part of them in each step. Yields how many each step has found."""
        channel = message.channel
        yield self._deliver(SHARD_CHANNELS if message.sharded else CHANNELS, channel, message)
        tests = iter(() if message.sharded else tuple(self._matchers.items()))
        at_once = max(1, _COMPARED_AT_ONCE // (MAX_PATTERN_BYTES * (len(channel) + 1)))
        while part := tuple(islice(tests, at_once)):
            yield sum([self._deliver(PATTERNS, pattern, message) for pattern, fits in part if fits(channel)])

    def _deliver(self, kind: bytes, name: bytes, message: Publish) -> int:
        receivers = self.subscribers[kind].get(name, ())
        if receivers and self._has_capacity(kind, name):
            size = _size(message) + 8 * len(receivers)
            self._deliveries.append((Delivery(kind, name, message), iter(tuple(receivers)), size))
            self._waiting_bytes += size
            self._schedule_turn()
        return len(receivers)

    # ------------------------------------------------------------------ delivery

    def _schedule_turn(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._turn)

    def _turn(self) -> None:
        """Sends the messages published since the last turn to the other members, and calls some of the receivers."""
        self._is_scheduled = False
        self._send()
        clock = asyncio.get_running_loop().time
        end = clock() + _MAX_STEP_SECONDS
        left = _DELIVERIES_PER_TURN
        while left > 0:
            if self._deliveries:
                delivery, receivers, size = self._deliveries[0]
                weight = 1 + len(delivery.message.message) // _WRITTEN_AT_ONCE
                most = max(left // weight, 1)
                batch = list(islice(receivers, most))
                for receiver in batch:
                    receiver(delivery)
                if len(batch) < most:
                    self._deliveries.popleft()
                    self._waiting_bytes -= size
                left -= len(batch) * weight
            elif self._unmatched and clock() < end:
                matching = self._unmatched[0]
                if isinstance(matching, Publish):
                    matching = self._unmatched[0] = Matching(self._match(matching), _size(matching))
                found = next(matching.steps, None)
                if found is None:
                    self._unmatched.popleft()
                    self._waiting_bytes -= matching.size
                    matching.is_over = True
                else:
                    matching.found += found
            else:
                break
        if self._deliveries or self._unmatched:
            self._schedule_turn()

    def _send(self) -> None:
        """Encodes all waiting messages once, and sends them to each member in one write."""
        messages = self._outgoing
        self._outgoing = []
        self._outgoing_bytes = 0
        peers = list(self._peers()) if messages else ()
        if peers:
            frames = b"".join(map(wire.encode, messages))
            for peer in peers:
                peer.offer(frames, messages)


class Message(NamedTuple):
    """A message and the channel it was published on."""

    channel: str
    data: bytes


class Messages:
    """An async iterator over the messages published on some channels since it was made. Returned by `Node.subscribe`.

    If the reader is too slow, the oldest messages are dropped. If more arrive at once than the node can hold, the
    newest ones are. `missed` counts both.
    """

    def __init__(self, pubsub: PubSub, channels: Iterable[str], ended: asyncio.Future[None]) -> None:
        self._listening = ExitStack()  # ends the subscription when this object is deleted, even if it was never closed
        self._inbox = self._listening.enter_context(_listening(pubsub, {encoded(name) for name in channels}, ended))

    @property
    def missed(self) -> int:
        return self._inbox.missed

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Message:
        inbox = self._inbox
        while not inbox.messages:
            if inbox.is_over:
                raise StopAsyncIteration
            inbox.changed.clear()
            await inbox.changed.wait()
        message = inbox.pop()
        return Message(message.channel.decode("utf-8", "surrogateescape"), message.message)

    async def aclose(self) -> None:
        """Ends the subscription."""
        self._listening.close()


class _Inbox:
    """Messages that wait for the reader of a `Messages`."""

    def __init__(self) -> None:
        self.messages: deque[Publish] = deque()
        self.changed = asyncio.Event()
        self.is_over = False
        """Whether no more messages will come."""
        self.missed = 0
        self._bytes = 0

    def __call__(self, delivery: Delivery) -> None:
        self.messages.append(delivery.message)
        self._bytes += _size(delivery.message)
        while self._bytes > _MAX_INBOX_BYTES:
            self.pop()
            self.missed += 1
        self.changed.set()

    def pop(self) -> Publish:
        message = self.messages.popleft()
        self._bytes -= _size(message)
        return message

    def end(self, ended: asyncio.Future[None]) -> None:
        self.is_over = True
        self.changed.set()


def _size(message: Publish) -> int:
    """Returns the approximate size of a message in memory."""
    return len(message.channel) + len(message.message) + 200


@contextmanager
def _listening(pubsub: PubSub, channels: set[bytes], ended: asyncio.Future[None]) -> Iterator[_Inbox]:
    inbox = _Inbox()
    for channel in channels:
        pubsub.subscribe(CHANNELS, channel, inbox)
    ended.add_done_callback(inbox.end)
    try:
        yield inbox
    finally:
        ended.remove_done_callback(inbox.end)
        inbox.end(ended)
        for channel in channels:
            pubsub.unsubscribe(CHANNELS, channel, inbox)


def encoded(channel: str) -> bytes:
    """Returns a channel's name as bytes. Raises TypeError if it is not a string."""
    if not isinstance(channel, str):
        raise TypeError(f"a channel must be a str, not {type(channel).__name__}")
    return channel.encode("utf-8", "surrogateescape")
