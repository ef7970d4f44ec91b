"""An open `nodes.conf`: appends, cuts and copies log lines, and knows where each of them is.

`log_store.py` decides what is written when, and what follows from an error. The methods here raise OSError.
"""

from array import array
from bisect import bisect_left, bisect_right

from raftfast.hot import nodesconf
from raftfast.hot.nodesconf_filled import SEAL_BYTES, seal, write_sealed
from raftfast.records import HardState

from .disk import PIECE_BYTES, Disk, check_written, read_exactly, read_pieces, shorten, write_all


class ConfFile:
    """An open `nodes.conf`, with the position of each line. `salt` is that of a filled file, or 0.

    Invariants, as long as no call has failed:

    1. `size` is the end of the last line. Only filler follows.
    2. `starts[i]` is where the log line of index `first_index + i` begins.
    3. `vote_end` is the end of the newest term and vote. Cutting the file before this offset would lose them.
    4. `crc` is what the checksum of an appended term and vote continues: the salt, or else the checksum of the file.
    5. `marks` are sorted offsets, beginning with the end of the head, and `mark_crcs` the values of `crc` there.
    """

    def __init__(self, disk: Disk, fd: int, head: bytes, first_index: int, salt: int) -> None:
        self.disk = disk
        self.fd = fd
        self.first_index = first_index
        self.salt = salt
        self.seal_bytes = SEAL_BYTES if salt else 0
        """Bytes that each append adds to its text."""
        self.head_bytes = self.size = self.vote_end = len(head)
        self.crc = salt or nodesconf.crc64(head)
        self.starts = array("Q")
        self.marks = array("Q", [self.size])
        self.mark_crcs = array("Q", [self.crc])

    @property
    def last_index(self) -> int:
        return self.first_index + len(self.starts) - 1

    def start_of(self, index: int) -> int:
        """Returns where the line of an index begins. For the index after the last one, this is `size`."""
        position = index - self.first_index
        return self.starts[position] if position < len(self.starts) else self.size

    def append(self, hard: HardState | None, text: bytes) -> None:
        """Stores a term and vote, if given, and then the text of log lines, with one write and one sync."""
        pair = b"" if hard is None else nodesconf.appended_vars(hard.current_term, hard.voted_for, self.crc)
        data = pair + text
        if self.salt:
            written = write_sealed(self.disk, self.fd, self.size, data, self.salt, nodesconf.crc64)
            check_written(written, len(data) + SEAL_BYTES)
        else:
            write_all(self.disk, self.fd, data, self.size)
        self.disk.fdatasync(self.fd)
        if pair:
            self.vote_end = self.size + len(pair)
        self.grow(data, self.seal_bytes)

    def grow(self, data: bytes, seal_bytes: int = 0) -> None:
        """Records whole lines that were written at `size`, and a seal of `seal_bytes` after them."""
        at = 0
        while at < len(data):
            if data.startswith(b"log ", at):
                self.starts.append(self.size + at)
            at = data.index(b"\n", at) + 1
        self.size += at + seal_bytes
        if not self.salt:
            self.crc = nodesconf.crc64(data, self.crc)
            self.marks.append(self.size)
            self.mark_crcs.append(self.crc)

    def cut(self, index: int) -> None:
        """Removes the line of `index` and everything after it, durably. A crash may leave the first of those lines."""
        offset = self.start_of(index)
        crc = self.salt or self._crc_at(offset)
        shorten(self.disk, self.fd, offset, self.size)
        del self.starts[index - self.first_index :]
        keep = bisect_right(self.marks, offset)
        del self.marks[keep:], self.mark_crcs[keep:]
        self.size = offset
        self.crc = crc

    def _crc_at(self, offset: int) -> int:
        """Returns the checksum of the bytes before `offset`. Reads from the last mark on, so at most one append."""
        position = bisect_right(self.marks, offset) - 1
        crc = self.mark_crcs[position]
        for piece in read_pieces(self.disk, self.fd, self.marks[position], offset):
            crc = nodesconf.crc64(piece, crc)
        return crc

    # A new file, which is synced as a whole before it gets its name

    def add(self, text: bytes) -> None:
        write_all(self.disk, self.fd, text, self.size)
        self.grow(text)

    def copy_from(self, other: ConfFile, indexes: range) -> None:
        """Copies the log lines of `indexes` from another file, without the terms, votes and seals between them."""
        index = indexes.start
        while index < indexes.stop:
            start = other.start_of(index)
            index = min(indexes.stop, other.first_index + bisect_left(other.starts, start + PIECE_BYTES))
            piece = read_exactly(other.disk, other.fd, other.start_of(index) - start, start)
            self.add(b"".join(line + b"\n" for line in piece.split(b"\n") if line.startswith(b"log ")))

    def finish(self) -> None:
        """Syncs the file. The seal of a filled file names its own offset, because no line before it can be torn."""
        if self.salt and self.starts:
            self.add(seal(self.size, self.salt, nodesconf.crc64))
        self.disk.fsync(self.fd)
