"""Keeps and compares the digests of commands. Each has a name for people, which parts of several modules may share."""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from typing import Any

OWN_IMPORTS = "the imports of own modules"
"""The name of the digests that these imports would have if an installer had made their packages libraries."""


class Parts:
    """The names and digests of all commands of a state. A command has a mask, because commands share most parts."""

    def __init__(self, rows: Iterable[tuple[str, int]] = ()) -> None:
        self.rows = list(rows)
        self._places: dict[tuple[str, int, int], int] = {}

    def add(self, digests: Mapping[str, Collection[int]]) -> int:
        """Returns the mask of these digests, with one bit for each row."""
        bits = bytearray((len(self.rows) + sum(map(len, digests.values()))) // 8 + 1)
        for name in sorted(digests):
            ordered = sorted(digests[name])
            for at, digest in enumerate(ordered):
                place = self._places.setdefault((name, digest, at - ordered.index(digest)), len(self.rows))
                if place == len(self.rows):
                    self.rows.append((name, digest))
                bits[place >> 3] |= 1 << (place & 7)
        return int.from_bytes(bits, "little")

    def of(self, mask: int) -> dict[str, list[int]]:
        digests: dict[str, list[int]] = {}
        for (name, digest), bit in zip(self.rows, reversed(f"{mask:b}"), strict=False):
            if bit == "1":
                digests.setdefault(name, []).append(digest)
        return digests


def differing(old: Mapping[str, list[Any]], new: Mapping[str, list[Any]]) -> list[str]:
    """Returns the names for which each side has a digest that the other lacks.

    A part that only one side has is no change: whatever names it has changed, or only one process has loaded it.
    Neither is a package that only one side has as a library.
    """
    moved = {*old.get(OWN_IMPORTS, ()), *new.get(OWN_IMPORTS, ())}
    pairs = ((name, Counter(old[name]), Counter(new[name])) for name in old if new.get(name, old[name]) != old[name])
    return [name for name, before, now in pairs if set(before - now) - moved and set(now - before) - moved]
