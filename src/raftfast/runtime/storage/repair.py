"""Repairs a damaged `nodes.conf` by dropping an unreadable last log line. A copy of the file is made first.

For folders that no node is using. Damage anywhere else is never repaired, and terms and votes are never dropped. All
calls block.
"""

import os
from contextlib import closing
from typing import NamedTuple

from raftfast.errors import ParseError, StorageError
from raftfast.hot import nodesconf
from raftfast.hot.nodesconf_filled import BLANK, SEAL, SEAL_BYTES, seal
from raftfast.hot.nodesconf_parts import FileParts

from .conffile import parse
from .disk import PIECE_BYTES, Disk, errors_at, open_new, opened, read_exactly, shorten, write_all
from .folder import CONF_NAME, Folder


class Repair(NamedTuple):
    """A finished repair: why the file was invalid, which bytes were dropped, and the path of the original's copy."""

    reason: str
    dropped: bytes
    copy: str


def repair_tail(directory: str, name: str = CONF_NAME, disk: Disk | None = None) -> Repair | None:
    """Drops the last record of the file if it is a log line and the only damage. Returns None if the file is valid.

    **Raises** StorageError, without changing anything, if the folder is in use, the damage is elsewhere, or the damaged
    record is a term and vote.
    """
    disk = disk or Disk()
    path = os.path.join(directory, name)
    if not os.path.isfile(path):
        raise StorageError(f"{path}: no such file")
    with closing(Folder(directory, disk)), errors_at(path), opened(disk, path, os.O_RDWR) as fd:
        if not disk.lock(fd):
            raise StorageError(f"{path} is in use by another process")
        data = read_exactly(disk, fd, disk.size(fd), 0)
        found = _last_record(path, data)
        if found is None:
            return None
        start, end, reason = found
        copy = copy_aside(disk, path, data)
        if end:
            write_all(disk, fd, end, start)
        disk.fsync(fd)
        shorten(disk, fd, start + len(end), len(data))
        return Repair(reason, _without_last_seal(data)[start:], copy)


def copy_aside(disk: Disk, path: str, data: bytes) -> str:
    """Writes a durable copy of a file's bytes under a new name beside it. Returns its path. Raises StorageError."""
    with errors_at(path):
        copy, fd = open_new(disk, f"{path}.copy-")
        try:
            for start in range(0, len(data), PIECE_BYTES):  # Linux writes at most 2 GiB in one call
                write_all(disk, fd, data[start : start + PIECE_BYTES], start)
            disk.fsync(fd)
        except OSError:
            os.unlink(copy)
            raise
        finally:
            disk.close(fd)
        disk.fsync_folder(os.path.dirname(os.path.abspath(path)))
    return copy


def _without_last_seal(data: bytes) -> bytes:
    """Returns a filled file without its filler and the seal before it, and any other file as it is."""
    if b" fillSalt " not in data.partition(b"\ncrc ")[0]:
        return data
    text = data.rstrip(BLANK)
    start = max(len(text) - SEAL_BYTES, text.rfind(b"\n")) + 1
    missing = seal(0, 0, nodesconf.crc64)[len(text) - start : -1]  # an interrupted repair may have cut the seal short
    # The form of a seal is not enough for its own line, which may be the damaged one.
    if SEAL.fullmatch(text[start:] + missing) and not _is_valid(text[:start]):
        return text[:start]
    return text + b"\n"


def _is_valid(data: bytes) -> bool:
    try:
        return not nodesconf.parse(data).torn_tail
    except ParseError:
        return False


def _last_record(path: str, data: bytes) -> tuple[int, bytes, str] | None:
    """Returns where the damage begins, what to write there, and what is wrong, or None for a valid file.

    A last line that only lacks its line end is completed, not dropped.
    """
    try:
        parse(FileParts.of(data))
        return None
    except ParseError as error:
        fault = error
    data = _without_last_seal(data)
    text = data.rstrip(BLANK)
    start = text.rfind(b"\n") + 1
    lineno = data.count(b"\n", 0, start) + 1
    refusal = ""
    if fault.lineno != lineno:
        refusal = f"the damage is not in the last line, {lineno}"
    elif data[start : start + 4] not in (b"log ", b"end "):
        refusal = "the last line is not a log line, and terms and votes are never dropped"
    else:
        try:
            rest = nodesconf.parse(data[:start])
        except ParseError as error:
            refusal = f"the file would still be invalid without it: {error}"
        else:
            if rest.torn_tail or "currentTerm" not in rest.vars:
                refusal = "the lines before it are incomplete"
    if refusal:
        raise StorageError(f"{path}: {fault}; it can't be repaired safely: {refusal}; the file was not changed")
    if _is_valid(data[:-1] + b"\n"):
        return len(data) - 1, b"\n", str(fault)
    return start, b"", str(fault)
