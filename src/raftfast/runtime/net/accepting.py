"""Accepts the connections of a port, and pauses while the process can't open any.

asyncio's own server would log a hundred tracebacks a second in this case.
"""

import asyncio
import contextlib
import errno
import socket
from collections.abc import Callable
from dataclasses import dataclass, field
from ssl import SSLContext

from raftfast.runtime.tasks import start_task

from .link import reason_of

_RETRY_SECONDS = 1.0
"""Seconds to wait before trying again when no connection can be accepted."""

_HANDSHAKE_SECONDS = 10.0

_SHORTAGES = {errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM}
"""Errors of `accept` that last. Linux also passes on errors of the new connection, and the next one may be fine."""


@dataclass(eq=False)
class Acceptor:
    """Creates a protocol for each connection to its sockets."""

    _accept_one: Callable[[socket.socket], socket.socket | None]
    """Accepts a connection, or refuses it and returns None."""
    _new_protocol: Callable[[], asyncio.BaseProtocol]
    _on_shortage: Callable[[str], None]
    """Called with the reason when connections can't be accepted, and again only after one was accepted."""
    at_once: int = 1
    """Connections that are accepted in one turn of the event loop at most."""
    ssl: SSLContext | None = None
    """TLS settings for new connections."""
    sockets: list[socket.socket] = field(default_factory=list)
    connecting: dict[asyncio.Task[None], None] = field(default_factory=dict)
    """Tasks of accepted connections that have no protocol yet, the oldest first."""
    _loop: asyncio.AbstractEventLoop = field(default_factory=asyncio.get_running_loop)
    _in_shortage: bool = False

    def serve(self, sock: socket.socket) -> None:
        """Serves a socket. The acceptor owns it from now on, and closes it."""
        sock.setblocking(False)
        self.sockets.append(sock)
        self._watch(sock)

    async def close(self) -> None:
        """Stops listening, even if the caller is cancelled. Completes new connections, or cuts them if they use TLS."""
        while self.sockets:
            sock = self.sockets.pop()
            self._loop.remove_reader(sock)
            sock.close()
        await asyncio.sleep(0)  # lets each task start, so that it closes its socket in any case
        for task in self.connecting if self.ssl is not None else ():
            task.cancel()
        if self.connecting:
            await asyncio.wait(self.connecting)

    def drop_oldest(self) -> bool:
        """Closes the connection that has been in its TLS handshake for longest. Returns whether there was one."""
        if self.ssl is None or not self.connecting:
            return False
        task = next(iter(self.connecting))
        del self.connecting[task]
        self._loop.call_soon(task.cancel)  # by then it has started, and closes its socket
        return True

    def _watch(self, sock: socket.socket) -> None:
        if sock in self.sockets:  # otherwise it was closed meanwhile
            self._loop.add_reader(sock, self._accept, sock)

    def _accept(self, sock: socket.socket) -> None:
        for _ in range(self.at_once):
            try:
                connection = self._accept_one(sock)
            except BlockingIOError:
                return
            except OSError as error:
                if error.errno not in _SHORTAGES:
                    continue
                if not self._in_shortage:
                    self._on_shortage(reason_of(error))
                self._in_shortage = True
                self._loop.remove_reader(sock)
                self._loop.call_later(_RETRY_SECONDS, self._watch, sock)
                return
            self._in_shortage = False
            if connection is not None:
                task = start_task(self._connect(connection), self._loop)
                self.connecting[task] = None
                task.add_done_callback(lambda done: self.connecting.pop(done, None))

    async def _connect(self, connection: socket.socket) -> None:
        """Completes a connection. If this fails, nobody is notified."""
        connection.setblocking(False)
        limit = None if self.ssl is None else _HANDSHAKE_SECONDS
        with contextlib.suppress(OSError):  # includes failures of TLS
            await self._loop.connect_accepted_socket(
                self._new_protocol, connection, ssl=self.ssl, ssl_handshake_timeout=limit
            )
