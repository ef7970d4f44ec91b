"""The shared counter."""

from .base import NO_ITEM, Container
from .tables.tables import Tables

_ADD = Tables.add.verb


class SharedCounter(Container):
    """A replicated integer that starts at 0. Returned by `Node.counter`.

    A counter can't be deleted, and docs/limits.md limits the names. For a count per user, use `SharedDict.add`.
    """

    async def add(self, amount: int = 1) -> int:
        """Adds `amount`, which may be negative, and returns the sum."""
        return int(await self._tables._inner.submit(_ADD, (self._name, "", amount)))

    async def get(self) -> int:
        """Returns the current number."""
        await self._access.barrier()
        return int(self._table.get("", NO_ITEM).text or 0)

    @property
    def value(self) -> int:
        """The number in this member's copy, which may lag slightly behind."""
        item = self._local.get("")
        return 0 if item is None else int(item.text)
