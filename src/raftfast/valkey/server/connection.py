"""One client's connection: parses requests, runs the commands, and sends the replies in the same order.

Commands run one after another, with one exception: consecutive writes are proposed without waiting for each other, so
that a pipeline of writes becomes one batch in the log. A read waits for the writes before it, and for a barrier that
started after the read arrived. Reads that arrive together share a barrier, which runs at the same time as the writes.

`PortState.held_bytes` limits the memory for all clients together. To keep the event loop free, a connection yields
after a number of steps. A command is one step, and so is each argument of a long command; a piece of a long reply is
several.
"""

import asyncio
import ipaddress
import logging
import time
from collections import deque
from dataclasses import replace
from types import CoroutineType
from typing import Any, cast

from raftfast.errors import Busy
from raftfast.runtime.pubsub import Delivery
from raftfast.runtime.tasks import start_task
from raftfast.valkey.resp.replies import ReplyError, encode_reply
from raftfast.valkey.resp.table import Row, find
from raftfast.valkey.store import Over

from .command import (
    Client,
    ClientCommand,
    PortState,
    log_unexpected,
    refusal_of,
    refuse_if_not_allowed,
    result_of,
    retrieve_exception,
)
from .kv.key_commands import propose, read
from .kv.waiting_pops import run_blocking
from .pubsub_commands import message_of, unsubscribe_all
from .request_parser import Limits, Parts, Reply, RequestParser
from .transaction import enqueue

_logger = logging.getLogger("raftfast.server")

_FLUSH_BYTES = 64 << 10
_RESUME_BYTES = 256 << 10
_TURN_STEPS = 1024
_PIECE_STEPS = 64
_EMPTY_STEPS = 256
"""Steps for an empty piece, which stands for work without output: usually a scan of 1/1,024 of all keys."""

_LINGER_SECONDS = 2.0
_HTTP_WORDS = (b"POST", b"HOST:")
_WAS_RESET = (
    "ERR this node was reset: it has a new id and no longer has the old data, so connect again or use another node"
)
_DENIED = "DENIED only local clients are served without a password: start the node with --password-file or --insecure"
_READS_TOO_SLOWLY = "ERR too many unread messages: the client reads its subscriptions too slowly"
_HOLDS_TOO_MUCH = "ERR all clients together hold too much of this node's memory, and this one holds the most"


