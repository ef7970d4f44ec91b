"""Translates between raftfast's frames and those of Valkey's Raft bus (PROTOCOL 19).

The bus has no version. This file follows the branch `cluster-v2` of valkey-io/valkey at `COMMIT`. A link gets a
`Translator` if its first frame is a server's greeting, and all other links keep their bytes.
"""

import re
from collections.abc import Callable
from typing import Final

from raftfast.config import Config
from raftfast.errors import ProtocolError
from raftfast.messages import MAX_ADDRESS_BYTES, Hello, Hi, Module

COMMIT: Final = "eec29ca99"

ENVELOPE: Final = int.from_bytes(b"raftwrap")
"""The id of the MODULE messages whose data is a line that only servers know. They exist only inside a node."""

_DIGITS = 16
_PADDING = "valkey" * 4
"""Fills a server's cluster id up to 40 characters. A server stops reading at its first letter."""

_SHORT_ID = re.compile("[0-9a-f]{16}")
_GREETING = re.compile(rb"(?:HELLO|HI) \S+ \S+ [0-9a-f]{16}")
_MAX_GREETING_BYTES = MAX_ADDRESS_BYTES + 200
_MAGIC = b"RAFT"
_HEADER_BYTES = 8
_ENVELOPE_START = b"MODULE %d " % ENVELOPE

_WORDS = {
    b"HELLO": 4, b"HI": 4, b"MEET": 2, b"ADD_ME": 1, b"WELCOME": 1, b"MEET_REJECTED": None, b"JOINED": 2,
    b"AE": 8, b"AE_ACK": 6, b"INSTALL_SNAPSHOT": 5,
    b"PRE_VOTE_REQ": 5, b"PRE_VOTE": 3, b"VOTE_REQ": 5, b"VOTE": 3, b"TIMEOUT_NOW": 2,
    b"PROPOSE": None, b"REJECT": None, b"UNCHANGED": None,
    b"REPL_OFFSETS": None, b"FAILOVER_PREPARE": 1, b"FAILOVER_PAUSED": 2, b"PUBLISH": 4, b"MODULE": 4,
}  # fmt: skip
"""The verbs of a server, each with the number of words in its first line; None if that varies."""


# ---------------------------------------------------------------------- cluster ids


def is_short_id(text: str) -> bool:
    """Returns whether a text is a cluster id as a server writes it."""
    return _SHORT_ID.fullmatch(text) is not None


def long_id(cluster_id: str) -> str:
    """Returns a cluster id of either form with 40 characters, as a node holds it."""
    return id_for_server(cluster_id) if is_short_id(cluster_id) else cluster_id


def id_for_server(cluster_id: str) -> str:
    """Returns the part of a cluster id that fits into a server's 64 bits, in a form that both makes can read."""
    return cluster_id[:_DIGITS] + _PADDING


def came_from_server(cluster_id: str | None) -> bool:
    return cluster_id is not None and cluster_id.endswith(_PADDING)


def is_same_cluster(one: str, other: str) -> bool:
    """Returns whether two ids name one cluster. Of an id that came from a server, only the first digits are known."""
    return one in (other, id_for_server(other)) or other == id_for_server(one)


# ---------------------------------------------------------------------- messages that the core sends or reads


def is_of_server(greeting: Hello | Hi) -> bool:
    """Returns whether a translated greeting is a server's. A node always names its level."""
    return not greeting.level and came_from_server(greeting.cluster)


def joined(cluster_id: str) -> Module:
    """Returns JOINED, which replaces the cluster id of the sender's greeting."""
    return Module(ENVELOPE, 0, b"JOINED " + cluster_id[:_DIGITS].encode())


def joined_cluster(envelope: Module) -> str:
    """Returns the cluster id in a server's JOINED."""
    return long_id(envelope.data.removeprefix(b"JOINED ").decode("ascii", "replace"))


def reject(reason: str, index: int, entry: bytes) -> Module:
    """Returns REJECT. After a conflict, a server makes its entry again once it has applied `index`."""
    return Module(ENVELOPE, 0, b"REJECT %b %d %b" % (reason.encode(), index, entry))


# ---------------------------------------------------------------------- frames


