"""A small blocking client for the client port: RESP2, pipelines and timeouts.

It has no connection pool, no retries and no cluster logic, because each caller talks to one known node.
"""

import socket
from collections.abc import Iterator, Sequence
from ssl import SSLContext

from raftfast.valkey.resp.replies import ReplyError, StatusReply, Value, encode_reply, read_reply

Argument = str | bytes | int


def encode_command(arguments: Sequence[Argument]) -> bytes:
    """Encodes a command as a RESP array of bulk strings."""
    return encode_reply([each if isinstance(each, bytes) else str(each) for each in arguments])


class RespClient:
    """One connection. Any exception except `ReplyError` closes it, because later replies could not be matched."""

    def __init__(self, host: str, port: int, *, timeout: float = 5.0, tls: SSLContext | None = None) -> None:
        """Connects. `timeout` is in seconds and applies to the connection and to each read. Raises OSError."""
        self._socket = socket.create_connection((host, port), timeout=timeout)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls is not None:
            self._socket = tls.wrap_socket(self._socket, server_hostname=host)
        self._stream = self._socket.makefile("rb")

    def __enter__(self) -> RespClient:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connection. Further calls do nothing."""
        self._stream.close()
        self._socket.close()

    def call(self, *arguments: Argument) -> Value:
        """Sends a command and returns its reply: a simple string as `str`, a bulk string as `bytes`.

        Raises:
            ReplyError: the reply was an error.
            OSError: the connection broke, no reply came in time, or the reply was not valid RESP2.
        """
        (reply,) = self.pipeline(arguments)
        if isinstance(reply, ReplyError):
            raise reply
        return reply

    def pipeline(self, *commands: Sequence[Argument]) -> Iterator[Value]:
        """Sends several commands at once and yields their replies. Error replies are returned, not raised.

        Raises OSError.
        """
        try:
            self._socket.sendall(b"".join(map(encode_command, commands)))
            for _ in commands:
                reply = read_reply(self._stream)
                yield reply.decode("utf-8", "replace") if isinstance(reply, StatusReply) else reply
        except ValueError as error:
            self.close()
            raise ConnectionError(str(error)) from None
        except BaseException:
            self.close()
            raise
