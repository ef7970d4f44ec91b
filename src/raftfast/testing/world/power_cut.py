"""A filled `nodes.conf` in memory, and what a power cut leaves of a write or a truncation."""

from collections.abc import Callable

from raftfast.hot import nodesconf
from raftfast.hot.nodesconf_filled import SECTOR_BYTES, write_sealed

PAGE_BYTES = 4096


class FilledFile:
    """The bytes of a filled file that begins with `head`. Appends run the same code as on a real disk."""

    def __init__(self, head: bytes, salt: int) -> None:
        self.data = bytearray(head)
        self._end = len(head)
        self._salt = salt

    def append(self, text: bytes) -> None:
        """Appends lines in one write."""
        self._end += write_sealed(self, 0, self._end, text, self._salt, nodesconf.crc64)

    def size(self, fd: int) -> int:
        return len(self.data)

    def pwrite(self, fd: int, data: bytes, offset: int) -> int:
        self.data[offset : offset + len(data)] = data
        return len(data)

    def ftruncate(self, fd: int, size: int) -> None:
        del self.data[size:]


def after_power_cut(before: bytes, after: bytes, size: int, is_written: Callable[[int], bool]) -> bytes:
    """Returns a file that a write was changing from `before` to `after` when the power failed.

    The file has `size` bytes, which may be any number from the old size to the new one. `is_written(offset)` is asked
    for each sector that the write changes. A sector that was not written has its old bytes, and NULs past the old end.
    """
    data = bytearray(before.ljust(len(after), b"\0"))
    for at in range(0, len(after), SECTOR_BYTES):
        sector = slice(at, at + SECTOR_BYTES)
        if data[sector] != after[sector] and is_written(at):
            data[sector] = after[sector]
    return bytes(data[:size])


def during_truncation(before: bytes, size: int, is_written: Callable[[int], bool]) -> bytes:
    """Returns a file that was being cut to `size` bytes when the power failed, and that still has its old size.

    The kernel has zeroed the rest of the last page. `is_written(offset)` is asked for each sector that this changes.
    """
    nuls = bytes(-size % PAGE_BYTES)
    return after_power_cut(before, before[:size] + nuls + before[size + len(nuls) :], len(before), is_written)
