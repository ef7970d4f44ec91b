"""The replies of commands: Python values, and their encoding and decoding as RESP2 or RESP3.

None is a null, `bytes` and `str` are strings, an int is a number and a float a double. A list is an array, `Members` a
set and a dict a map. A ReplyError may take the place of any value.
"""

from collections.abc import Iterable, Iterator
from decimal import Decimal
from itertools import chain
from typing import Any, BinaryIO

from raftfast.errors import RaftError

MAX_REPLY_BYTES = 64 << 20
"""Longest reply of a log entry, as measured by `size_of`. Every member creates the reply, wherever the client is."""

_PIECE_BYTES = 64 << 10
_SHORT_BYTES = 1024
_MAX_LINE_BYTES = 64 << 10


class ReplyError(RaftError, ValueError):
    """A refusal by the store: the command changed nothing. The text is that of Redis, including the error code."""


TOO_LARGE = ReplyError("ERR the reply is too large")


class StatusReply(bytes):
    """A status word such as OK. It is not the value of a key."""


OK = StatusReply(b"OK")
NO_LIST = StatusReply()
"""A null in place of a list. RESP2 has two kinds of null."""


class Encoded(bytes):
    """A reply, or part of one, that is already encoded."""


class Text(str):
    """Text for people to read."""


class Push(list["Value"]):
    """A message that the client did not ask for. An array in RESP2."""


class Members(list[bytes]):
    """A set in a fixed order, so that all members of a cluster give the same reply."""


class Named(list["tuple[bytes, Value]"]):
    """A map in RESP3 that may contain a name twice. In RESP2 an array of pairs."""


class Pairs(list["tuple[Value, Value]"]):
    """Pairs of values. In RESP3 each is an array of its own, in RESP2 they follow one another."""


type Value = (
    bytes | str | int | float | ReplyError | list[Any] | tuple[Any, ...] | dict[bytes, Any] | dict[str, Any] | None
)


def text(raw: bytes) -> str:
    """Decodes bytes from a client. Encoding the text again gives the same bytes, even if they were not UTF-8."""
    return raw.decode("utf-8", "surrogateescape")


def encode_reply(value: Value, resp3: bool = False) -> bytes:
    if type(value) is bytes:
        return b"$%d\r\n%b\r\n" % (len(value), value)
    if isinstance(value, int):
        return b":%d\r\n" % value
    if isinstance(value, str):
        raw = value.encode("utf-8", "surrogateescape")
        if resp3 and isinstance(value, Text):
            return b"=%d\r\ntxt:%b\r\n" % (len(raw) + 4, raw)
        return b"$%d\r\n%b\r\n" % (len(raw), raw)
    if isinstance(value, (dict, list, tuple)):
        head, elements = _header_and_items(value, resp3)
        return head + b"".join(
            [
                b"$%d\r\n%b\r\n" % (len(each), each) if type(each) is bytes else encode_reply(each, resp3)
                for each in elements
            ]
        )
    if value is None or value is NO_LIST:
        return b"_\r\n" if resp3 else b"$-1\r\n" if value is None else b"*-1\r\n"
    if isinstance(value, bytes):
        return value if isinstance(value, Encoded) else b"+%b\r\n" % value
    if isinstance(value, ReplyError):
        return b"-%b\r\n" % str(value).encode("utf-8", "surrogateescape").replace(b"\r", b" ").replace(b"\n", b" ")
    text = double(value)
    return b",%b\r\n" % text if resp3 else b"$%d\r\n%b\r\n" % (len(text), text)


def pieces_of(value: Value, resp3: bool = False) -> Iterator[bytes]:
    """Encodes a value like `encode_reply`, in pieces of about 64 KiB."""
    waiting = []
    size = 0
    for fragment in _fragments(value, resp3):
        for start in range(0, len(fragment), _PIECE_BYTES):
            waiting.append(fragment[start : start + _PIECE_BYTES])
            size += len(waiting[-1])
            if size >= _PIECE_BYTES:
                yield b"".join(waiting)
                waiting = []
                size = 0
    yield b"".join(waiting)


def split(reply: bytes) -> list[bytes]:
    """Splits an encoded array into its encoded elements."""
    parts = []
    start = reply.index(b"\n") + 1
    while start < len(reply):
        end = _end_of(reply, start)
        parts.append(reply[start:end])
        start = end
    return parts


