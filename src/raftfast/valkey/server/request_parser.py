"""Parses client requests as their bytes arrive, and defines the types of replies and the limits for clients.

This module does no I/O. `resp.replies` encodes the replies.
"""

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from raftfast.valkey.resp.numbers import parse_int
from raftfast.valkey.resp.replies import Value, pieces_of


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """Limits of the client port for requests, waiting replies and memory."""

    max_clients: int = 10_000
    """Maximum number of open connections."""

    max_line_bytes: int = 64 << 10
    """Maximum length of an inline request or a header line."""

    max_arguments: int = 20_000
    """Maximum number of arguments of a command.

    Every member applies a write in one step, which blocks its event loop. The limit is high enough for a list of all
    slots.
    """

    max_bulk_bytes: int = 16 << 20
    """Maximum length of an argument. Writes that exceed an entry (8 MiB) are refused later, with a clearer error."""

    max_query_bytes: int = 64 << 20
    """Maximum size of a command, and of all commands queued by a MULTI. Each argument counts 64 bytes extra."""

    max_backlog_bytes: int = 1 << 20
    """Received bytes that may wait for earlier commands. Above this limit, the node stops reading from the client."""

    max_pipeline: int = 1024
    """Maximum number of outstanding writes of a connection."""

    write_buffer_bytes: int = 1 << 20
    """Reply bytes that may wait for a slow client. Above this limit, the client's commands wait too."""

    max_reply_bytes: int = 512 << 20
    """Maximum size of the reply to a read."""

    max_unread_bytes: int = 32 << 20
    """Bytes of Pub/Sub messages that may wait for a slow subscriber. Above this limit, it is disconnected."""

    max_subscriptions: int = 10_000
    """Maximum number of channels and patterns to which a client can subscribe."""

    max_held_bytes: int = 512 << 20
    """Memory for all clients together: incomplete and waiting commands, and unread replies.

    Above this limit, the node disconnects the clients that hold the most.
    """


@dataclass(frozen=True, slots=True)
class Parts:
    """A long reply that is produced piece by piece while the client reads it.

    A piece has about 64 KiB. A shorter or empty piece stands for a similar amount of work.
    """

    pieces: Iterator[bytes]
    held_bytes: int = 0
    """Memory held for the reply until it is sent."""


type Reply = Value | Parts
"""The result of a command: a Python value, as from the functions of the store, or an encoded reply in parts."""


def gathered(steps: Iterable[list[bytes]]) -> Parts:
    """Returns an array of the items from all `steps`. Between the steps, the event loop can do other work."""

    def pieces() -> Iterator[bytes]:
        found: list[bytes] = []
        for some in steps:
            found += some
            yield b""
        yield from pieces_of(found)

    return Parts(pieces())


