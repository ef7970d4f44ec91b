"""The base class of hashes, lists, sets, sorted sets and streams: values that change in place.

The order of the elements is part of the state. It depends only on the commands, and snapshots preserve it. So it must
never come from the order of a Python `set`, which differs between processes.
"""

from collections.abc import Iterable, Iterator
from typing import ClassVar, Self


class Collection:
    """A value that changes in place, but only within `Keyspace.change`. An empty one is false.

    `copy` copies each attribute in the `__slots__` of the subclass.
    """

    __slots__ = ("era", "nbytes")
    name: ClassVar[bytes]
    """The name that TYPE returns."""
    width: ClassVar[int] = 1
    """How many fields of a snapshot an element takes."""
    is_taken_from: ClassVar[bool] = True
    """Whether a waiting client removes the element it gets. If not, all waiting clients are served at once."""

    def __init__(self) -> None:
        self.nbytes = 0
        """The total length of all elements."""
        self.era: int | None = None
        """How many snapshots had begun when the value was stored. After a newer one, it is copied before it changes."""

    def __len__(self) -> int:
        raise NotImplementedError

    def copy(self) -> Self:
        twin = type(self)()
        twin.nbytes = self.nbytes
        for slot in self.__slots__:
            setattr(twin, slot, getattr(self, slot).copy())
        return twin

    def fields(self) -> Iterable[bytes]:
        """Returns the fields that a snapshot stores, in order."""
        raise NotImplementedError

    def fill(self, fields: Iterator[bytes]) -> None:
        """Adds the elements of a snapshot's fields. Raises ValueError if the fields are invalid."""
        raise NotImplementedError

    def encoding(self) -> bytes:
        """Returns the encoding that a valkey-server would use if it had got all these elements at once."""
        raise NotImplementedError
