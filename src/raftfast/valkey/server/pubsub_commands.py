"""The Pub/Sub commands, such as SUBSCRIBE, PUBLISH and PUBSUB, and the encoding of messages for clients.

`raftfast.runtime.pubsub` keeps the subscriptions and delivers the messages. Every member accepts the channels of every
shard.
"""

from collections.abc import Iterator, Mapping, Sequence

from raftfast.messages import Publish
from raftfast.runtime.patterns import glob
from raftfast.runtime.pubsub import (
    CHANNELS,
    MAX_TOTAL_PATTERN_BYTES,
    PATTERNS,
    SHARD_CHANNELS,
    Delivery,
    Matcher,
    new_message,
)
from raftfast.valkey.resp.replies import Encoded, Push, ReplyError, Value, encode_reply
from raftfast.valkey.resp.table import Key
from raftfast.valkey.store import check_pattern

from .command import Client, commands, refuse_if_not_allowed
from .request_parser import Parts, Reply, gathered

_NAMES_AT_ONCE = 1000
_COMPILED_AT_ONCE = 64
"""Bytes of patterns compiled in one step."""

_NO_MATCHERS: Mapping[bytes, Matcher] = {}
_MAX_COMPARED_PER_STEP = 1 << 20
"""Limit for comparing patterns in one step, which takes up to 2 ms: bytes of patterns times bytes of the channel."""


COMMANDS, command = commands("pubsub")


def message_of(delivery: Delivery, resp3: bool) -> bytes:
    """Returns a message encoded for clients. All clients with the same protocol version share the result."""
    found = delivery.encoded.get(resp3)
    if found is None:
        names = (delivery.name, delivery.message.channel) if delivery.kind == PATTERNS else (delivery.name,)
        parts = [delivery.kind + b"message", *names, delivery.message.message]
        found = delivery.encoded[resp3] = encode_reply(Push(parts), resp3)
    return found


def _confirmation(client: Client, word: bytes, kind: bytes, name: bytes | None) -> bytes:
    """Encodes the confirmation that a client has subscribed to a channel or unsubscribed from it."""
    subscribed = client.subscribed
    count = len(subscribed[kind]) if kind == SHARD_CHANNELS else len(subscribed[CHANNELS]) + len(subscribed[PATTERNS])
    return encode_reply(Push([kind + word, name, count]), client.resp3)


# -- subscriptions ---------------------------------------------------------------------------------------------------


def _subscribe(
    client: Client, kind: bytes, names: tuple[bytes, ...], matchers: Mapping[bytes, Matcher] = _NO_MATCHERS
) -> Encoded:
    """Subscribes a client to all given names, or to none if a limit would be exceeded. Raises ReplyError then."""
    mine = client.subscribed[kind]
    pubsub = client.port.pubsub
    new = set(names) - mine.keys()
    _check(client, kind, new)
    notices = []
    for name in names:
        if name in new:
            new.remove(name)
            mine[name] = None
            client.subscription_bytes += _memory_of(name)
            pubsub.subscribe(kind, name, client.on_delivery, matchers.get(name))
        notices.append(_confirmation(client, b"subscribe", kind, name))
    return Encoded(b"".join(notices))


def _check(client: Client, kind: bytes, new: set[bytes]) -> None:
    """Raises ReplyError if the client or the node would have too many subscriptions."""
    most = client.port.limits.max_subscriptions
    if sum(map(len, client.subscribed.values())) + len(new) > most:
        raise ReplyError(f"ERR a client may have at most {most} subscriptions")
    if kind != PATTERNS:
        return
    for name in new:
        check_pattern(name)
    pubsub = client.port.pubsub
    added = sum(len(name) for name in new if name not in pubsub.subscribers[kind])
    if pubsub.pattern_bytes + added > MAX_TOTAL_PATTERN_BYTES:
        raise ReplyError(
            f"ERR the patterns of all clients of this node may have at most {MAX_TOTAL_PATTERN_BYTES} bytes"
        )


def _unsubscribe(client: Client, kind: bytes, names: tuple[bytes, ...]) -> Encoded:
    """Ends the given subscriptions of a client, or all of this kind if none is given."""
    left: Sequence[bytes | None] = names or list(client.subscribed[kind]) or [None]
    notices = []
    for name in left:
        if name in client.subscribed[kind]:
            _unsubscribe_one(client, kind, name)
        notices.append(_confirmation(client, b"unsubscribe", kind, name))
    return Encoded(b"".join(notices))


def _unsubscribe_one(client: Client, kind: bytes, name: bytes) -> None:
    del client.subscribed[kind][name]
    client.subscription_bytes -= _memory_of(name)
    client.port.pubsub.unsubscribe(kind, name, client.on_delivery)


def unsubscribe_all(client: Client) -> None:
    for kind, names in client.subscribed.items():
        for name in list(names):
            _unsubscribe_one(client, kind, name)


