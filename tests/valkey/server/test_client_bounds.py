"""Limits for all clients together: how much memory they can take, and how long they can block the node's loop."""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import socket

import pytest
from server_site import Raw, ServerSite, open_site, record

from client_cluster import until
from loop_turns import turns
from raftfast import portable
from raftfast.errors import ClusterReset
from raftfast.messages import Publish
from raftfast.runtime.net import accepting
from raftfast.valkey.server import Limits, client_listener, connection
from store_checks import check_store
from store_commands import encode_command

MIB = 1 << 20
TOO_MUCH = b"-ERR all clients together hold too much of this node's memory, and this one holds the most\r\n"
RESET = b"-ERR this node was reset: it has a new id and no longer has the old data, so "


def held(site: ServerSite) -> int:
    """Returns how many bytes all connections hold now."""
    return sum(each.memory_bytes() for each in site.port._connections)


async def half_sent(site: ServerSite, size: int) -> Raw:
    """Returns a client that has sent `size` bytes of a value, but not its last byte."""
    raw = await site.connect()
    raw.writer.write(b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$%d\r\n" % (size + 1) + b"v" * size)
    await until(lambda: any(size <= each.memory_bytes() < size + 100 for each in site.port._connections))
    return raw


async def test_client_that_holds_the_most_memory_is_disconnected_at_the_limit(caplog):
    """Without this limit, twenty clients can hold 1.3 GB. The client gets an error, and the log one line."""

    async def body(site: ServerSite) -> None:
        small = await half_sent(site, 1000)
        largest = await half_sent(site, 5 * MIB)
        others = [await half_sent(site, 2 * MIB) for _ in range(2)]
        raw = await site.connect()
        raw.writer.write(b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$%d\r\n" % (3 * MIB) + b"v" * (3 * MIB) + b"\r\n")
        await raw.expect(b"+OK\r\n")
        assert await largest.rest() == TOO_MUCH
        assert held(site) <= 10 * MIB
        for each in (small, *others):
            await each.ask(b"w\r\n", b"+OK\r\n")
        assert site.port._port.held_bytes == held(site) == 0

    with caplog.at_level(logging.WARNING, "raftfast.server"):
        async with open_site(limits=Limits(max_held_bytes=10 * MIB)) as site:
            await body(site)
    (line,) = [each.getMessage() for each in caplog.records]
    assert line.startswith("clients refused: 1, the last one 127.0.0.1:")


async def test_queued_transactions_count_towards_the_memory_limit():
    async with open_site(limits=Limits(max_held_bytes=4 * MIB)) as site:
        queued, other = await site.connect(), await site.connect()
        value = b"$%d\r\n" % MIB + b"v" * MIB + b"\r\n"
        await queued.ask(b"MULTI\r\n", b"+OK\r\n")
        for _ in range(3):
            await queued.ask(b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n" + value, b"+QUEUED\r\n")
        assert held(site) >= 3 * MIB
        other.writer.write(b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$%d\r\n" % (2 * MIB) + b"v" * (2 * MIB - 1))
        assert await queued.rest() == TOO_MUCH
        await other.ask(b"v\r\n", b"+OK\r\n")


@pytest.mark.slow
async def test_large_reply_is_sent_in_parts_and_other_clients_are_served():
    """A request of 700 bytes can ask for 490 MB. In one step this takes 4 s, and the leader loses its role."""
    count = 245
    reply = b"*%d\r\n" % count + (b"$%d\r\n" % (2 * MIB) + b"v" * (2 * MIB) + b"\r\n") * count
    async with open_site() as site:
        site.node.store.apply(1, encode_command("SET", "k", b"v" * (2 * MIB)))
        raw, other = await site.connect(), await site.connect()
        await raw.ask(b"PING\r\n", b"+PONG\r\n")
        (asking,) = (each for each in site.port._connections if each._begun)
        written: list[int] = []
        write = asking._transport.write
        asking._transport = Spy(asking._transport, lambda data: (written.append(len(data)), write(data)))
        raw.writer.write(b"MGET" + b" k" * count + b"\r\n")
        await until(lambda: written, pause=0.001)
        await other.ask(b"PING\r\n", b"+PONG\r\n")
        assert sum(written) < 8 * MIB, "it waits for its reader"
        assert asking._transport.get_write_buffer_size() < 3 * MIB
        await raw.expect(reply)
        assert max(written) <= 256 << 10
        assert sum(written) == len(reply)
        await raw.ask(b"PING\r\n", b"+PONG\r\n")


class Spy:
    """A transport that calls `write` instead of its own method."""

    def __init__(self, transport: asyncio.Transport, write) -> None:
        self._transport, self.write = transport, write

    def __getattr__(self, name: str):
        return getattr(self._transport, name)


@pytest.mark.medium
async def test_output_for_a_client_that_does_not_read_stays_out_of_the_transport():
    message = b"x" * 100
    frame = b"*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$100\r\n%b\r\n" % message
    async with open_site() as site:
        raw = await site.connect()
        await raw.ask(b"SUBSCRIBE a\r\n", b"*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n")
        (lazy,) = site.port._connections
        transport = lazy._transport
        waiting: list[int] = []

        def write(data: bytes) -> None:
            waiting.append(transport.get_write_buffer_size())
            transport.write(data)

        lazy._transport = Spy(transport, write)
        raw.writer.transport.pause_reading()
        count = 0
        while lazy._unsent_bytes() < MIB:
            for _ in range(100):
                site.node.pubsub.receive(Publish(False, b"a", message))
            count += 100
            await asyncio.sleep(0)
        assert max(waiting) <= 1, "the transport gets nothing while it has something to send"
        raw.writer.transport.resume_reading()
        await raw.expect(frame * count)
        assert lazy._unsent_bytes() == 0


@pytest.mark.medium
async def test_client_that_does_not_read_a_large_reply_is_disconnected_at_the_limit():
    async with open_site(limits=Limits(max_held_bytes=30 * MIB)) as site:
        site.node.store.apply(1, encode_command("SET", "k", b"v" * MIB))
        lazy = await site.connect()
        lazy.writer.write(b"MGET" + b" k" * 20 + b"\r\n")
        await until(lambda: held(site) > 10 * MIB, pause=0.001)
        other = await half_sent(site, 15 * MIB)
        with pytest.raises((AssertionError, ConnectionError)):
            await lazy.expect(b"*20\r\n" + (b"$%d\r\n" % MIB + b"v" * MIB + b"\r\n") * 20)
        await other.ask(b"w\r\n", b"-ERR the command is too long to be replicated: the limit is 8 MiB\r\n")


async def test_client_that_quits_without_reading_is_disconnected_at_the_limit():
    async with open_site(limits=Limits(max_held_bytes=8 * MIB)) as site:
        site.node.store.apply(1, encode_command("SET", "k", b"v" * (8 * MIB)))
        lazy = await site.connect()
        # with a larger buffer, the system could take nearly all of the reply
        lazy.writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        lazy.writer.write(b"SET k 1 GET\r\nQUIT\r\n")
        await until(
            lambda: any(each._client.closing and each.held_bytes for each in site.port._connections), pause=0.001
        )
        other = await half_sent(site, 7 * MIB)
        await until(lambda: site.port.clients == 1)
        await other.ask(b"w\r\n", b"+OK\r\n")


@pytest.mark.medium
async def test_long_pipeline_is_parsed_in_small_steps():
    """256 KiB can hold 130,000 commands. Parsing all of them in one step would block the loop."""
    async with open_site() as site:
        raw, most = await site.connect(), []
        await raw.ask(b"PING\r\n", b"+PONG\r\n")
        (served,) = site.port._connections
        step = served._step
        served._step = lambda arguments: (most.append(len(served._queue)), step(arguments))[1]
        await raw.ask(b"PING\n" * 50_000, b"+PONG\r\n" * 50_000)
        assert len(most) == 50_000
        assert max(most) <= connection._TURN_STEPS


class Exhausted:
    """A listening socket whose first `faults` calls of `accept` fail."""

    def __init__(self, sock: socket.socket, faults: int, number: int = errno.EMFILE) -> None:
        self._sock, self.faults, self.number = sock, faults, number

    def accept(self):
        if self.faults:
            self.faults -= 1
            raise OSError(self.number, os.strerror(self.number))
        return self._sock.accept()

    def __getattr__(self, name: str):
        return getattr(self._sock, name)


async def test_port_without_a_free_descriptor_pauses_and_logs_once(monkeypatch, caplog):
    """asyncio's own server would try again at once, and log a traceback each time."""
    monkeypatch.setattr(accepting, "_RETRY_SECONDS", 0.001)
    socks: list[Exhausted] = []
    bind = client_listener.bind
    monkeypatch.setattr(client_listener, "bind", lambda *where: socks.append(Exhausted(bind(*where), 3)) or socks[-1])

    async def body(site: ServerSite) -> None:
        await (await site.connect()).ask(b"PING\r\n", b"+PONG\r\n")
        assert socks[0].faults == 0

    with caplog.at_level(logging.WARNING, "raftfast.server"):
        async with open_site() as site:
            await body(site)
    (line,) = [each.getMessage() for each in caplog.records]
    assert line.endswith("no connection can be taken: Too many open files")


async def test_port_accepts_connections_after_accept_failed_for_one(monkeypatch, caplog):
    """Linux returns errors of the new connection from `accept`, such as those of its network."""
    bind = client_listener.bind
    monkeypatch.setattr(client_listener, "bind", lambda *where: Exhausted(bind(*where), 3, errno.EHOSTUNREACH))
    monkeypatch.setattr(accepting, "_RETRY_SECONDS", 1000)
    async with open_site() as site:
        await (await site.connect()).ask(b"PING\r\n", b"+PONG\r\n")
    assert not caplog.records


async def test_client_connections_use_tcp_keepalive():
    """Otherwise a client whose machine is gone could wait in BLPOP, and take elements from a list, for ever."""
    async with open_site() as site:
        await (await site.connect()).ask(b"PING\r\n", b"+PONG\r\n")
        (served,) = site.port._connections
        sock = served._transport.get_extra_info("socket")
        options = (portable.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT)
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert [sock.getsockopt(socket.IPPROTO_TCP, each) for each in options] == [300, 100, 3]


async def test_clients_that_connected_before_a_reset_get_an_error():
    """Otherwise their writes would get +OK from a node that has left their cluster, and be lost."""
    async with open_site(record(), record("b" * 40, 7001)) as site:
        waiting, idle, admin = [await site.connect() for _ in range(3)]
        await idle.ask(b"SET a 1\r\n", b"+OK\r\n")
        await admin.ask(b"PING\r\n", b"+PONG\r\n")
        site.node.held = True
        waiting.writer.write(b"SET b 1\r\n")
        await until(lambda: site.node.waiting)

        async def reset() -> None:
            site.node.node_id = "d" * 40
            waiting.writer.write(b"SET d 1\r\n")
            await turns()  # the command arrives before the waiting client gets its error
            site.node.fault = ClusterReset("cluster reset")
            site.node.apply()
            site.node.fault, site.node.held = None, False

        site.node.reset = reset
        admin.writer.write(b"CLUSTER RESET\r\n")
        assert (await waiting.rest()).startswith(b"-ERR cluster reset\r\n" + RESET)
        assert len(site.node.log) == 2, "nothing was begun behind the reset"
        idle.writer.write(b"SET a 2\r\n")
        assert (await idle.rest()).startswith(RESET)
        await admin.ask(b"SET a 3\r\n", b"+OK\r\n+OK\r\n")
        await turns()


@pytest.mark.medium
@pytest.mark.parametrize(
    ("request_", "reply"),
    [
        (b"KEYS k1999?\r\n", b"*10\r\n"),
        (b"CLUSTER COUNTKEYSINSLOT 0\r\n", b":"),
    ],
)
async def test_commands_that_visit_all_keys_run_in_small_steps(request_, reply):
    """KEYS visits all keys, and the first question about a slot builds an index of them."""
    async with open_site() as site:
        store = site.node.store
        for number in range(20_000):
            store.apply(1, encode_command("SET", f"k{number:05}", "v"))
        raw, other = await site.connect(), await site.connect()
        await other.ask(b"PING\r\n", b"+PONG\r\n")
        pieces, slow = [], connection.Connection._send_piece

        def seen(self, parts) -> int:
            pieces.append(self)
            return slow(self, parts)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(connection.Connection, "_send_piece", seen)
            raw.writer.write(request_)
            await until(lambda: pieces, pause=0.001)
            assert len(pieces) < 500
            store.apply(1, encode_command("SET", "k19999", "w"))  # between two steps, as other clients can
            store.apply(1, encode_command("DEL", "k19998"))
            await other.ask(b"PING\r\n", b"+PONG\r\n")
            assert (await asyncio.wait_for(raw.reader.readline(), 60)).startswith(reply.rstrip())
        assert len(pieces) > 1000
        check_store(store)


async def test_scan_with_a_huge_count_returns_a_limited_number_of_keys():
    async with open_site() as site:
        for number in range(3000):
            site.node.store.apply(1, encode_command("SET", f"k{number:05}", "v"))
        raw = await site.connect()
        raw.writer.write(b"SCAN 0 COUNT 1000000\r\n")
        lines = [await raw.reader.readline() for _ in range(4)]
        assert 1000 <= int(lines[3][1:]) < 1100


async def test_patterns_and_keys_that_are_too_long_are_refused():
    """Comparing a key of 8 MiB with a pattern of the same length would block the loop for hours."""
    async with open_site() as site:
        raw = await site.connect()
        await raw.ask(b"KEYS " + b"a" * 257 + b"\r\n", b"-ERR a pattern may have at most 256 bytes\r\n")
        await raw.ask(b"SCAN 0 MATCH " + b"a" * 257 + b"\r\n", b"-ERR a pattern can have at most 256 bytes\r\n")
        await raw.ask(b"SADD s 1\r\n", b":1\r\n")
        await raw.ask(b"SSCAN s 0 MATCH " + b"a" * 257 + b"\r\n", b"-ERR a pattern may have at most 256 bytes\r\n")
        await raw.ask(b"CONFIG GET " + b"a" * 257 + b"\r\n", b"-ERR a pattern may have at most 256 bytes\r\n")
        key = b"k" * 16385
        for line in (b"SET %b 1\r\n", b"MSET a 1 %b 1\r\n", b"DEL a %b\r\n"):
            await raw.ask(line % key, b"-ERR a key may have at most 16384 bytes\r\n")
        await raw.ask(b"SET a " + key + b"\r\n", b"+OK\r\n")
