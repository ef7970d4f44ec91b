"""The record of a member's commands, and the backups that its repairs save. All calls block."""

import os
from contextlib import suppress

from .backup_file import BackupHead, write_backup
from .disk import Disk, errors_at, opened, write_all
from .folder import CODE_NAME
from .snapshot_files import SnapshotFile


class KeptFiles:
    """These files of one folder. `runtime.divergence.interfaces.Files` documents the calls."""

    def __init__(self, directory: str) -> None:
        self._directory = os.path.abspath(directory)
        self._code = os.path.join(self._directory, CODE_NAME)
        self._disk = Disk()

    def read_code(self) -> bytes:
        with errors_at(self._code), suppress(FileNotFoundError, NotADirectoryError), open(self._code, "rb") as file:
            return file.read()
        return b""

    def write_code(self, data: bytes) -> None:
        with opened(self._disk, f"{self._code}.new", os.O_WRONLY | os.O_CREAT | os.O_TRUNC) as fd:
            write_all(self._disk, fd, data, 0)
            self._disk.fsync(fd)
        self._put_in_place(self._code)

    def _backup_path(self, name: str) -> str:
        return os.path.join(self._directory, f"differed-{name}.backup")

    def backup_bytes(self, name: str) -> int:
        with suppress(FileNotFoundError):
            return os.path.getsize(self._backup_path(name))
        return 0

    def save_backup(self, name: str, head: BackupHead, snapshot: SnapshotFile) -> str:
        path = self._backup_path(name)
        with suppress(FileNotFoundError):
            os.unlink(f"{path}.new")
        write_backup(f"{path}.new", head, snapshot.read, self._disk)
        self._put_in_place(path)
        return path

    def _put_in_place(self, path: str) -> None:
        self._disk.rename(f"{path}.new", path)
        self._disk.fsync_folder(self._directory)
