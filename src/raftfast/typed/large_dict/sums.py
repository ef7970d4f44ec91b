"""Sums up rows for a digest, so that only the pages that have changed need to be read again (PROTOCOL 14)."""

from collections.abc import Generator, Iterable

from . import rows

type Sums = tuple[int, int, int]
"""The number of rows, the sum of their terms, and the sum of the running totals of these. The last two have 64 bits.

The term of a row is the square of its CRC-32, because two changes could cancel in a plain sum. Only the last figure
depends on the order. None depends on the pages, which differ between members.
"""


def joined(parts: Iterable[Sums]) -> Sums:
    """Returns the sums of runs of rows that follow each other."""
    count = total = running = 0
    for its_count, its_total, its_running in parts:
        count += its_count
        running += its_count * total + its_running
        total += its_total
    return count, total % (1 << 64), running % (1 << 64)


def sums_of(texts: Iterable[bytes]) -> Generator[bytes, None, Sums]:
    """Takes texts with a row in each line. Yields no bytes after each, so that its thread can wait for the loop."""
    parts = []
    for text in texts:
        parts.append(rows.line_sums(text))
        yield b""
    return joined(parts)