def _memory_of(name: bytes) -> int:
    """Returns the approximate memory of a subscription, in bytes."""
    return len(name) + 400


@command("pubsub")
def subscribe(client: Client, channel: bytes, *channels: bytes) -> Value:
    """Subscribes to channels."""
    return _subscribe(client, CHANNELS, (channel, *channels))


@command("pubsub")
def ssubscribe(client: Client, channel: Key, *channels: Key) -> Value:
    """Subscribes to shard channels."""
    return _subscribe(client, SHARD_CHANNELS, (channel, *channels))


@command("pubsub")
def psubscribe(client: Client, pattern: bytes, *patterns: bytes) -> Reply:
    """Subscribes to all channels that match a pattern."""
    names = (pattern, *patterns)
    _check(client, PATTERNS, set(names) - client.subscribed[PATTERNS].keys())

    def pieces() -> Iterator[bytes]:
        matchers = {}  # compiling a pattern may take some milliseconds
        for name in set(names):
            matchers[name] = glob(name)
            for _ in range(0, len(name) + 1, _COMPILED_AT_ONCE):
                yield b""
        try:
            refuse_if_not_allowed(client, client.port.commands[b"PSUBSCRIBE"])
            yield _subscribe(client, PATTERNS, names, matchers)
        except ReplyError as refusal:  # a limit was reached, or the client's rights changed, in the meantime
            yield encode_reply(refusal)

    return Parts(pieces())


@command("pubsub")
def unsubscribe(client: Client, *channels: bytes) -> Value:
    """Unsubscribes from the given channels, or from all: [channel [channel ...]]."""
    return _unsubscribe(client, CHANNELS, channels)


@command("pubsub")
def sunsubscribe(client: Client, *channels: Key) -> Value:
    """Unsubscribes from the given shard channels, or from all: [channel [channel ...]]."""
    return _unsubscribe(client, SHARD_CHANNELS, channels)


@command("pubsub")
def punsubscribe(client: Client, *patterns: bytes) -> Value:
    """Unsubscribes from the given patterns, or from all: [pattern [pattern ...]]."""
    return _unsubscribe(client, PATTERNS, patterns)


# -- messages --------------------------------------------------------------------------------------------------------


@command("pubsub", "fast")
def publish(client: Client, channel: bytes, message: bytes) -> Reply:
    """Publishes a message to a channel and returns the number of receivers on this node."""
    return _publish(client, new_message(False, channel, message))


@command("pubsub", "fast")
def spublish(client: Client, channel: Key, message: bytes) -> Reply:
    """Publishes a message to a shard channel and returns the number of receivers on this node."""
    return _publish(client, new_message(True, channel, message))


def _publish(client: Client, message: Publish) -> Reply:
    pubsub = client.port.pubsub
    if pubsub.pattern_bytes * (len(message.channel) + 16) < _MAX_COMPARED_PER_STEP and not pubsub.is_behind:
        return pubsub.publish(message)

    def pieces() -> Iterator[bytes]:
        while pubsub.is_behind:
            yield b""
        matching = pubsub.publish_in_turns(message)
        while not matching.is_over:
            yield b""
        yield encode_reply(matching.found)

    return Parts(pieces(), len(message.message))


# -- PUBSUB ----------------------------------------------------------------------------------------------------------


@command("pubsub")
def pubsub_channels(client: Client, pattern: bytes = b"*") -> Reply:
    """Returns the channels that have subscribers on this node: [pattern]."""
    return _channels(client, CHANNELS, pattern)


@command("pubsub")
def pubsub_shardchannels(client: Client, pattern: bytes = b"*") -> Reply:
    """Returns the shard channels that have subscribers on this node: [pattern]."""
    return _channels(client, SHARD_CHANNELS, pattern)


def _channels(client: Client, kind: bytes, pattern: bytes) -> Reply:
    check_pattern(pattern)
    fits = glob(pattern)
    names = list(client.port.pubsub.subscribers[kind])
    starts = range(0, len(names), _NAMES_AT_ONCE)
    return gathered([*filter(fits, names[start : start + _NAMES_AT_ONCE])] for start in starts)


@command("pubsub")
def pubsub_numsub(client: Client, *channels: bytes) -> Value:
    """Returns the number of subscribers of each channel: [channel ...]."""
    return _counts(client, CHANNELS, channels)


@command("pubsub")
def pubsub_shardnumsub(client: Client, *channels: bytes) -> Value:
    """Returns the number of subscribers of each shard channel: [channel ...]."""
    return _counts(client, SHARD_CHANNELS, channels)


def _counts(client: Client, kind: bytes, names: tuple[bytes, ...]) -> Value:
    subscribers = client.port.pubsub.subscribers[kind]
    return [each for name in names for each in (name, len(subscribers.get(name, ())))]


@command("pubsub")
def pubsub_numpat(client: Client) -> Value:
    """Returns the number of patterns that have subscribers."""
    return len(client.port.pubsub.subscribers[PATTERNS])