class RequestParser:
    """Turns the bytes of a connection into commands, which are non-empty lists of arguments.

    After invalid data, `fault` has the error text (`Protocol error: …`). The commands before it are still returned, and
    none after it. **Cost**: linear in the number of bytes, however they are split. A length sent by a client never
    causes an allocation by itself.
    """

    def __init__(self, limits: Limits) -> None:
        self.fault: str | None = None
        self.is_cut = False
        """Whether the last `feed` ran out of steps and left data for the next call."""
        self.set_limits(limits)
        self._arguments: list[bytes] = []
        self._missing = 0  # missing arguments of the current command; 0 between commands
        self._bytes = -1  # length of the next argument, or -1 if its header comes next
        self._size = 0  # size of the arguments of the current command so far
        self._chunk = b""  # if `is_cut`: the data to continue with,
        self._at = 0  # and the position in it
        self._rest = bytearray()  # if `is_cut`: the data after `_chunk`; otherwise an incomplete line or argument
        self._need = 0  # bytes needed in `_rest` for a whole argument; 0 if a line end is needed

    def set_limits(self, limits: Limits) -> None:
        """Sets the limits for data that is parsed from now on."""
        self._limits = limits
        self._has_fast_path = limits.max_arguments >= _CACHED_HEADERS

    @property
    def held_bytes(self) -> int:
        """Bytes held for commands that are not returned yet."""
        return len(self._chunk) + len(self._rest) + self._size

    def feed(self, data: bytes = b"", max_steps: int = 1 << 62) -> list[list[bytes]]:
        """Adds `data` and returns the next complete commands, after at most `max_steps` steps.

        A step is a whole command, or one line or argument of a long command. Remaining data waits for the next call
        (see `is_cut`).
        """
        if self.fault is not None:
            return []
        chunk = data
        at = 0
        if self.is_cut or not max_steps:
            self._rest += data
            chunk = self._chunk
            at = self._at
        elif self._rest:
            # Parse the kept bytes again only if they can be complete. Otherwise a value that arrives in many pieces
            # would be copied for each of them.
            self._rest += data
            if len(self._rest) < self._need or (not self._need and b"\n" not in data):
                self._check_line(len(self._rest))
                return []
            chunk = bytes(self._rest)
            self._rest = bytearray()
        commands: list[list[bytes]] = []
        at, max_steps = self._parse_chunk(chunk, at, commands, max_steps)
        if self._rest and max_steps and self.fault is None:
            chunk = b"".join((memoryview(chunk)[at:], self._rest))
            self._rest = bytearray()
            at, max_steps = self._parse_chunk(chunk, 0, commands, max_steps)
        self._keep_unparsed(chunk, at, is_cut=not max_steps)
        return commands

    def _keep_unparsed(self, chunk: bytes, at: int, *, is_cut: bool) -> None:
        self.is_cut = self.fault is None and is_cut and (at < len(chunk) or bool(self._rest))
        self._chunk, self._at = (chunk, at) if self.is_cut else (b"", 0)
        if not self.is_cut and self.fault is None and at < len(chunk):
            self._rest += memoryview(chunk)[at:]
            self._check_line(len(self._rest))

    def _parse_chunk(self, data: bytes, position: int, commands: list[list[bytes]], max_steps: int) -> tuple[int, int]:
        """Parses complete parts from `position` on. Returns the end position and the number of steps left."""
        end = len(data)
        self._need = 0
        is_short_way = self._has_fast_path
        while position < end and max_steps:
            if is_short_way and not self._missing:
                found, position = _whole_commands(data, position, max_steps)
                commands += found
                max_steps -= len(found)
                is_short_way = bool(found)
                if found:
                    continue
            max_steps -= 1
            if self._bytes >= 0:
                stop = position + self._bytes
                if end - position < self._bytes + 2:
                    self._need = self._bytes + 2
                    return position, max_steps + 1
                if data[stop : stop + 2] != b"\r\n":
                    self.fault = "Protocol error: expected CRLF after an argument"
                    break
                self._add(data[position:stop], commands)
                position = stop + 2
                continue
            line_end = data.find(b"\n", position)
            if line_end < 0:
                return position, max_steps + 1
            self._read_line(data[position:line_end], commands)
            if self.fault is not None:
                break
            position = line_end + 1
        return position, max_steps

    def _read_line(self, line: bytes, commands: list[list[bytes]]) -> None:
        """Parses one line without its newline: a header or an inline request."""
        self._check_line(len(line), line[:1])
        if self.fault is not None:
            return
        if self._missing:
            self._parse_bulk_header(line)
        elif line[:1] == b"*":
            self._parse_array_header(line)
        else:
            self._parse_inline(line, commands)

    def _parse_array_header(self, line: bytes) -> None:
        count = parse_int(line[1:-1]) if line[-1:] == b"\r" else None
        if count is None or count > self._limits.max_arguments:
            much = f": at most {self._limits.max_arguments} arguments" if count is not None else ""
            self.fault = f"Protocol error: invalid multibulk length{much}"
        elif count > 0:
            self._missing = count

    def _parse_bulk_header(self, line: bytes) -> None:
        if line[:1] != b"$":
            shown = line[:1].decode("ascii") if 33 <= (line or b" ")[0] <= 126 else "?"
            self.fault = f"Protocol error: expected '$', got '{shown}'"
            return
        length = parse_int(line[1:-1]) if line[-1:] == b"\r" else None
        if length is None or not 0 <= length <= self._limits.max_bulk_bytes:
            self.fault = "Protocol error: invalid bulk length"
        elif length + 64 > self._limits.max_query_bytes - self._size:
            self.fault = "Protocol error: too big request"
        else:
            self._bytes = length
            self._size += length + 64

    def _parse_inline(self, line: bytes, commands: list[list[bytes]]) -> None:
        arguments = _split_inline(line)
        if arguments is None:
            self.fault = "Protocol error: unbalanced quotes in request"
        elif len(arguments) > self._limits.max_arguments:
            self.fault = f"Protocol error: at most {self._limits.max_arguments} arguments"
        elif arguments:
            commands.append(arguments)

    def _add(self, argument: bytes, commands: list[list[bytes]]) -> None:
        self._arguments.append(argument)
        self._bytes = -1
        self._missing -= 1
        if not self._missing:
            commands.append(self._arguments)
            self._arguments = []
            self._size = 0

    def _check_line(self, length: int, first: bytes = b"") -> None:
        if self._need or length <= self._limits.max_line_bytes:
            return
        if self._missing:
            self.fault = "Protocol error: too big bulk count string"
        elif (first or self._rest[:1]) == b"*":
            self.fault = "Protocol error: too big mbulk count string"
        else:
            self.fault = "Protocol error: too big inline request"


