"""Pub/Sub on the client port: its limits and permissions.

`test_against_valkey` compares the replies with those of a valkey-server.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

import pytest
from server_site import Raw, ServerSite, open_site

from raftfast.messages import Publish
from raftfast.runtime import pubsub
from raftfast.runtime.patterns import glob
from raftfast.valkey.server import Limits, users_of


def frame(*parts: bytes, resp3: bool = False) -> bytes:
    head = b">%d\r\n" if resp3 else b"*%d\r\n"
    return head % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(part), part) for part in parts)


async def subscribed(site: ServerSite, *channels: bytes) -> Raw:
    raw = await site.connect()
    for number, channel in enumerate(channels, 1):
        reply = b"*3\r\n$9\r\nsubscribe\r\n$%d\r\n%b\r\n:%d\r\n" % (len(channel), channel, number)
        await raw.ask(b"SUBSCRIBE %b\r\n" % channel, reply)
    return raw


async def turns_until(condition) -> None:
    while not condition():
        await asyncio.sleep(0)


async def test_subscriber_that_does_not_read_is_disconnected_and_others_get_all_messages(caplog):
    message = b"x" * (1 << 19)

    async def body(site: ServerSite) -> None:
        lazy, quick = await subscribed(site, b"a"), await subscribed(site, b"a")
        publisher, count = await site.connect(), 0
        while len(site.node.pubsub.subscribers[pubsub.CHANNELS][b"a"]) == 2:
            publisher.writer.write(b"*3\r\n$7\r\nPUBLISH\r\n$1\r\na\r\n$%d\r\n%b\r\n" % (len(message), message))
            await publisher.expect(b":2\r\n")
            await quick.expect(frame(b"message", b"a", message))
            count += 1
            assert site.port._port.held_bytes < 6 << 20
        assert count > 4
        told = await lazy.rest()
        assert len(told) < count * len(message)
        await publisher.ask(b"PUBLISH a last\r\n", b":1\r\n")
        await quick.expect(frame(b"message", b"a", b"last"))
        assert site.port._port.held_bytes < 1 << 10, "of the subscription alone"

    with caplog.at_level(logging.WARNING, "raftfast.server"):
        async with open_site(limits=Limits(max_unread_bytes=4 << 20)) as site:
            await body(site)
    assert [each.getMessage().partition(": it ")[2] for each in caplog.records] == [
        "did not read the messages of its subscriptions"
    ]


async def test_number_of_subscriptions_and_size_of_patterns_are_limited(monkeypatch):
    monkeypatch.setattr("raftfast.valkey.server.pubsub_commands.MAX_TOTAL_PATTERN_BYTES", 10)
    async with open_site(limits=Limits(max_subscriptions=3)) as site:
        raw = await site.connect()
        await raw.ask(b"SUBSCRIBE a b c d\r\n", b"-ERR a client may have at most 3 subscriptions\r\n")
        await raw.ask(b"HELLO 3\r\n", b"%7\r\n")
        assert site.node.pubsub.subscribers == {kind: {} for kind in pubsub.KINDS}, "none of them"
        raw, other = await subscribed(site, b"a", b"b"), await site.connect()
        await raw.ask(b"PSUBSCRIBE a b\r\n", b"-ERR a client may have at most 3 subscriptions\r\n")
        await raw.ask(b"PSUBSCRIBE 123456\r\n", b"*3\r\n$10\r\npsubscribe\r\n$6\r\n123456\r\n:3\r\n")
        await other.ask(
            b"PSUBSCRIBE 12345\r\n", b"-ERR the patterns of all clients of this node may have at most 10 bytes\r\n"
        )
        await other.ask(b"PSUBSCRIBE 123456\r\n", b"*3\r\n$10\r\npsubscribe\r\n$6\r\n123456\r\n:1\r\n")
        await other.ask(b"PSUBSCRIBE %b\r\n" % (b"x" * 257), b"-ERR a pattern may have at most 256 bytes\r\n")
        assert sum(each.memory_bytes() for each in site.port._connections) > 4 * 400
        for each in (raw, other):
            each.writer.close()
        await turns_until(lambda: site.port.clients == 1)
        assert site.node.pubsub.subscribers == {kind: {} for kind in pubsub.KINDS}
        assert site.node.pubsub.pattern_bytes == 0


async def test_new_patterns_are_compiled_one_in_each_loop_turn(monkeypatch):
    """Compiling a long pattern takes milliseconds."""
    made = []

    def counted(pattern: bytes) -> Callable[[bytes], object]:
        made.append(pattern)
        return glob(pattern)

    monkeypatch.setattr("raftfast.valkey.server.pubsub_commands.glob", counted)
    monkeypatch.setattr("raftfast.runtime.pubsub.glob", None)
    async with open_site() as site:
        raw, patterns, most = await site.connect(), [b"%d" % number + b"*a" * 120 for number in range(50)], 0
        raw.writer.write(b"PSUBSCRIBE " + b" ".join(patterns) + b"\r\n")
        while site.node.pubsub.subscribers[pubsub.PATTERNS].keys() != set(patterns):
            before = len(made)
            await asyncio.sleep(0)
            most = max(most, len(made) - before)
        assert sorted(made) == sorted(patterns)
        assert most == 1


async def test_message_is_never_sent_in_the_middle_of_a_long_reply():
    value = b"v" * (1 << 20)
    async with open_site() as site:
        raw = await site.connect()
        await raw.ask(b"HELLO 3\r\n", b"%7\r\n")
        await raw.reader.readuntil(b"modules\r\n*0\r\n")
        await raw.ask(b"SUBSCRIBE a\r\n", b">3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n")
        await raw.ask(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$%d\r\n%b\r\n" % (len(value), value), b"+OK\r\n")
        (connection,) = site.port._connections
        raw.writer.write(b"GET k\r\n" * 8)
        await turns_until(lambda: connection._parts is not None)
        site.node.pubsub.publish(Publish(False, b"a", b"hello"))
        reply, message = b"$%d\r\n%b\r\n" % (len(value), value), frame(b"message", b"a", b"hello", resp3=True)
        got = await raw.reader.readexactly(8 * len(reply) + len(message))
        assert got.index(message) % len(reply) == 0
        assert got.replace(message, b"") == reply * 8


@pytest.mark.medium
async def test_publisher_waits_while_many_messages_are_still_undelivered(monkeypatch):
    """Other clients are served meanwhile, and no message is lost. Messages from other members can't wait."""
    monkeypatch.setattr(pubsub, "_DELIVERIES_PER_TURN", 1)
    monkeypatch.setattr(pubsub, "_MAX_WAITING_BYTES", 16 << 10)
    async with open_site() as site:
        listeners = [await subscribed(site, b"a") for _ in range(10)]
        publisher, other = await site.connect(), await site.connect()
        publisher.writer.write(b"PUBLISH a hello\r\n" * 200)
        await turns_until(lambda: site.node.pubsub.is_behind)
        await other.ask(b"PING\r\n", b"+PONG\r\n")
        assert site.node.pubsub.is_behind
        await publisher.expect(b":10\r\n" * 200)
        for each in listeners:
            await each.expect(frame(b"message", b"a", b"hello") * 200)
        assert site.node.pubsub.lost == 0
        for _ in range(1000):
            site.node.pubsub.receive(Publish(False, b"a", b"from another member"))
        assert 900 < site.node.pubsub.lost < 1000