class Connection(asyncio.Protocol):
    """The connection of one client.

    Invariants:
    1. While writes are outstanding, only further writes are started.
    2. `_queue` holds commands in the order of arrival, and the parser holds the data after them. `_begun` counts the
       commands that have left the queue.
    3. Replies are sent in the order of the commands.
    """

    def __init__(self, port: PortState, client_id: int, connections: set[Connection], *, tls: bool = False) -> None:
        self._port = port
        self._connections = connections
        self._tls = tls
        self._limits = port.limits
        self._client = Client(
            client_id, port, port.users.at_connection(), self.end, self.on_delivery, port.node.node_id
        )
        self._is_unauthenticated = not self._client.user.name
        self._parser = RequestParser(_before_auth(port.limits) if self._is_unauthenticated else port.limits)
        self._transport: asyncio.Transport | None = None
        self._queue: deque[list[bytes]] = deque()
        self._queue_bytes = 0
        self._begun = 0
        self._outstanding: deque[asyncio.Future[bytes | None]] = deque()
        self._out: list[bytes] = []
        self._out_bytes = 0
        self._parts: Parts | None = None  # the rest of a long reply
        self._messages: list[bytes] = []  # Pub/Sub messages that are not yet written
        self._message_bytes = 0
        self._task: asyncio.Task[Reply] | None = None
        self._barrier: asyncio.Future[ReplyError | None] | None = None
        self._barrier_end = 0  # the latest barrier covers the commands numbered below this
        self._is_paused = False
        self._unsent = bytearray()  # output that waits until the transport has sent all that it has
        self._reading = True
        self._advance_is_due = False
        self._linger: asyncio.TimerHandle | None = None
        self.held_bytes = 0
        self.closed: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    # -- callbacks of asyncio --------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if self._port.closed:
            self._client.closing = True
            self._transport.abort()
            return
        self._port.connections_received += 1
        # Unsent output waits in this connection, and not in the transport.
        self._transport.set_write_buffer_limits(high=1, low=0)
        peer = self._transport.get_extra_info("peername")
        local = self._transport.get_extra_info("sockname")
        self._client.ipv6 = isinstance(peer, tuple) and len(peer) == 4
        self._client.address = _endpoint(peer)
        self._client.local_address = _endpoint(local)
        self._port.clients[self._client.id] = self._client
        self._connections.add(self)
        if not self._port.insecure and self._port.users.all["default"].is_open and is_beyond_loopback(peer):
            self._port.report(
                "the user `default` has no password, and the client is on another machine", self._client.address
            )
            self.end(_DENIED)

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        self._client.closing = True
        if self._linger is not None:
            self._linger.cancel()
        self._port.clients.pop(self._client.id, None)
        self._connections.discard(self)
        self._release()
        if self._task is not None:
            self._task.cancel()
        for waiting in self._outstanding:
            # the proposal goes on; its exception must be retrieved, or asyncio logs a warning
            waiting.add_done_callback(retrieve_exception)
        self._outstanding.clear()
        if not self.closed.done():
            self.closed.set_result(None)

    def data_received(self, data: bytes) -> None:
        if self._client.closing or self._client.has_ended:
            return
        self._client.last_at = time.monotonic()
        self._port.bytes_in += len(data)
        self._parse(data, 0 if self._queue else self._parser_steps())
        self._advance()

    def eof_received(self) -> bool:
        if self._linger is not None or self._client.waits:
            return False  # asyncio may close the connection: nothing more will arrive
        self._client.has_ended = True
        self._advance()
        # `_advance` closes the connection after the last reply. A TLS connection cannot be half-closed.
        return not self._tls

    def pause_writing(self) -> None:
        self._is_paused = True

    def resume_writing(self) -> None:
        self._is_paused = False
        while self._unsent and not self._is_paused:
            self._write_unsent(_RESUME_BYTES)
        self._advance()

    def finish(self) -> None:
        """Closes the connection after the replies to all received commands. A waiting blocking command gets no reply.

        Otherwise an element taken by a pop in progress would be lost.
        """
        if self._linger is not None or self._client.waits:
            self.close()
        else:
            self._client.has_ended = True
            self._advance()

    def close(self) -> None:
        """Closes the connection after sending the replies that are ready. Waiting commands get no reply."""
        self._client.closing = True
        if self._transport is not None and not self._transport.is_closing():  # asyncio's TLS breaks if closed twice
            self._flush_all()
            self._transport.close()

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def end(self, reason: str) -> None:
        """Disconnects the client and frees everything held for it.

        The client gets `reason`, the text of an error, unless it could mistake it for the reply to an earlier command.
        """
        if self._transport is None:
            return
        self._flush()
        owed = self._outstanding or self._task is not None or self._parts is not None or self._output_full()
        if not owed:
            self._write_unsent(len(self._unsent))
        self._release()
        if owed or self._client.closing:
            self._client.closing = True
            self.abort()
        else:
            self._close_after_fault(reason)

    # -- flow of commands and replies --------------------------------------------------------------------------------

    def _parser_steps(self) -> int:
        """Returns how many steps the parser may take: before login only one, as the next command may be AUTH.

        Also switches the limits of the parser after a login or a RESET.
        """
        if self._is_unauthenticated == bool(self._client.user.name):  # changed by AUTH or RESET
            self._is_unauthenticated = not self._is_unauthenticated
            self._parser.set_limits(_before_auth(self._limits) if self._is_unauthenticated else self._limits)
        return 1 if self._is_unauthenticated else _TURN_STEPS

    def _parse(self, data: bytes, most: int) -> None:
        before = self._parser.held_bytes + len(data)
        self._queue.extend(self._parser.feed(data, most))
        self._queue_bytes += before - self._parser.held_bytes

    def _advance(self) -> None:
        """Runs the commands that can run now, sends the replies, and pauses or resumes reading."""
        try:
            self._send_messages()
            steps = 0
            is_lost = self._client.node_id != self._port.node.node_id
            if is_lost:
                self._close_after_reset()
            while self._task is None and not self._output_full() and not self._client.closing and not is_lost:
                if steps >= _TURN_STEPS:
                    self._advance_later()
                    break
                if self._parts is not None:
                    steps += self._send_piece(self._parts)
                elif self._queue:
                    if not self._step(self._queue[0]):
                        break
                    steps += 1
                elif self._parser.is_cut:
                    most = self._parser_steps()
                    self._parse(b"", most)
                    steps += most
                else:
                    break
                if self._out_bytes >= _FLUSH_BYTES:
                    self._flush()
            self._flush()
            self._close_if_answered()
            self._set_reading()
            self._update_held_bytes()
        except Exception as fault:
            log_unexpected("a client's connection failed", fault)
            self.abort()

    def _advance_later(self) -> None:
        """Continues in the next turn of the event loop, so that a long pipeline does not delay heartbeats."""
        if not self._advance_is_due:
            self._advance_is_due = True
            asyncio.get_running_loop().call_soon(self._on_next_turn)

    def _on_next_turn(self) -> None:
        self._advance_is_due = False
        self._advance()

    def _flush(self) -> None:
        if self._out and self._transport is not None and not self._transport.is_closing():
            data = b"".join(self._out)
            self._port.bytes_out += len(data)
            if self._is_paused:
                self._unsent += data
            else:
                self._transport.write(data)
        self._out.clear()
        self._out_bytes = 0

    def _flush_all(self) -> None:
        """Passes all output to the transport, even if it is paused. For a connection that is about to close."""
        self._flush()
        self._write_unsent(len(self._unsent))

    def _write_unsent(self, most: int) -> None:
        if self._unsent and self._transport is not None and not self._transport.is_closing():
            self._transport.write(self._unsent[:most])
        del self._unsent[:most]

    def _unsent_bytes(self) -> int:
        return 0 if self._transport is None else len(self._unsent) + self._transport.get_write_buffer_size()

    def _output_full(self) -> bool:
        """Returns whether the client has so much unread output that its next commands must wait."""
        return self._is_paused and self._unsent_bytes() > self._limits.write_buffer_bytes

    def _close_after_reset(self) -> None:
        """Disconnects the client after a reset of the node, so that its commands do not reach a different node.

        The client that sent CLUSTER RESET stays connected: the command has updated its `Client.node_id`.
        """
        if self._outstanding or self._task is not None:
            return  # these commands fail because of the reset; no others are started
        if self._queue or self._parser.held_bytes or self._parts is not None:
            self.end(_WAS_RESET)

    def _close_if_answered(self) -> None:
        """Closes the connection after the last reply if the client has ended its side or sent invalid data."""
        if self._linger is not None:
            return
        if self._client.closing:
            self.close()
        elif self._queue or self._outstanding or self._task is not None or self._output_full():
            return
        elif self._parser.is_cut or self._parts is not None:
            return  # continues in the next turn
        elif self._parser.fault is not None:
            self._close_after_fault(f"ERR {self._parser.fault}")
        elif self._client.has_ended:
            self.close()

    def _close_after_fault(self, reason: str) -> None:
        """Sends an error and closes the sending side. Discards incoming data for a while, then closes the connection.

        If a socket is closed while it has unread data, the connection is reset. A client that is still sending a value
        would then see the reset and not the error.
        """
        self._out.append(encode_reply(ReplyError(reason)))
        if self._client.has_ended or self._transport is None or not self._transport.can_write_eof():
            self.close()
            return
        self._client.closing = True
        self._flush_all()
        self._linger = asyncio.get_running_loop().call_later(_LINGER_SECONDS, self.abort)
        if not self._reading:
            self._reading = True
            self._transport.resume_reading()
        self._transport.write_eof()

    def _set_reading(self) -> None:
        wanted = not self._output_full()
        if wanted and (self._queue or self._parser.is_cut):
            wanted = self._queue_bytes + self._parser.held_bytes <= self._limits.max_backlog_bytes
        if wanted == self._reading or self._client.has_ended or self._transport is None or self._transport.is_closing():
            return
        self._reading = wanted
        if wanted:
            self._transport.resume_reading()
        else:
            self._transport.pause_reading()

    # -- memory ------------------------------------------------------------------------------------------------------

    def _release(self) -> None:
        self._queue.clear()
        self._out.clear()
        self._unsent.clear()
        self._messages.clear()
        self._parts = None
        self._queue_bytes = 0
        self._out_bytes = 0
        self._message_bytes = 0
        self._parser = RequestParser(self._limits)
        self._client.end_transaction()
        unsubscribe_all(self._client)
        self._port.held_bytes -= self.held_bytes
        self.held_bytes = 0

    def _update_held_bytes(self) -> None:
        """Updates the memory held for this client, and frees memory if all clients together hold too much."""
        held = self.memory_bytes()
        if held != self.held_bytes and self._transport is not None:
            self._port.held_bytes += held - self.held_bytes
            self.held_bytes = held
            if self._port.held_bytes > self._limits.max_held_bytes:
                self._evict_clients()

    def memory_bytes(self) -> int:
        held = self._queue_bytes + self._parser.held_bytes + self._client.transaction_bytes
        held += self._message_bytes + self._client.subscription_bytes
        if self._parts is not None:
            held += self._parts.held_bytes
        return held + self._unsent_bytes()

    def _evict_clients(self) -> None:
        """Disconnects the clients that hold the most, until an eighth of the memory is free.

        A smaller part would soon be used up, and then each event would start this again.
        """
        for each in self._connections:
            each.held_bytes = each.memory_bytes()  # clients may have read some replies since
        self._port.held_bytes = sum(each.held_bytes for each in self._connections)
        if self._port.held_bytes <= self._limits.max_held_bytes:
            return
        for each in sorted(self._connections, key=lambda each: each.held_bytes, reverse=True):
            if self._port.held_bytes <= self._limits.max_held_bytes * 7 // 8:
                break
            self._port.report("all clients together hold too much memory, and it held the most", each._client.address)
            each.end(_HOLDS_TOO_MUCH)

    # -- Pub/Sub -----------------------------------------------------------------------------------------------------

    def on_delivery(self, delivery: Delivery) -> None:
        """Queues a message for the client. It is sent in the next turn of the event loop, together with others."""
        if delivery.name not in self._client.subscribed[delivery.kind] or self._transport is None:
            return  # the client has unsubscribed in the meantime
        message = message_of(delivery, self._client.resp3)
        self._messages.append(message)
        self._message_bytes += len(message)
        if self._message_bytes + self._unsent_bytes() > self._limits.max_unread_bytes:
            self._port.report("it did not read the messages of its subscriptions", self._client.address)
            self.end(_READS_TOO_SLOWLY)
        else:
            self._advance_later()

    def _send_messages(self) -> None:
        """Moves the queued messages to the output, but never in the middle of a long reply."""
        if self._messages and self._parts is None:
            self._out += self._messages
            self._out_bytes += self._message_bytes
            self._messages.clear()
            self._message_bytes = 0

    # -- commands ----------------------------------------------------------------------------------------------------

    def _step(self, line: list[bytes]) -> bool:
        """Runs or starts the first command of the queue. Returns False if the command has to wait."""
        client = self._client
        try:
            row = find(self._port.commands, line)
            row.check_arity(line)
            refuse_if_not_allowed(client, row)
        except ReplyError as refusal:
            if self._outstanding:
                return False
            if line[0].upper() in _HTTP_WORDS:
                self._refuse_http()
                return False
            client.transaction_broken = client.transaction is not None
            self._dequeue()
            self._reply(refusal if client.user.name else ReplyError("NOAUTH Authentication required."))
            return True
        client.last_command = row.name
        if client.transaction is None and not isinstance(row, ClientCommand) and not row.waits:
            if row.writes:
                return self._begin_write(line)
            if not self._barrier_passed():
                return False
        if self._outstanding:
            return False
        try:
            reply = self._begin(row, line)
        except Over:
            return self._begin_write(line)
        except Exception as fault:
            client.transaction_broken = client.transaction is not None
            reply = refusal_of(fault)
        self._dequeue()
        if isinstance(reply, CoroutineType):
            self._task = start_task(reply)
            self._task.add_done_callback(self._on_task)
        else:
            self._reply(reply)
        return True

    def _begin(self, row: Row, line: list[bytes]) -> Any:
        """Returns the reply of a command, or a coroutine that returns it."""
        client = self._client
        if isinstance(row, ClientCommand) and (client.transaction is None or row.in_transaction == "at once"):
            return row.call(client, line)
        if client.transaction is not None:
            return enqueue(client, row, line)
        if row.waits:
            return run_blocking(client, row, line)
        return (self._barrier and self._barrier.result()) or read(client, line)

    def _refuse_http(self) -> None:
        """Disconnects a client that speaks HTTP, as Redis does.

        Otherwise a web page could make a browser send a form whose lines are commands.
        """
        _logger.warning("disconnected %s because it speaks HTTP", self._client.address or "a client")
        self._queue.clear()
        self._client.closing = True

    def _reply(self, reply: Reply) -> None:
        if isinstance(reply, Parts):
            self._parts = reply
        else:
            self._send(encode_reply(reply, self._client.resp3))

    def _send(self, data: bytes) -> None:
        self._out.append(data)
        self._out_bytes += len(data)

    def _send_piece(self, parts: Parts) -> int:
        """Sends the next piece of a long reply. Returns the number of steps."""
        piece = next(parts.pieces, None)
        if piece is None:
            self._parts = None
            self._send_messages()
        else:
            self._send(piece)
        return _PIECE_STEPS if piece or piece is None else _EMPTY_STEPS

    def _dequeue(self) -> None:
        self._queue.popleft()
        if not self._queue:
            self._queue_bytes = 0
        self._begun += 1
        self._port.commands_run += 1

    # -- writes ------------------------------------------------------------------------------------------------------

    def _begin_write(self, line: list[bytes]) -> bool:
        if len(self._outstanding) >= self._limits.max_pipeline:
            return False
        try:
            waiting = propose(self._client, line)
        except Exception as fault:
            if isinstance(fault, Busy) and self._outstanding:
                return False  # wait until earlier writes of this pipeline are done
            waiting = asyncio.get_running_loop().create_future()
            waiting.set_exception(fault)
        self._dequeue()
        self._outstanding.append(waiting)
        if len(self._outstanding) == 1:
            self._wait_for_first_write()
        return True

    def _wait_for_first_write(self) -> None:
        """Sends the replies of finished writes in order, then waits for the first unfinished one.

        Only that write gets a callback, because the writes after it are usually done at the same time.
        """
        while self._outstanding:
            first = self._outstanding[0]
            if not first.done():
                first.add_done_callback(self._on_first_write)
                return
            self._outstanding.popleft()
            self._send(result_of(first))

    def _on_first_write(self, done: asyncio.Future[bytes | None]) -> None:
        if self._outstanding:
            self._wait_for_first_write()
            self._advance()

    # -- reads -------------------------------------------------------------------------------------------------------

    def _barrier_passed(self) -> bool:
        """Returns whether a barrier has passed that started after the first queued command arrived.

        Starts such a barrier if there is none.
        """
        if self._begun >= self._barrier_end:
            self._barrier = self._port.barrier()
            self._barrier_end = self._begun + len(self._queue)
            self._barrier.add_done_callback(self._on_barrier)
        return self._barrier is not None and self._barrier.done()

    def _on_barrier(self, done: asyncio.Future[ReplyError | None]) -> None:
        self._advance()

    # -- commands that wait ------------------------------------------------------------------------------------------

    def _on_task(self, done: asyncio.Task[Reply]) -> None:
        self._task = None
        # cancelled, but not by this connection: the node has given up its waiting calls
        fault = asyncio.CancelledError() if done.cancelled() else done.exception()
        if self._transport is not None:
            self._reply(done.result() if fault is None else refusal_of(fault, is_change=True))
            self._advance()


def _before_auth(limits: Limits) -> Limits:
    """Returns the limits before login. They allow HELLO with all its options and a long password."""
    return replace(limits, max_arguments=10, max_bulk_bytes=16_384, max_line_bytes=16_384)


def is_beyond_loopback(peer: object) -> bool:
    """Returns whether a socket name belongs to another machine, or could."""
    if not isinstance(peer, tuple):
        return False  # a socket without an address is local
    address = ipaddress.ip_address(str(peer[0]).partition("%")[0])
    mapped = address.ipv4_mapped if isinstance(address, ipaddress.IPv6Address) else None
    return not (mapped or address).is_loopback


def _endpoint(name: object) -> str:
    """Returns `host:port` of a socket name, with IPv6 in brackets. Returns an empty string if it has no address."""
    if not isinstance(name, tuple) or len(name) < 2:
        return ""
    return f"[{name[0]}]:{name[1]}" if ":" in str(name[0]) else f"{name[0]}:{name[1]}"
