"""Disks for tests of the storage: a quick one, one that fails at the n-th call, and one that records all changes.

`RecordingDisk` notes each change. `crash_images` returns the folders that a crash can leave after some of these notes.
Data that was not synced may be lost, kept, torn at any byte with nothing or NULs after it, or kept without earlier
data. Each change of a name that was not synced may be lost or kept.
"""

from __future__ import annotations

import errno
import itertools
import os
import select
import threading
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from memory_disk import MemoryDisk

from raftfast.hot import disk_py
from raftfast.hot.nodesconf_filled import SECTOR_BYTES
from raftfast.records import HardState, NodeRecord, StoredState
from raftfast.runtime.storage import Disk, Storage
from raftfast.testing.world.power_cut import PAGE_BYTES, during_truncation
from stored_file import check_file

LOCK = "raftfast.lock"
MY_ID, OTHER_ID, THIRD_ID = "a" * 40, "b" * 40, "c" * 40


def node(node_id: str, *flags: str, port: int = 7000) -> NodeRecord:
    aux = {"tls-port": "0", "shard-id": node_id[::-1]}
    return NodeRecord(node_id, "127.0.0.1", port, port + 10000, aux=aux, flags=flags)


NODES = (node(MY_ID, "myself", "master"), node(OTHER_ID, "master", port=7001))


def state_of(index: int, term: int = 0, **more: object) -> StoredState:
    return StoredState(NODES, index, term, **more)  # type: ignore[arg-type]


def line(term: int, text: str = "x") -> bytes:
    return f"{term} APP - {text}".encode()


class QuickDisk(Disk):
    """A disk that does not wait for the device. The tests check which calls are made, not what the device stores."""

    def fsync(self, fd: int) -> None:
        pass

    def fdatasync(self, fd: int) -> None:
        pass

    def fsync_folder(self, path: str) -> None:
        pass

    def writer(self) -> disk_py.Writer:
        return disk_py.Writer(self)


def write(storage: Storage, first_index: int, lines: Sequence[bytes]) -> None:
    """Does `storage.append(None, None, first_index, lines)` as an event loop does, with a thread for the write."""
    writer = storage.writer
    writer.write(*storage.begin_append(first_index, lines))
    select.select([writer], [], [])
    storage.finish_append(writer.take_result())


def wait_until_freed() -> None:
    """Waits until all old files are freed, without hurrying that."""
    for thread in threading.enumerate():
        if thread.name == "raftfast-free":
            thread.join()


CALLS = (
    "open", "close", "size", "pread", "pwrite", "ftruncate", "fsync", "fdatasync", "rename", "unlink", "names",
    "fsync_folder", "lock", "is_folder", "is_regular", "mkdir",
)  # fmt: skip

SYNCS = ("fsync", "fdatasync")


class CountingDisk(QuickDisk):
    """Records the names of all calls, in order."""

    def __init__(self) -> None:
        self.calls: list[str] = []


class FaultyDisk(QuickDisk):
    """Fails the call number `fail_at` after `arm`, counted from 0, with the error `number`.

    `how` is `before` (the call does nothing), `after` (the call does its work, but raises an error) or `short` (a write
    stores half of its data and returns that length, and any other call does nothing). `retried` has the descriptors
    that were synced again after their sync had failed.
    """

    def __init__(self, how: str = "before", number: int = errno.EIO) -> None:
        self.how = how
        self.number = number
        self.count = 0
        self.fail_at = -1
        self.failed_call = ""
        self.retried: list[int] = []
        self._failed_fd = -1

    def arm(self, fail_at: int) -> None:
        self.count, self.fail_at, self.failed_call = 0, fail_at, ""

    def _is_due(self, call: str) -> bool:
        self.count += 1
        if self.count - 1 != self.fail_at:
            return False
        self.failed_call = call
        return True

    def error(self) -> OSError:
        return OSError(self.number, os.strerror(self.number))


def _counting(call: str):
    def method(self, *args):
        self.calls.append(call)
        return getattr(QuickDisk, call)(self, *args)

    return method


