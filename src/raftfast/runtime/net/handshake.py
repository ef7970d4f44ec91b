"""The beginning of a TLS connection between nodes (PROTOCOL 1.1).

When the peer has proved itself, the connection becomes a `Channel`. `strangers` limits how many handshakes may wait and
for how long.
"""

import asyncio
import ssl
from collections.abc import Callable
from typing import cast

from raftfast.errors import ProtocolError

from .channel import Channel
from .cipher import CLOSED, Cipher, describe
from .link import Link, descriptor_of, ip_of
from .peer_auth import MAX_PROOF_BYTES, PeerAuth, Side, binding_of, proof, proof_frame

ANOTHER_SECRET = "it has another secret"

_MAX_HANDSHAKE_BYTES = 16 << 10
"""Maximum bytes from a peer that has not authenticated itself. A member sends about 400, and perhaps a certificate."""


class Handshake(asyncio.Protocol):
    """A connection whose peer has not authenticated itself yet. `side` is the role of this node.

    It calls `on_done` once: with None after it has opened a link made by `new_link`, or with the reason why it failed.
    """

    def __init__(
        self, auth: PeerAuth, side: Side, new_link: Callable[[], Link], on_done: Callable[[str | None], None]
    ) -> None:
        self._auth = auth
        self._side: Side = side
        self._new_link = new_link
        self._on_done: Callable[[str | None], None] | None = on_done
        """None after the end. This also avoids a reference cycle."""
        self._bytes = 0
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = auth.contexts[side].wrap_bio(self._incoming, self._outgoing, side == "listener")
        self._transport: asyncio.Transport | None = None
        self._keys = auth.keys  # to notice if they change during the handshake
        self._binding = b""
        """See `binding_of`. Empty until TLS is established, and with certificates."""
        self._proof_frame = b""
        self._is_established = False

    @property
    def descriptor(self) -> int:
        """The file descriptor of the socket, or -1 if there is none."""
        return -1 if self._on_done is None or self._transport is None else descriptor_of(self._transport)

    # ------------------------------------------------------------------ called by asyncio

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if self._on_done is None:  # closed while it was connecting
            self._transport.abort()
        elif self._side == "dialer":
            self._advance()

    def data_received(self, data: bytes) -> None:
        self._bytes += len(data)
        if self._bytes > _MAX_HANDSHAKE_BYTES:
            self.end(f"it sent more than {_MAX_HANDSHAKE_BYTES} bytes without authenticating itself")
        else:
            self._incoming.write(data)
            self._advance()

    def connection_lost(self, exc: BaseException | None) -> None:
        self.end(CLOSED)

    # ------------------------------------------------------------------ steps

    def end(self, reason: str) -> None:
        """Closes the connection because of `reason`. Does nothing after the first call, or once there is a link."""
        if self._on_done is not None:
            if self._transport is not None:
                self._transport.close()
            self._finish(reason)

    def _finish(self, reason: str | None) -> None:
        on_done = self._on_done
        self._on_done = None
        if on_done is not None:
            on_done(reason)

    def _advance(self) -> None:
        """Continues the handshake as far as the received data allows."""
        try:
            if not self._is_established:
                self._tls.do_handshake()
                self._is_established = True
                if self._auth.keys:
                    self._begin_proof()
            key = self._read_proof() if self._auth.keys else None
        except ssl.SSLWantReadError:
            self._flush()
        except ssl.SSLError as error:
            self._flush()  # sends the TLS alert that explains the failure
            self.end(describe(error))
        except ProtocolError as error:
            self.end(str(error))
        else:
            self._open(key)

    def _begin_proof(self) -> None:
        self._binding = binding_of(self._tls)
        if not self._binding:
            raise ProtocolError("it shares no TLS channel binding with this node; upgrade Python and raftfast on both")
        if self._side == "dialer":
            self._tls.write(proof_frame(self._auth.proofs("dialer", self._binding)))

    def _read_proof(self) -> bytes:
        """Returns the key that the peer proves, once its PROOF is complete. Raises ProtocolError if it is not ours."""
        while (
            len(self._proof_frame)
            < (int.from_bytes(self._proof_frame[4:8]) if len(self._proof_frame) >= 8 else 8)
            <= MAX_PROOF_BYTES
        ):
            piece = self._tls.read(MAX_PROOF_BYTES)
            if not piece:
                raise ProtocolError(CLOSED)
            self._proof_frame += piece
        key = self._auth.verify_proof(
            "dialer" if self._side == "listener" else "listener", self._binding, self._proof_frame
        )
        if key is None:
            raise ProtocolError(ANOTHER_SECRET)
        if self._side == "listener":
            self._tls.write(proof_frame([proof(key, "listener", self._binding)]))
        # otherwise the link would remain authenticated by an old secret although both sides have a newer one
        elif self._keys is not self._auth.keys:
            raise ProtocolError("the secrets changed during the handshake")
        return key

    def _flush(self) -> None:
        if self._outgoing.pending and self._transport is not None:
            self._transport.write(self._outgoing.read())

    def _open(self, key: bytes | None) -> None:
        """Turns the connection into a channel with a link."""
        self._flush()
        transport = cast(asyncio.Transport, self._transport)
        link = self._new_link()
        channel = Channel(transport, Cipher(self._tls, self._incoming, self._outgoing), link, key, self._auth)
        self._auth.channels.add(channel)
        self._auth.remember(ip_of(transport.get_extra_info("peername")))
        transport.set_protocol(channel)
        self._finish(None)
        link.connection_made(cast(asyncio.Transport, channel))
        channel.data_received(b"")  # processes data that arrived with the last step
