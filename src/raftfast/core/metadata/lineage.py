"""The stamps that tell two histories of one cluster apart (PROTOCOL 18).

Folders that are put back from copies use the same cluster id, terms and indexes again. But their first leader draws a
stamp that the abandoned history lacks. So two logs are equal up to an index if the same stamp is in force there.
"""

import re
from dataclasses import dataclass
from typing import Final

from raftfast.errors import EntryError

MAX_STAMPS: Final = 100
STAMP_DIGITS: Final = 16

_ITEM = re.compile(rf"([1-9][0-9]{{0,19}}):([0-9a-f]{{{STAMP_DIGITS}}})")


@dataclass(frozen=True, slots=True)
class Lineage:
    """The last `MAX_STAMPS` stamps of a log, each with the index of its entry, oldest first."""

    stamps: tuple[tuple[int, str], ...] = ()

    @classmethod
    def parse(cls, text: str) -> Lineage:
        """Returns the lineage that has this `text`. Raises EntryError if the text is malformed."""
        stamps: list[tuple[int, str]] = []
        for item in text.split(",") if text else ():
            found = _ITEM.fullmatch(item)
            if found is None or (stamps and int(found[1]) <= stamps[-1][0]):
                raise EntryError(f"the stamp {item[:48]!r} is malformed or out of order")
            stamps.append((int(found[1]), found[2]))
        return cls(tuple(stamps))

    @property
    def text(self) -> str:
        """`<index>:<stamp>,…`, or an empty text if there is no stamp."""
        return ",".join(f"{index}:{stamp}" for index, stamp in self.stamps)

    def with_stamp(self, index: int, stamp: str) -> Lineage:
        return Lineage((*self.stamps, (index, stamp))[-MAX_STAMPS:])

    def covers(self, index: int) -> bool:
        """Returns False if the stamp that is in force at `index` may have been dropped."""
        return len(self.stamps) < MAX_STAMPS or self.stamps[0][0] <= index

    def contradicts(self, other: Lineage, index: int) -> bool:
        """Returns whether two logs are known to differ at or before `index`. Both logs must reach that index."""
        return self.covers(index) and other.covers(index) and self._at(index) != other._at(index)

    def _at(self, index: int) -> tuple[int, str] | None:
        return next((each for each in reversed(self.stamps) if each[0] <= index), None)
