"""The TLS state of an authenticated connection: encrypts and decrypts its bytes, and does no I/O."""

import ssl

CLOSED = "closed by the peer"
"""The reason if the peer closed the connection without giving one."""

_RECORD_BYTES = 1 << 14
"""Maximum size of a TLS record. A read of this size leaves nothing of a record behind."""

_MAX_BYTES = 1 << 37
"""Bytes of both directions after which a link ends, so that the next one has new keys.

RFC 8446, section 5.5, allows 2^24.5 full records for one key of AES-GCM, about three times as much. Python has no call
for TLS's own KeyUpdate, and OpenSSL never begins one by itself.
"""

_KEYS_USED_UP = "it is time for new TLS keys"


def describe(error: ssl.SSLError) -> str:
    """Returns a readable text for a TLS error, without its error numbers."""
    words = getattr(error, "verify_message", "") or (error.reason or "it failed").replace("_", " ").lower()
    return f"TLS: {words}"


class Cipher:
    """An `ssl.SSLObject` after its handshake, with its two buffers.

    Only one thread may use it at a time: the event loop, or the disk's thread while the link is offloaded.
    """

    def __init__(self, tls: ssl.SSLObject, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO) -> None:
        self._tls = tls
        self._incoming = incoming
        self._outgoing = outgoing
        self._left = _MAX_BYTES
        self.end_reason: str | None = None
        """Why the link must close: `decrypt` has found an error or the peer's end, or the keys are used up."""
        self.is_offloaded = False

    def encrypt(self, data: bytes | memoryview) -> bytes:
        """Returns the bytes to send for `data`. The caller must send all of them, or else end the connection.

        Raises SSLError if TLS has failed. May set `end_reason`.
        """
        self._tls.write(data)
        records = self._outgoing.read()
        self._left -= len(records)
        if self._left < 0:
            self.end_reason = self.end_reason or _KEYS_USED_UP
        return records

    def decrypt(self, data: bytes) -> bytes:
        """Takes bytes from the socket, and returns the content of all complete records. May set `end_reason`."""
        incoming = self._incoming
        incoming.write(data)
        self._left -= len(data)
        if self._left < 0:
            self.end_reason = self.end_reason or _KEYS_USED_UP
        parts: list[bytes] = []
        try:
            while part := self._tls.read(_RECORD_BYTES):
                if not incoming.pending:
                    return b"".join([*parts, part]) if parts else part
                parts.append(part)
            self.end_reason = CLOSED
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            self.end_reason = describe(error)
        return b"".join(parts)

    def take_output(self) -> bytes:
        """Returns what TLS itself has to send after `decrypt`: an alert, or its answer to a request for new keys."""
        return self._outgoing.read()