def _faulty(call: str):
    working = getattr(QuickDisk, call)

    def method(self, *args):
        if args[0] == self._failed_fd:
            if call in SYNCS:
                self.retried.append(args[0])
            elif call == "close":
                self._failed_fd = -1
        if not self._is_due(call):
            return working(self, *args)
        if self.how == "short" and call == "pwrite":
            fd, data, offset = args
            return working(self, fd, data[: len(data) // 2], offset)
        if call in SYNCS:
            self._failed_fd = args[0]
        if call == "close" or (self.how == "after" and call not in ("open", "lock", "pread", "is_folder")):
            working(self, *args)  # the descriptor is gone, even if close fails
        raise self.error()

    return method


for _name in CALLS:
    setattr(CountingDisk, _name, _counting(_name))
    setattr(FaultyDisk, _name, _faulty(_name))


@dataclass
class RecordingDisk(QuickDisk):
    """Notes each change as a tuple, files by number: (create number name), (write number offset data),
    (truncate number size), (sync number), (rename name name), (unlink name), (syncdir).

    The calls named in `deaf` are made but not noted, as if the storage had forgotten them.
    """

    deaf: frozenset[str] = frozenset()
    notes: list[tuple] = field(default_factory=list)
    numbers: dict[str, int] = field(default_factory=dict)
    open_files: dict[int, int] = field(default_factory=dict)
    next_number: int = 1

    def _note(self, call: str, *note: object) -> None:
        if call not in self.deaf:
            self.notes.append(note)

    def open(self, path: str, flags: int) -> int:
        name = os.path.basename(path)
        fresh = not os.path.exists(path)
        fd = super().open(path, flags)
        if name != LOCK:
            if fresh:
                self.numbers[name] = self.next_number
                self.next_number += 1
                self._note("open", "create", self.numbers[name], name)
            self.open_files[fd] = self.numbers[name]
        return fd

    def close(self, fd: int) -> None:
        self.open_files.pop(fd, None)
        super().close(fd)

    def pwrite(self, fd: int, data: bytes, offset: int) -> int:
        if fd in self.open_files:
            self._note("pwrite", "write", self.open_files[fd], offset, data)
        return super().pwrite(fd, data, offset)

    def ftruncate(self, fd: int, size: int) -> None:
        if fd in self.open_files:
            self._note("ftruncate", "truncate", self.open_files[fd], size)
        super().ftruncate(fd, size)

    def fsync(self, fd: int) -> None:
        self._note("fsync", "sync", self.open_files[fd])

    def fdatasync(self, fd: int) -> None:
        self._note("fdatasync", "sync", self.open_files[fd])

    def rename(self, source: str, target: str) -> None:
        super().rename(source, target)
        old, new = os.path.basename(source), os.path.basename(target)
        self.numbers[new] = self.numbers.pop(old)
        self._note("rename", "rename", old, new)

    def unlink(self, path: str) -> None:
        super().unlink(path)
        self._note("unlink", "unlink", os.path.basename(path))

    def fsync_folder(self, path: str) -> None:
        self._note("fsync_folder", "syncdir")


Image = dict[str, bytes]


@dataclass
class _Kept:
    """What is certainly on disk after some notes, and what may be."""

    names: dict[str, int] = field(default_factory=dict)
    name_changes: list[tuple] = field(default_factory=list)
    data: dict[int, bytes] = field(default_factory=dict)
    data_changes: dict[int, list[tuple]] = field(default_factory=dict)

    def take(self, note: tuple) -> None:
        kind = note[0]
        if kind == "syncdir":
            for change in self.name_changes:
                _change_names(self.names, change)
            self.name_changes = []
        elif kind == "sync":
            for change in self.data_changes.pop(note[1], []):
                self.data[note[1]] = _changed(self.data.get(note[1], b""), change)
        elif kind in ("write", "truncate"):
            self.data_changes.setdefault(note[1], []).append(note)
        else:
            self.name_changes.append(note)


def _change_names(names: dict[str, int], change: tuple) -> None:
    if change[0] == "create":
        names[change[2]] = change[1]
    elif change[0] == "rename":
        if change[1] in names:
            names[change[2]] = names.pop(change[1])
    else:
        names.pop(change[1], None)


def _changed(data: bytes, change: tuple) -> bytes:
    if change[0] == "truncate":
        return data[: change[2]].ljust(change[2], b"\0")
    offset, piece = change[2], change[3]
    return data[:offset].ljust(offset, b"\0") + piece + data[offset + len(piece) :]


def _contents(data: bytes, changes: list[tuple], coarse: bool) -> Iterator[bytes]:
    """Yields what a file may contain if its last changes were not synced."""
    yield data
    whole = data
    for change in changes:
        if change[0] == "write":
            yield from _torn(whole, change, coarse)
        else:
            yield from half_truncated(whole, change[2])
        whole = _changed(whole, change)
        yield whole
    if len(changes) > 1:
        for change in changes:
            yield _changed(data, change)


def half_truncated(data: bytes, size: int) -> set[bytes]:
    """Returns files whose new size was not stored. Of the zeroed sectors, one, all but one, or the first ones were."""
    sectors = range(size - size % SECTOR_BYTES, min(len(data), size + -size % PAGE_BYTES), SECTOR_BYTES)
    return {during_truncation(data, size, choice) for at in sectors for choice in (at.__eq__, at.__ne__, at.__ge__)}


EVERY_BYTE = 2000
"""A write of at most this many bytes is torn at each byte, a longer one at line ends and a few other bytes."""


def _torn(data: bytes, change: tuple, coarse: bool) -> Iterator[bytes]:
    """Yields the file with a part of a write. NULs follow it if the new size was stored but not the data."""
    _, number, offset, piece = change
    if coarse or len(piece) > EVERY_BYTE:
        line_ends = [found + 1 for found in range(len(piece)) if piece[found : found + 1] == b"\n"]
        more = {0, 1, len(piece) // 3, len(piece) // 2, len(piece) - 1}
        ends = sorted({*more, *line_ends, *(end - 1 for end in line_ends)})
    else:
        ends = list(range(len(piece)))
    for end in ends:
        if 0 <= end < len(piece):
            part = _changed(data, ("write", number, offset, piece[:end]))
            yield part
            if offset + end >= len(data):
                yield part.ljust(offset + len(piece), b"\0")


MAX_NAME_CHANGES = 5


def _fates_of_names(changes: list[tuple]) -> Iterator[list[tuple]]:
    """Yields the changes of names that may be stored: each subset, or, if there are many, those before some moment."""
    if len(changes) > MAX_NAME_CHANGES:
        yield from (changes[:count] for count in range(len(changes) + 1))
        return
    for arrived in itertools.product((False, True), repeat=len(changes)):
        yield [change for change, is_there in zip(changes, arrived, strict=True) if is_there]


def crash_images(notes: list[tuple], *, coarse: bool = False) -> Iterator[Image]:
    """Yields each folder that may be found after `notes` and a crash, as name → bytes.

    If `coarse` is set, writes are torn only at line ends and a few other bytes. For temporary files, which are never
    read, this is always so.
    """
    kept = _Kept()
    for note in notes:
        kept.take(note)
    seen: set[tuple[tuple[str, int], ...]] = set()
    for arrived in _fates_of_names(kept.name_changes):
        names = dict(kept.names)
        for change in arrived:
            _change_names(names, change)
        key = tuple(sorted(names.items()))
        if key in seen:
            continue
        seen.add(key)
        choices = []
        for name, number in names.items():
            data, changes = kept.data.get(number, b""), kept.data_changes.get(number, [])
            unread = coarse or ".tmp-" in name
            choices.append([(name, content) for content in dict.fromkeys(_contents(data, changes, unread))])
        for combination in itertools.product(*choices):
            yield dict(combination)


Facts = tuple[HardState, int, int, bytes | None, tuple[bytes, ...]] | None
"""Term and vote, S, the term of S, the app state, and the entries above S. None if nothing was ever stored."""


def facts_of_image(image: Image) -> Facts:
    """Returns `facts_of` a folder in memory."""
    return facts_of(MemoryDisk.path, MemoryDisk(image))


def facts_of(folder: Path | str, disk: Disk | None = None) -> Facts:
    """Opens a folder and returns its content. Appends a line, to check that the storage can go on."""
    storage, loaded = Storage.open(folder, disk=disk or QuickDisk())
    try:
        if loaded.conf is None:
            return None
        check_file(storage)
        app = None if loaded.app is None else b"".join(storage.read_app(loaded.app))
        entries = tuple(entry for _, _, entry in loaded.conf.entries)
        stored = loaded.stored
        assert stored is not None
        storage.append(None, None, storage.last_index + 1, [line(loaded.hard_state.current_term, "goes on")])
        check_file(storage)
        return loaded.hard_state, stored.last_applied, stored.snapshot_term, app, entries
    finally:
        storage.close()
