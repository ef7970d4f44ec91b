"""Backup files: a first line that describes the content, a snapshot in the format of PROTOCOL 7, and a checksum.

All calls block. Memory use is bounded, except for the node lines. The callers interpret the node lines and restore the
backup.
"""

import errno
import os
import re
import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from raftfast.errors import SnapshotError, StorageError
from raftfast.hot import nodesconf

from .disk import PIECE_BYTES, Disk, errors_at, read_exactly, read_pieces, write_all
from .snapshot_files import SnapshotHead

_START = b"raftfast-backup "
_HEAD = re.compile(
    _START + rb"1 (0|[1-9][0-9]{0,19}) (0|[1-9][0-9]{0,19}) (0|[1-9][0-9]{0,19}) "
    rb"([0-9a-z]{40}|-) (0|[1-9][0-9]{0,19})\n"
)
_MAX_HEAD_BYTES = 200
_TAIL = re.compile(rb"crc ([0-9a-f]{16})\n")
_TAIL_BYTES = len("crc 0123456789abcdef\n")
_STALE_PART_SECONDS = 12 * 3600
_NO_HARD_LINKS = frozenset({errno.EPERM, errno.EOPNOTSUPP, errno.ENOTSUP, errno.ENOSYS})
"""Errors of `link` on file systems without hard links, such as vfat, exFAT, SMB and many FUSE file systems."""


@dataclass(frozen=True, slots=True)
class BackupHead:
    """The first line of a backup.

    - `index`, `term`: the last log entry that the state includes.
    - `current_term`: the node's term when the backup was made.
    - `cluster_id`: None if the node was in no cluster.
    - `total`: size of the snapshot in bytes.
    """

    index: int
    term: int
    current_term: int
    cluster_id: str | None
    total: int

    def encode(self) -> bytes:
        cluster_id = self.cluster_id or "-"
        return f"raftfast-backup 1 {self.index} {self.term} {self.current_term} {cluster_id} {self.total}\n".encode()

    @classmethod
    def decode(cls, line: bytes) -> BackupHead:
        """Parses a first line, including its line end. Raises SnapshotError if it is invalid."""
        found = _HEAD.fullmatch(line)
        if found is None:
            raise SnapshotError("this is not a backup of raftfast, or it is compressed, or another version made it")
        numbers = [int(found[group]) for group in (1, 2, 3, 5)]
        if max(numbers) >= 1 << 64:
            raise SnapshotError("a number in the backup's first line is too large")
        cluster_id = None if found[4] == b"-" else found[4].decode()
        return cls(numbers[0], numbers[1], numbers[2], cluster_id, numbers[3])


def is_backup(path: str | os.PathLike[str]) -> bool:
    """Returns whether a file begins like a backup of any version. False if it can't be read."""
    try:
        with open(path, "rb") as file:
            return file.read(len(_START)) == _START
    except OSError:
        return False


def write_backup(path: str, head: BackupHead, read: Callable[[int, int], bytes], disk: Disk | None = None) -> int:
    """Writes the snapshot that `read(offset, size)` gives, and returns the file's size. An error leaves no file."""
    writer = BackupWriter(path, head, disk)
    try:
        for offset in range(0, head.total, PIECE_BYTES):
            writer.write(read(offset, PIECE_BYTES))
        return writer.finish()
    finally:
        writer.abandon()


