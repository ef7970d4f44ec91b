"""The two parts of a typed snapshot: the size of the tables and LF, the tables, and then the user's own state."""

from collections.abc import Iterator
from itertools import chain

from raftfast.errors import SnapshotError
from raftfast.typed.containers.tables.tables import Lines


def with_size(tables: Lines) -> Iterator[bytes]:
    """Yields the size of the tables, and their pieces. Raises SnapshotError if these differ: nobody could read that."""
    missing = tables.size()
    yield b"%d\n" % missing
    for piece in tables:
        missing -= len(piece)
        yield piece
    if missing:
        raise SnapshotError(f"the tables differ from their counted size by {missing} bytes")


def split_snapshot(pieces: Iterator[bytes]) -> tuple[Iterator[bytes], Iterator[bytes]]:
    """Returns the tables and the user's own state of a snapshot, whose pieces may be cut anywhere.

    Read the tables first, to their end. That raises ValueError if the format is wrong.
    """
    pieces = filter(None, pieces)
    rest: list[bytes] = []

    def tables() -> Iterator[bytes]:
        head = b""
        while b"\n" not in head and (piece := next(pieces, None)) is not None:
            head += piece
        size, _, last = head.partition(b"\n")
        missing = int(size or b"0")
        while missing > len(last):
            yield last
            missing -= len(last)
            last = next(pieces, b"")
            if not last:
                raise ValueError("the snapshot ends in the middle of the tables")
        rest.append(last[missing:])
        yield last[:missing]

    return tables(), filter(None, chain(rest, pieces))
