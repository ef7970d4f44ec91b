"""Everything that runs for each command of a service, from the call to the answer. The pure twin of `batch_c`.

Commands that arrive in one turn of the event loop travel as one log entry (PROTOCOL 6.3). This module does not know
when an entry is sent, or what a command means.
"""

import copy
import struct
from asyncio import Future
from collections.abc import Callable, Sequence
from typing import Any

from raftfast.errors import FATAL_ERRORS, CommandFailed, EntryError, log_if_local
from raftfast.errors import UnknownOutcome as _UnknownOutcome
from raftfast.messages import MAX_ENTRY_BYTES

__all__ = [
    "LONG_ANSWER_BYTES",
    "MAX_ANSWER_BYTES",
    "MAX_COMMAND_BYTES",
    "MAX_ENTRY_CALLERS",
    "MAX_ENTRY_COMMANDS",
    "Batch",
    "Intake",
    "future_factory",
    "mark_dropped",
    "measure",
    "pack_results",
    "run",
    "unpack",
    "unpack_results",
]

MAX_ANSWER_BYTES = 128 << 20
"""Limit for the long answers of one entry. Every member computes the answers, so short commands with long answers could
otherwise exhaust the memory of all members at once.
"""

LONG_ANSWER_BYTES = 4096
"""Answers shorter than this are never dropped: together, those of one entry stay below 16 MiB."""

MAX_ENTRY_CALLERS = 512
"""More callers get several entries. Some of them then run while the commands of the others are stored."""

MAX_ENTRY_COMMANDS = 4096
"""Maximum number of commands in one entry."""

MAX_COMMAND_BYTES = MAX_ENTRY_BYTES - 21 - 66
"""Maximum length of a command after escaping. The rest of the line holds the term, client id and sequence number."""

_LOST = "the command was applied, but its answer was dropped: the answers of its entry were too long"
_FAILED = CommandFailed("the command failed when it was applied")  # never raised, so it keeps no traceback
_MAX_U64 = (1 << 64) - 1
_LENGTH_BYTES = 8  # the digits of a command's length in an entry, and a comma
_ID = frozenset(b"0123456789abcdef")
_SWAP = bytes.maketrans(b"\\\n", b"\n\\")


def measure(command: bytes) -> int:
    """Returns the maximum size of a command in an entry, including its escapes and the digits of its length.

    Raises TypeError if the command is not bytes, and EntryError if it is too long for any entry.
    """
    if not isinstance(command, bytes):
        raise TypeError(f"a command must be bytes, not {type(command).__name__}")
    size = len(command) + command.count(b"\n") + command.count(b"\\")
    if size > MAX_COMMAND_BYTES:
        raise EntryError(f"a command has {size} bytes after escaping; the limit is {MAX_COMMAND_BYTES}")
    return size + _LENGTH_BYTES


class Batch:
    """A group of commands that travel as one entry, with the futures that wait for their answers.

    The code that applies the entry uses a batch like a single future: it calls `set_result` with the list of all
    answers, and each waiting future gets its own.
    """

    __slots__ = ("commands", "count", "nbytes", "waiters")

    def __init__(self) -> None:
        self.count = 0
        """The number of commands."""
        self.nbytes = 0
        """The sum of their `measure`."""
        self.commands: list[bytes] = []
        self.waiters: list[Any] = []

    def add(self, waiter: Any, commands: Sequence[bytes], size: int) -> None:
        """Adds commands. `size` is the sum of their `measure`.

        `waiter` is either a future, which gets the answer of a single command, or `(future, count)`. The latter future
        gets a list of `count` answers, in which a failed command is represented by its error.
        """
        self.commands += commands
        self.waiters.append(waiter)
        self.count += len(commands)
        self.nbytes += size

    def entry(self, key: bytes) -> bytes:
        """Returns the entry with all commands, known as `key`, without a term. Call it once: it drops the commands."""
        commands = self.commands
        self.commands = []
        body = b"".join(commands)
        if b"\\" in body:
            body = body.replace(b"\\", b"\\\\")
        if b"\n" in body:
            body = body.replace(b"\n", b"\\n")
        if len(commands) == 1:
            return b"APP %b %b" % (key, body)
        return b"BATCH %b %b %b" % (key, b",".join([b"%d" % len(command) for command in commands]), body)

    def done(self) -> bool:
        """Returns False. `set_result` and `set_exception` check each waiting future by themselves."""
        return False

    def set_result(self, results: list[Any] | None) -> None:
        """Delivers the answers: an answer or an error for each command. If `results` is None, all answers are None."""
        if results is None:
            results = [None] * self.count
        at = 0
        for waiter in self.waiters:
            if type(waiter) is tuple:
                waiter, count = waiter
                result: Any = results[at : at + count]
                at += count
            else:
                result = results[at]
                at += 1
            if waiter.done():
                continue
            if isinstance(result, Exception):
                waiter.set_exception(result)
            else:
                waiter.set_result(result)

    def set_exception(self, error: Exception) -> None:
        """Fails all waiting futures with `error`. Each gets its own copy."""
        for waiter in self.waiters:
            if type(waiter) is tuple:
                waiter = waiter[0]
            if not waiter.done():
                waiter.set_exception(copy.copy(error))