_CACHED_HEADERS = 1000
_COUNTS = {b"*%d" % number: number for number in range(1, _CACHED_HEADERS)}
_HEADERS = [b"$%d" % number for number in range(_CACHED_HEADERS)]
_WINDOW = 8 << 10


def _whole_commands(data: bytes, position: int, max_steps: int) -> tuple[list[list[bytes]], int]:
    """Returns complete commands of usual size from the next 8 KiB, and the position after them.

    This is the fast path for nearly all requests. It splits the data at all line ends at once, and accepts a command if
    each argument is as long as its header says. Everything else, valid or not, is left to the normal parser.
    """
    window = data[position : position + _WINDOW]
    lines = window.split(b"\r\n")
    at = 0
    commands: list[list[bytes]] = []
    while len(commands) < max_steps and (count := _COUNTS.get(lines[at])) is not None:
        end = at + 1 + 2 * count
        arguments = lines[at + 2 : end : 2]
        try:
            if end >= len(lines) or lines[at + 1 : end : 2] != [*map(_HEADERS.__getitem__, map(len, arguments))]:
                break
        except IndexError:
            break
        commands.append(arguments)
        at = end
    return commands, position + len(window) - len(b"\r\n".join(lines[at:]))


_QUOTED = re.compile(rb""""(?:\\.|[^"\\])*"|'(?:\\'|\\(?!')|[^'\\])*'""", re.DOTALL)
_BALANCED = re.compile(rb"""(?:[^"']|%b)*""" % _QUOTED.pattern, re.DOTALL)
_WORD = re.compile(rb"""(?:[^\s"']|%b)+""" % _QUOTED.pattern, re.DOTALL)
_ESCAPE = re.compile(rb"\\(?:x([0-9a-fA-F]{2})|(.))", re.DOTALL)
_ESCAPES = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}


def _split_inline(line: bytes) -> list[bytes] | None:
    """Returns the arguments of an inline request, or None if quotes are not balanced. Quoting works as in Redis."""
    if b'"' not in line and b"'" not in line:
        return line.split()
    return [_QUOTED.sub(_unquoted, word) for word in _WORD.findall(line)] if _BALANCED.fullmatch(line) else None


def _unquoted(quoted: re.Match[bytes]) -> bytes:
    text = quoted[0][1:-1]
    return _ESCAPE.sub(_unescaped, text) if quoted[0].startswith(b'"') else text.replace(b"\\'", b"'")


def _unescaped(escape: re.Match[bytes]) -> bytes:
    return bytes([int(escape[1], 16)]) if escape[1] else _ESCAPES.get(escape[2], escape[2])