def begins_as_server(data: bytes) -> bool | None:
    """Returns whether the first bytes of a link are a server's greeting, or None if only more bytes can tell."""
    length = int.from_bytes(data[4:_HEADER_BYTES].ljust(4, b"\0"))
    may_greet = _MAGIC.startswith(data[:4]) and b"H".startswith(data[_HEADER_BYTES : _HEADER_BYTES + 1])
    if not may_greet or length > _MAX_GREETING_BYTES:
        return False
    if len(data) < max(length, _HEADER_BYTES):
        return None
    return _GREETING.fullmatch(data, _HEADER_BYTES, length) is not None


class Translator:
    """Translates the bytes of one connection with a Valkey server, however they are split.

    `max_frame` is the maximum length of a frame in bytes. A server's cluster id is padded to 40 characters, JOINED
    becomes a MODULE message, and REJECT loses its index.
    """

    def __init__(self, max_frame: int = Config().max_frame) -> None:
        self._max_frame = max_frame
        self._unread = bytearray()
        self._unwritten = bytearray()

    @property
    def buffered(self) -> int:
        """The number of bytes that have arrived of a server's incomplete frame."""
        return len(self._unread)

    def read(self, data: bytes) -> bytes:
        """Returns the frames that a server's bytes complete, in the form that `wire.FrameDecoder` reads.

        Raises ProtocolError for a wrong header, or a verb or a number of words that `COMMIT` does not send.
        """
        return self._translate(self._unread, data, _from_server)

    def write(self, data: bytes) -> bytes:
        """Returns the frames of `wire.encode` in a server's form. Leaves out those that a server does not know."""
        return self._translate(self._unwritten, data, _to_server)

    def _translate(self, pending: bytearray, data: bytes, translated: Callable[[bytes], bytes]) -> bytes:
        pending += data
        frames: list[bytes] = []
        while len(pending) >= _HEADER_BYTES:
            length = int.from_bytes(pending[4:_HEADER_BYTES])
            if not pending.startswith(_MAGIC) or not _HEADER_BYTES <= length <= self._max_frame:
                raise ProtocolError(f"a frame does not begin with RAFT and a length of at most {self._max_frame} bytes")
            if len(pending) < length:
                break
            payload = translated(bytes(pending[_HEADER_BYTES:length]))
            del pending[:length]
            if payload:
                frames += (_MAGIC, (_HEADER_BYTES + len(payload)).to_bytes(4), payload)
        return b"".join(frames)


def _from_server(payload: bytes) -> bytes:
    line, newline, body = payload.partition(b"\n")
    words = line.split(b" ")
    if _WORDS.get(words[0], 0) not in (None, len(words)) or line.startswith(_ENVELOPE_START):
        sent = f"{words[0][:32].decode('ascii', 'replace')!r} with {len(words) - 1} fields"
        raise ProtocolError(f"this Valkey server has sent {sent}, so its bus is another one: use commit {COMMIT}")
    match words:
        case [b"AE" | b"AE_ACK", *_]:
            words[-2:] = words[-1], words[-2]  # a server has the round before the count or the offset
        case [b"HELLO" | b"HI", *_]:
            words[3] += _PADDING.encode()
        case [b"JOINED", _]:
            return b"%b0 %d\n%b" % (_ENVELOPE_START, len(line), line)
        case [b"MEET", b"fresh"]:
            words[1] = b"singleton"
        case [b"REJECT", reason, _, *entry]:
            words[1:] = b"conflict" if reason == b"retry-after" else reason, *entry
        case _:
            return payload
    return b" ".join(words) + newline + body


def _to_server(payload: bytes) -> bytes:
    line, newline, body = payload.partition(b"\n")
    words = line.split(b" ")
    if line.startswith(_ENVELOPE_START):
        return body
    if words[0] not in _WORDS:
        return b""
    count = _WORDS[words[0]]
    match words:
        case [b"AE" | b"AE_ACK", *_]:
            words = [*words, b"0", b"0"][:count]  # our round is optional
            words[-2:] = words[-1], words[-2]
        case [b"HELLO" | b"HI", _, _, cluster_id, *_]:
            words[3] = cluster_id[:_DIGITS]
        case [b"MEET", b"singleton"]:
            words[1] = b"fresh"
        case [b"REJECT", *_]:
            words.insert(2, b"0")
    return b" ".join(words[:count]) + newline + body