class Intake:
    """The queue in which commands are grouped into batches until the node takes them out.

    `count` and `nbytes` are the commands that are outstanding, whether queued here or on their way. The owner subtracts
    a command once its outcome is known. If `count` has reached `max_count`, if `nbytes` would exceed `max_bytes`, or
    if `is_held` is set, `submit` calls `refuse(count, nbytes)`. That function raises the error for the caller; if it
    returns, the command is accepted.
    """

    __slots__ = (
        "_batches",
        "_new_future",
        "_refuse",
        "count",
        "is_held",
        "max_bytes",
        "max_count",
        "max_entry_bytes",
        "nbytes",
        "wake",
    )

    def __init__(
        self, refuse: Callable[[int, int], object], max_count: int, max_bytes: int, max_entry_bytes: int
    ) -> None:
        self.count = 0
        self.nbytes = 0
        self.is_held = False
        self.max_count = max_count
        self.max_bytes = max_bytes
        self.max_entry_bytes = max_entry_bytes
        self._batches: list[Batch] = []
        self._refuse = refuse
        self._new_future: Callable[[], Any] = _nobody
        self.wake: Callable[[], object] = _nobody

    def __len__(self) -> int:
        """Returns how many batches wait to be taken out."""
        return len(self._batches)

    def serve(self, new_future: Callable[[], Any], wake: Callable[[], object]) -> None:
        """Sets how `submit` creates futures, and what is called for the first command after a `take_batches`."""
        self._new_future = new_future
        self.wake = wake

    def submit(self, command: bytes, waiter: Any = None) -> Any:
        """Queues a command and returns the future for its answer: `waiter`, or a new one.

        Raises TypeError, EntryError, or whatever `refuse` raises.
        """
        size = measure(command)
        if self.is_held or self.count >= self.max_count or size > self.max_bytes - self.nbytes:
            self._refuse(1, size)
        if waiter is None:
            waiter = self._new_future()
        if not self._batches:
            self.wake()
        batches = self._batches
        if not batches or batches[-1].count >= MAX_ENTRY_CALLERS or batches[-1].nbytes + size > self.max_entry_bytes:
            batches.append(Batch())
        self.count += 1
        self.nbytes += size
        batches[-1].add(waiter, (command,), size)
        return waiter

    def cut(self, commands: Sequence[bytes]) -> list[tuple[list[bytes], int]]:
        """Splits commands into parts that each fit into one entry. Returns each part with the sum of its `measure`.

        Raises TypeError or EntryError if `measure` refuses one of the commands.
        """
        parts: list[tuple[list[bytes], int]] = []
        max_count = min(MAX_ENTRY_COMMANDS, self.max_count)
        max_bytes = min(self.max_entry_bytes, self.max_bytes)
        part: list[bytes] = []
        nbytes = 0
        for command in commands:
            size = measure(command)
            if part and (len(part) >= max_count or nbytes + size > max_bytes):
                parts.append((part, nbytes))
                part = []
                nbytes = 0
            part.append(command)
            nbytes += size
        if part:
            parts.append((part, nbytes))
        return parts

    def take_batches(self) -> list[Batch]:
        """Removes all batches from the queue and returns them in order."""
        batches = self._batches
        self._batches = []
        return batches


def future_factory(loop: Any) -> Callable[[], Future[Any]]:
    """Returns a function for `Intake.serve` that creates the futures of commands for an event loop."""
    create: Callable[[], Future[Any]] = loop.create_future
    return create


def _nobody() -> Any:
    return None


def unpack(line: bytes) -> tuple[bytes, str | None, int, list[bytes]] | None:
    """Returns (key, client id, sequence, commands) of an entry line, or None if its type carries no commands.

    The line must have come through the codec, which writes types in upper case. An entry without commands opens a
    client's session. Raises EntryError if any part of the line is malformed, so an entry is never applied in part.
    """
    _, _, entry = line.partition(b" ")
    if entry.startswith(b"APP"):
        _, _, rest = entry.partition(b" ")
        key, _, body = rest.partition(b" ")
        client_id, sequence = _identity(key)
        if client_id is not None and not sequence:
            if body:
                raise EntryError("an entry that opens a session must not have data")
            return key, client_id, 0, []
        return key, client_id, sequence, [_unescaped(body)]
    if not entry.startswith(b"BATCH"):
        return None
    parts = entry.split(b" ", 3)
    if len(parts) != 4:
        raise EntryError("a BATCH entry must have lengths and data")
    client_id, sequence = _identity(parts[1])
    if not sequence:
        raise EntryError("a BATCH entry must have a client id and a sequence number")
    lengths = _lengths(parts[2])
    body = _unescaped(parts[3])
    if sum(lengths) != len(body):
        raise EntryError(f"a BATCH entry of {len(body)} bytes does not match its lengths")
    commands = []
    at = 0
    for length in lengths:
        commands.append(body[at : at + length])
        at += length
    return parts[1], client_id, sequence, commands


