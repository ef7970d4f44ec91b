"""An authenticated TLS connection between nodes (PROTOCOL 1.1), which a `Link` uses as its transport."""

import asyncio
import ssl

from raftfast.runtime.net.cipher import Cipher

from .link import Link
from .peer_auth import PeerAuth

_PIECE = 1 << 18
"""Bytes to encrypt at a time. The buffer for them grows by copying, and is kept as long as the channel."""


class Channel(asyncio.Protocol):
    """The protocol of the socket. `key` is the key that the peer has proved to have, or None with certificates."""

    def __init__(
        self, transport: asyncio.Transport, cipher: Cipher, link: Link, key: bytes | None, auth: PeerAuth
    ) -> None:
        self.link = link
        self.key = key
        self._auth = auth
        self._transport = transport
        self._cipher = cipher
        link.cipher = cipher
        # the link calls these on its transport, and the socket's transport implements them
        self.get_write_buffer_size = transport.get_write_buffer_size
        self.set_write_buffer_limits = transport.set_write_buffer_limits
        self.get_extra_info = transport.get_extra_info
        self.is_closing = transport.is_closing
        self.is_reading = transport.is_reading
        self.pause_reading = transport.pause_reading
        self.resume_reading = transport.resume_reading
        self.close = transport.close
        self.abort = transport.abort

    def write(self, data: bytes) -> None:
        """Encrypts and sends data of the link. If TLS has failed, cuts the connection and does not raise."""
        cipher = self._cipher
        try:
            if cipher.is_offloaded:  # records of two threads would mix
                self.link.abort("it was used while it was offloaded")
            elif len(data) <= _PIECE:
                self._transport.write(cipher.encrypt(data))
            else:
                for at in range(0, len(data), _PIECE):
                    self._transport.write(cipher.encrypt(memoryview(data)[at : at + _PIECE]))
        except ssl.SSLError:
            self._transport.abort()
        if cipher.end_reason is not None:
            self.link.close(cipher.end_reason)

    def data_received(self, data: bytes) -> None:
        cipher = self._cipher
        plain = cipher.decrypt(data)
        if output := cipher.take_output():
            self._transport.write(output)
        if plain:
            self.link.data_received(plain)
        if cipher.end_reason is not None:
            self.link.close(cipher.end_reason)

    def eof_received(self) -> bool:
        return self.link.eof_received()

    def pause_writing(self) -> None:
        self.link.pause_writing()

    def resume_writing(self) -> None:
        self.link.resume_writing()

    def connection_lost(self, exc: BaseException | None) -> None:
        self._auth.channels.discard(self)
        self.link.connection_lost(exc)
