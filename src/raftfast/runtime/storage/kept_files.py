"""The record of a member's commands, and the backups that its repairs save. All calls block."""

from __future__ import annotations

import os
from contextlib import suppress

from .backup_file import BackupHead, BackupWriter
from .disk import Disk, error_at, write_all
from .folder import CODE_NAME
from .snapshot_files import SnapshotFile

__all__ = ["KeptFiles"]

_PIECE_BYTES = 1 << 20


class KeptFiles:
    """These files of one folder. `runtime.divergence.interfaces.Files` documents the calls."""

    def __init__(self, directory: str) -> None:
        self._directory = os.path.abspath(directory)
        self._code = os.path.join(self._directory, CODE_NAME)
        self._disk = Disk()

    def read_code(self) -> bytes:
        try:
            with open(self._code, "rb") as file:
                return file.read()
        except (FileNotFoundError, NotADirectoryError):
            return b""
        except OSError as error:
            raise error_at(self._code, error) from error

    def write_code(self, data: bytes) -> None:
        fd = self._disk.open(f"{self._code}.new", os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
        try:
            write_all(self._disk, fd, data, 0)
            self._disk.fsync(fd)
        finally:
            self._disk.close(fd)
        self._put_in_place(self._code)

    def save_backup(self, name: str, head: BackupHead, snapshot: SnapshotFile) -> str:
        path = os.path.join(self._directory, f"differed-{name}.backup")
        with suppress(FileNotFoundError):
            os.unlink(f"{path}.new")
        writer = BackupWriter(f"{path}.new", head, self._disk)
        try:
            for offset in range(0, head.total, _PIECE_BYTES):
                writer.write(snapshot.read(offset, _PIECE_BYTES))
            writer.finish()
        finally:
            writer.abandon()
        self._put_in_place(path)
        return path

    def _put_in_place(self, path: str) -> None:
        self._disk.rename(f"{path}.new", path)
        self._disk.fsync_folder(self._directory)