@pytest.mark.medium
async def test_publish_to_a_long_channel_works_with_many_patterns():
    async with open_site() as site:
        listener, publisher, other = [await site.connect() for _ in range(3)]
        patterns = [b"a*", *(b"*%d" % number + b"a" * 250 for number in range(100, 300))]
        listener.writer.write(b"PSUBSCRIBE " + b" ".join(patterns) + b"\r\n")
        await turns_until(lambda: len(site.node.pubsub.subscribers[pubsub.PATTERNS]) == len(patterns))
        publisher.writer.write(b"PUBLISH %b x\r\n" % (b"a" * 1000) * 3)
        await other.ask(b"PING\r\n", b"+PONG\r\n")
        await publisher.expect(b":1\r\n" * 3)
        await publisher.ask(
            b"PUBLISH %b x\r\n" % (b"a" * 1025),
            b"-ERR a channel may have at most 1 KiB, and at most 1 MiB together with its message\r\n",
        )


async def test_message_from_another_member_is_matched_in_several_loop_turns(monkeypatch):
    """In this test, each comparison takes a millisecond."""
    compared, told = [], []

    def slow(pattern: bytes) -> Callable[[bytes], object]:
        return lambda channel: compared.append(pattern) or pattern == b"last"

    monkeypatch.setattr(pubsub, "glob", slow)
    monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: len(compared) / 1000)
    node = pubsub.PubSub()
    for number in range(100):
        node.subscribe(pubsub.PATTERNS, b"%d" % number, told.append)
    node.subscribe(pubsub.PATTERNS, b"last", told.append)
    node.receive(Publish(False, b"a" * 1024, b""))
    most = 0
    while not told:
        before = len(compared)
        await asyncio.sleep(0)
        most = max(most, len(compared) - before)
    assert len(compared) == 101
    assert most <= 4


