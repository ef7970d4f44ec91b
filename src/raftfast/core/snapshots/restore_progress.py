"""Counts how much of a snapshot a state machine has read, for the log and for `raftfast status`."""

from collections.abc import Iterable, Iterator


class RestoreProgress:
    """The progress of one restore. The thread that restores writes it, and any thread may read it."""

    def __init__(self) -> None:
        self.total = 0
        """The size of the snapshot in bytes, or 0 until the restore begins."""
        self.percent = 0
        """A `restore` that collects all pieces before it parses them spends its time at 100."""

    def counted(self, pieces: Iterable[bytes], total: int) -> Iterator[bytes]:
        """Yields the pieces, and counts from 0. A piece counts once the reader asks for the next one."""
        self.total = total
        self.percent = done = 0
        for piece in pieces:
            yield piece
            done += len(piece)
            self.percent = 100 * done // total
