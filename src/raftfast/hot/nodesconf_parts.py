"""A `nodes.conf` that is read in parts, so that its text is never in memory together with all its entries."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class FileParts:
    """A file of `size` bytes that does not change while it is read.

    `read(start, stop)` must return exactly those bytes, or raise. It is only asked for ranges within the file, but may
    be asked for a byte more than once.
    """

    read: Callable[[int, int], bytes]
    size: int
    part_bytes: int

    @classmethod
    def of(cls, data: bytes, part_bytes: int = 0) -> FileParts:
        """Returns a file with these bytes. It has one part, unless `part_bytes` is given."""
        return cls(lambda start, stop: data[start:stop], len(data), part_bytes or len(data) or 1)

    def parts(self, start: int, stop: int) -> Iterator[bytes]:
        for at in range(start, stop, self.part_bytes):
            yield self.read(at, min(at + self.part_bytes, stop))

    def lines_at(self, start: int) -> bytes:
        """Returns the whole lines from `start` on that fit into a part, but at least one.

        The result ends with a line end, or at the end of the file.
        """
        stop = start
        for part in self.parts(start, self.size):
            if stop == start:
                end = len(part) if start + len(part) == self.size else part.rfind(b"\n") + 1
                if end:
                    return part[:end]
            elif end := part.find(b"\n") + 1:
                stop += end
                break
            stop += len(part)
        return self.read(start, stop)  # joining the parts of a long line would hold it twice
