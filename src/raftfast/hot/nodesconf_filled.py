"""The rules of a `nodes.conf` that is filled ahead: how a write ends, and how a reader finds the end (NODESCONF 1.10).

A sync is faster if the write only replaces bytes that the file has already. So the file ends with filler, and its size
no longer shows where the log ends. Both twins share this module and pass in their own CRC-64.
"""

import contextlib
import re
from collections.abc import Callable
from typing import Protocol

Crc64 = Callable[[bytes, int], int]


SECTOR_BYTES = 512
"""The unit that a disk writes as a whole, also in a power cut."""

SEAL_BYTES = 40
SEAL = re.compile(rb"end (([0-9a-f]{16}) ([01])) ([0-9a-f]{16})")

BLANK = b"\n\0"
"""The bytes of a sector that was not written: filler, or NULs if the write made the file longer."""

_NOT_BLANK = re.compile(b"[^%b]" % BLANK)

MAX_FILLER_BYTES = 256 << 10

_MAX_SMALL_WRITE_BYTES = 32 << 10
"""A larger write adds no filler. For such writes, writing each byte twice costs more than it saves."""

_PAGE_BYTES = 4096
_FILLER = b"\n" * (16 << 10)
"""Filler is written in such pieces. Linux would cache a larger write in large pages, which makes each sync slower."""

_LINE_STARTS = (b"log ", b"end ", b"vars ", b"crc ")


class File(Protocol):
    """The system calls of `write_sealed`. Each may raise OSError."""

    def size(self, fd: int, /) -> int: ...

    def pwrite(self, fd: int, data: bytes, offset: int, /) -> int: ...

    def ftruncate(self, fd: int, size: int, /) -> None: ...


def seal(start: int, salt: int, crc64: Crc64, *, extends: bool = False) -> bytes:
    """Returns the last line of a write that begins at `start`. It proves that all earlier bytes were durable.

    `extends` says whether the write makes the file longer. Nobody can put a valid seal into a command, because only the
    file has the `salt`.
    """
    fields = b"%016x %d" % (start, extends)
    return b"end %b %016x\n" % (fields, crc64(fields, salt))


def is_seal(found: re.Match[bytes] | None, salt: int, crc64: Crc64) -> bool:
    return found is not None and int(found[4], 16) == crc64(found[1], salt)


def write_sealed(calls: File, fd: int, offset: int, text: bytes, salt: int, crc64: Crc64) -> int:
    """Writes `text` and its seal at `offset`, and adds filler if a small write has passed the end of the file.

    Returns how many bytes of the text and the seal were written.
    Does not sync. Raises OSError, but not for the filler: the file is valid with any amount of it.
    """
    end = offset + len(text) + SEAL_BYTES
    extends = end > calls.size(fd)
    written = calls.pwrite(fd, text + seal(offset, salt, crc64, extends=extends), offset)
    if offset + written < end:
        # A single byte of filler after the incomplete line would look like the end of a whole, damaged one.
        # More filler stays, because a power cut during its removal could leave just one byte before NULs.
        with contextlib.suppress(OSError):
            if calls.size(fd) == offset + written + 1:
                calls.ftruncate(fd, offset + written)
    elif extends and len(text) <= _MAX_SMALL_WRITE_BYTES:
        stop = end + min(end, MAX_FILLER_BYTES)  # a small file stays small
        stop += -stop % _PAGE_BYTES
        with contextlib.suppress(OSError):
            while end < stop:
                piece = _FILLER[end % len(_FILLER) :][: stop - end]
                if calls.pwrite(fd, piece, end) != len(piece):
                    break
                end += len(piece)
    return written


def is_interrupted(data: bytes, start: int, line: int, end: int, salt: int, crc64: Crc64, base: int) -> bool:
    """Returns whether an interrupted last write explains the first record of a file that is not valid.

    `data` is the file from the offset `base` on, at which a sector begins. The record begins at `data[start]`, and its
    last line is `data[line:end]`. These differ only for a term and vote, which have two lines. If the result is False,
    the file is damaged.
    """
    blank = BLANK
    own_seal = next((found for found in SEAL.finditer(data, start) if is_seal(found, salt, crc64)), None)
    if own_seal is not None:
        if int(own_seal[2], 16) > base + start or _NOT_BLANK.search(data, own_seal.end()):
            return False  # a later write has begun, so this record was durable
        if own_seal[3] == b"0":
            blank = b"\n"
    first_sector = start + -start % SECTOR_BYTES
    for at in (line, *range(first_sector, end + 1, SECTOR_BYTES)):
        rest_of_sector = data[at : at + SECTOR_BYTES - at % SECTOR_BYTES]
        if rest_of_sector and not rest_of_sector.strip(blank):
            return True  # the power failed before this sector was written
    # A write can also end at any other byte, if it reaches a limit of the file's size.
    has_own_line_end = end < len(data) and data[end + 1 : end + 2] != b"\n"
    if has_own_line_end or _NOT_BLANK.search(data, end) or (own_seal is not None and own_seal.start() > start):
        return False
    begun = data[line:end].rstrip(b"\0")
    return any(begun.startswith(word) or word.startswith(begun) for word in _LINE_STARTS)