async def test_long_message_goes_to_few_subscribers_in_each_loop_turn():
    node, told = pubsub.PubSub(), []
    for number in range(100):
        node.subscribe(pubsub.CHANNELS, b"a", lambda message, number=number: told.append(number))
    assert node.publish(Publish(False, b"a", b"x" * (1 << 20))) == 100
    most = 0
    while len(told) < 100:
        before = len(told)
        await asyncio.sleep(0)
        most = max(most, len(told) - before)
    assert most <= 4
    assert sorted(told) == list(range(100))


async def test_user_without_permission_loses_subscriptions_and_cannot_publish():
    users = users_of()
    users.all["al"] = users.changed(users.parsed("user al on >pw +@all ~* &*")["al"], [])
    async with open_site(users=users) as site:
        raw, admin = await site.connect(), await site.connect()
        await raw.ask(b"AUTH al pw\r\n", b"+OK\r\n")
        await raw.ask(b"PSUBSCRIBE a\r\n", b"*3\r\n$10\r\npsubscribe\r\n$1\r\na\r\n:1\r\n")
        await admin.ask(b"ACL SETUSER al -subscribe\r\n", b"+OK\r\n")
        await raw.ask(b"PING\r\n", b"*2\r\n$4\r\npong\r\n$0\r\n\r\n")
        late = await site.connect()
        await late.ask(b"AUTH al pw\r\n", b"+OK\r\n")
        await late.ask(b"ACL WHOAMI\r\n", b"$2\r\nal\r\n")
        (connection,) = [each for each in site.port._connections if each._client.last_command == "acl|whoami"]
        late.writer.write(b"PSUBSCRIBE %b\r\n" % b" ".join([b"%d" % number for number in range(1000)]))
        await turns_until(lambda: connection._parts is not None)
        await admin.ask(b"ACL SETUSER al -@pubsub +publish\r\n", b"+OK\r\n")
        assert b"NOPERM" in await late.line(b"")
        assert await raw.rest() == b"-NOPERM the user of this connection may no longer subscribe\r\n"
        raw = await site.connect()
        await raw.ask(b"AUTH al pw\r\n", b"+OK\r\n")
        await raw.ask(b"PUBLISH a x\r\n", b":0\r\n")
        await raw.ask(b"SUBSCRIBE a\r\n", b"-NOPERM User al has no permissions to run the 'subscribe' command\r\n")
        await admin.ask(b"ACL SETUSER al +@all resetchannels\r\n", b"+OK\r\n")
        await raw.ask(b"PUBLISH a x\r\n", b"-NOPERM User al has no permissions to run the 'publish' command\r\n")
        await raw.ask(b"SET a x\r\n", b"+OK\r\n")