class BackupWriter:
    """Writes a backup: call `write` for each piece of the snapshot in order, then `finish` or `abandon`.

    The data is written to a temporary file beside `path`, which gets its final name when it is complete and durable.
    """

    def __init__(self, path: str, head: BackupHead, disk: Disk | None = None) -> None:
        """Creates the temporary file. Raises StorageError, also if `path` exists already."""
        self._disk = disk or Disk()
        self._path = path
        self._part = f"{path}.part-{os.getpid()}-{secrets.token_hex(4)}"
        """Path of the temporary file. Empty after it has got its final name."""
        self._missing = head.total
        self._fd = -1
        if os.path.lexists(path):
            raise StorageError(f"{path} exists already and was not changed")
        text = head.encode()
        self._size = len(text)
        self._crc = nodesconf.crc64(text)
        with errors_at(path):
            try:
                self._fd = self._disk.open(self._part, os.O_RDWR | os.O_CREAT | os.O_EXCL)
                write_all(self._disk, self._fd, text, 0)
            except BaseException as error:  # a signal may interrupt this too
                if not isinstance(error, FileExistsError):  # that file belongs to another backup
                    self.abandon()
                raise

    def write(self, piece: bytes) -> None:
        """Writes the next piece. Raises StorageError, or SnapshotError if there are more bytes than announced."""
        if len(piece) > self._missing:
            raise SnapshotError("the node sent more data than it announced")
        self._append(piece)
        self._missing -= len(piece)
        self._crc = nodesconf.crc64(piece, self._crc)

    def _append(self, data: bytes) -> None:
        with errors_at(self._path):
            write_all(self._disk, self._fd, data, self._size)
        self._size += len(data)

    def finish(self) -> int:
        """Makes the backup durable under its name and returns its size. Raises StorageError or SnapshotError."""
        if self._missing:
            raise SnapshotError(f"{self._missing} bytes of the snapshot are missing")
        self._append(b"crc %016x\n" % self._crc)
        with errors_at(self._path):
            self._disk.fsync(self._fd)
            self._close()
            BackupFile(self._part, self._disk).close()  # check that the written file can be read
            self._link_into_place()
            self._disk.fsync_folder(os.path.dirname(os.path.abspath(self._path)))
        self._remove_leftovers()
        return self._size

    def _remove_leftovers(self) -> None:
        """Removes the temporary files that killed backups have left. A whole backup stays, whatever its name is."""
        for file in Path(self._path).parent.glob("*.part-[0-9]*-" + "[0-9a-f]" * 8):
            with suppress(OSError, SnapshotError):  # the file may be another user's, or no backup
                if file.is_file() and time.time() - file.stat().st_mtime > _STALE_PART_SECONDS:
                    with file.open("rb") as opened:
                        first = opened.readline(_MAX_HEAD_BYTES)
                    if file.stat().st_size < len(first) + BackupHead.decode(first).total + _TAIL_BYTES:
                        file.unlink()

    def _link_into_place(self) -> None:
        """Gives the temporary file its final name. A file that was created there meanwhile is never overwritten."""
        try:
            os.link(self._part, self._path)
        except OSError as error:
            if error.errno not in _NO_HARD_LINKS:
                raise
            self._reserve_and_rename()
        else:
            os.unlink(self._part)
        self._part = ""

    def _reserve_and_rename(self) -> None:
        """Takes the name without a hard link: creates an empty file there, and replaces only that file."""
        fd = self._disk.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_EXCL)
        try:
            self._disk.close(fd)
            self._disk.rename(self._part, self._path)
        except OSError:
            if os.path.lexists(self._part):  # otherwise the rename took place in spite of the error
                os.unlink(self._path)
            raise

    def abandon(self) -> None:
        """Closes and removes the temporary file. Idempotent; does nothing after `finish`."""
        self._close()
        if self._part and os.path.lexists(self._part):
            os.unlink(self._part)

    def _close(self) -> None:
        if (fd := self._fd) >= 0:
            self._fd = -1
            self._disk.close(fd)


class BackupFile:
    """A backup that was read completely and is valid: its first line, its node lines, and its app state."""

    def __init__(self, path: str, disk: Disk | None = None) -> None:
        """Reads the whole file. Raises StorageError, with the file and the reason, if it is unreadable or damaged."""
        self._path = path
        self._disk = disk or Disk()
        with errors_at(path):
            self._fd = self._disk.open(path, os.O_RDONLY)
            try:
                self._read_through()
            except BaseException as error:
                self.close()
                if isinstance(error, SnapshotError):
                    raise StorageError(f"{path}: {error}") from error
                raise

    def close(self) -> None:
        """Closes the file. Idempotent."""
        if (fd := self._fd) >= 0:
            self._fd = -1
            self._disk.close(fd)

    def _read_through(self) -> None:
        size = self._disk.size(self._fd)
        start = self._disk.pread(self._fd, 512, 0)
        first = start[: start.find(b"\n") + 1]
        self.head = BackupHead.decode(first)
        end = len(first) + self.head.total
        if size != end + _TAIL_BYTES:
            raise SnapshotError(f"it has {size} bytes, but should have {end + _TAIL_BYTES}")
        snapshot = SnapshotHead(self.head.total)
        crc = nodesconf.crc64(first)
        app_crc = 0
        for piece in read_pieces(self._disk, self._fd, len(first), end):
            crc = nodesconf.crc64(piece, crc)
            app_crc = nodesconf.crc64(snapshot.feed(piece), app_crc)
        tail = _TAIL.fullmatch(read_exactly(self._disk, self._fd, _TAIL_BYTES, end))
        if tail is None or int(tail[1], 16) != crc:
            raise SnapshotError(f"it is damaged: its checksum is {crc:016x}, which differs from its last line")
        snapshot.check(app_crc)
        self.nodes = bytes(snapshot.nodes)
        self.has_app = snapshot.app_length is not None
        self.app_length = snapshot.app_length or 0
        self._app_offset = end - self.app_length

    def app_pieces(self) -> Iterator[bytes]:
        """Yields the app state in pieces of at most 1 MiB. Raises StorageError."""
        with errors_at(self._path):
            yield from read_pieces(self._disk, self._fd, self._app_offset, self._app_offset + self.app_length)