def _end_of(reply: bytes, start: int) -> int:
    end = reply.index(b"\n", start) + 1
    kind = reply[start : start + 1]
    number = reply[start + 1 : end - 2]
    if kind in b"$=" and number != b"-1":
        return end + int(number) + 2
    for _ in range(int(number) * (2 if kind == b"%" else 1) if kind in b"*%~" else 0):
        end = _end_of(reply, end)
    return end


def size_of(value: Value) -> int:
    """Returns the approximate length of a reply in bytes."""
    if isinstance(value, bytes):
        return len(value) + 16
    if isinstance(value, dict):
        return sum(len(name) + 16 + size_of(each) for name, each in value.items())
    if isinstance(value, (list, tuple)):
        return 16 + sum(map(size_of, value))
    return 16 + (len(value) if isinstance(value, str) else 0)


def _fragments(value: Value, resp3: bool) -> Iterator[bytes]:
    """Encodes a value like `encode_reply`, in parts no longer than the longest string."""
    if type(value) is bytes:
        yield b"$%d\r\n" % len(value)
        yield value
        yield b"\r\n"
    elif isinstance(value, (dict, list, tuple)):
        head, elements = _header_and_items(value, resp3)
        yield head
        for each in elements:
            if isinstance(each, (dict, list, tuple)) or (type(each) is bytes and len(each) >= _SHORT_BYTES):
                yield from _fragments(each, resp3)
            else:
                yield encode_reply(each, resp3)
    else:
        yield encode_reply(value, resp3)


def _header_and_items(
    value: list[Any] | tuple[Any, ...] | dict[Any, Any], resp3: bool
) -> tuple[bytes, Iterable[Value]]:
    if type(value) is list:  # the most frequent case
        return b"*%d\r\n" % len(value), value
    if isinstance(value, dict) or (isinstance(value, Named) and resp3):
        pairs = value.items() if isinstance(value, dict) else value
        return b"%%%d\r\n" % len(value) if resp3 else b"*%d\r\n" % (2 * len(value)), chain.from_iterable(pairs)
    if isinstance(value, Pairs) and not resp3:
        return b"*%d\r\n" % (2 * len(value)), chain.from_iterable(value)
    kind = b"*" if not resp3 else b"~" if isinstance(value, Members) else b">" if isinstance(value, Push) else b"*"
    return b"%b%d\r\n" % (kind, len(value)), value


def double(value: float) -> bytes:
    """Formats a number like a valkey-server: with the fewest digits that identify it."""
    if value.is_integer() and abs(value) < 1 << 62:
        return b"-0" if value == 0 and str(value)[0] == "-" else b"%d" % value
    sign, digits, power = Decimal(repr(value)).as_tuple()
    if not isinstance(power, int):
        return b"nan" if value != value else b"-inf" if sign else b"inf"
    text = "".join(map(str, digits))
    exponent = power + len(digits) - 1
    if power >= 0 and exponent < len(digits) + 7:
        text += "0" * power
    elif power < 0 and (power > -7 or abs(exponent) < 4):
        text = text.rjust(1 - power, "0")
        text = f"{text[:power]}.{text[power:]}"
    else:
        text = f"{text[0]}{'.' if len(text) > 1 else ''}{text[1:]}e{exponent:+}"
    return f"{'-' if sign else ''}{text}".encode()


# -- decoding ------------------------------------------------------------------------------------------------------


def read_reply(stream: BinaryIO, deepest: int = 16) -> Value:
    """Reads the next reply in RESP2. Raises ValueError if it is invalid."""
    line = stream.readline(_MAX_LINE_BYTES)
    kind = line[:1]
    text = line[1:-2]
    if line[-2:] != b"\r\n" or not deepest:
        raise ValueError(f"not a complete line of a reply: {line[:40]!r}")
    if kind == b"-":
        return ReplyError(text.decode("utf-8", "replace"))
    if kind == b"+":
        return StatusReply(text)
    if kind not in (b":", b"$", b"*") or not text.removeprefix(b"-").isdigit():
        raise ValueError(f"not a valid RESP2 reply: {line[:40]!r}")
    number = int(text)
    if kind == b":":
        return number
    if number < 0:
        return None
    if kind == b"*":
        return [read_reply(stream, deepest - 1) for _ in range(number)]
    value = stream.read(number + 2)
    if len(value) != number + 2 or value[-2:] != b"\r\n":
        raise ValueError("a string is cut short")
    return value[:-2]