def _identity(key: bytes) -> tuple[str | None, int]:
    if key == b"-":
        return None, 0
    digits = key[41:]
    sequence = _number(digits) if len(digits) <= 20 else None
    if key[40:41] != b":" or not _ID.issuperset(key[:40]) or sequence is None or sequence > _MAX_U64:
        raise EntryError("an entry with commands must have a client id and a sequence number")
    return key[:40].decode("ascii"), sequence


def _number(digits: bytes) -> int | None:
    """Returns the number, or None unless it is written canonically: digits only, without leading zeros."""
    if not digits.isdigit() or (digits[0] == 0x30 and len(digits) > 1):
        return None
    return int(digits)


def _lengths(text: bytes) -> list[int]:
    words = text.split(b",", MAX_ENTRY_COMMANDS)
    lengths = [_number(word) if len(word) <= 7 else None for word in words]
    if not 2 <= len(words) <= MAX_ENTRY_COMMANDS or None in lengths:
        raise EntryError("a BATCH entry must list the lengths of 2 to 4096 commands")
    return lengths  # type: ignore[return-value]


def _unescaped(data: bytes) -> bytes:
    if b"\n" in data:
        raise EntryError("an entry's line contains a newline")
    if b"\\" not in data:
        return data
    # The data has no newline, so a newline can temporarily replace each double backslash, from left to right. Every
    # remaining backslash must then begin an escaped newline. Only operations on the whole string are used, because a
    # command may be megabytes of nothing but backslashes.
    marked = data.replace(b"\\\\", b"\n")
    if marked.count(b"\\") != marked.count(b"\\n"):
        raise EntryError("an entry has a backslash that is not followed by n or another backslash")
    return marked.replace(b"\\n", b"\\").translate(_SWAP)


def run(
    apply: Callable[[int, bytes], Any], number: int, commands: Sequence[bytes], is_awaited: bool = True
) -> list[Any]:
    """Applies commands and returns their answers: bytes, None, or a CommandFailed.

    The commands are numbered consecutively, beginning with `number`. If a command raises an exception, that exception
    becomes its answer, and is the same on every member. Errors that may affect a single member are raised to the
    caller, and the node must stop: MemoryError, RecursionError, OSError, ImportError, InvariantViolation, and anything
    that is not an Exception. Once the long answers have reached `MAX_ANSWER_BYTES`, each further long answer is
    replaced by a CommandFailed. Unless a caller in this process awaits the answers, no failure keeps its exception.
    """
    results: list[Any] = []
    nbytes = 0
    for command in commands:
        try:
            result = apply(number, command)
            if result is not None and not isinstance(result, bytes):
                raise TypeError(f"the answer of a command must be bytes or None, not {type(result).__name__}")
            if result is not None and len(result) >= LONG_ANSWER_BYTES:
                nbytes += len(result)
                if nbytes - len(result) >= MAX_ANSWER_BYTES:
                    result = CommandFailed(_LOST)
        except FATAL_ERRORS:
            raise
        except Exception as error:
            if is_awaited:
                result = CommandFailed.of(error)
            else:
                log_if_local(error)
                result = _FAILED
        results.append(result)
        number += 1
    try:
        return results
    finally:
        results = result = None  # type: ignore[assignment]  # a failed command's traceback keeps this frame


def pack_results(results: Sequence[Any]) -> bytes | None:
    """Packs the answers of `run` into one value for storage, or returns None if every answer is None.

    The value begins with a length for each answer: a signed 32-bit little-endian number, where -1 means None and -2
    means that the command failed. The bytes of the answers follow. The text of an error is not stored.
    """
    if results.count(None) == len(results):
        return None
    lengths = []
    kept = []
    for result in results:
        if result is None:
            lengths.append(-1)
        elif isinstance(result, Exception):
            lengths.append(-2)
        else:
            lengths.append(len(result))
            kept.append(result)
    return struct.pack(f"<{len(lengths)}i", *lengths) + b"".join(kept)


def mark_dropped(packed: bytes, positions: Sequence[int]) -> bytes:
    """Returns a value of `pack_results` in which the empty answers at these positions have the length -3: not kept."""
    marked = bytearray(packed)
    for position in positions:
        struct.pack_into("<i", marked, 4 * position, -3)
    return bytes(marked)


def unpack_results(kept: bytes, count: int) -> list[Any]:
    """Returns the `count` answers in a value of `pack_results`. Raises ValueError if the value does not match."""
    if len(kept) < 4 * count:
        raise ValueError(f"the stored answers do not match {count} commands")
    results: list[Any] = []
    at = 4 * count
    for length in struct.unpack_from(f"<{count}i", kept):
        if length == -1:
            results.append(None)
        elif length == -2:
            results.append(copy.copy(_FAILED))
        elif length == -3:
            results.append(_UnknownOutcome("the command was applied, but its result is no longer kept"))
        elif 0 <= length <= len(kept) - at:
            results.append(kept[at : at + length])
            at += length
        else:
            raise ValueError(f"the stored answers do not match {count} commands")
    if at != len(kept):
        raise ValueError(f"the stored answers do not match {count} commands")
    return results
