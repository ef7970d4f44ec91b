"""Gives the details of a snapshot the values of a `LargeDict`, without opening that dict."""

from bisect import bisect_right
from collections.abc import Sequence
from functools import cached_property
from itertools import accumulate
from typing import Any

from raftfast.typed.values.shapes import DictLike

from .mapping import LargeDict


class Editor(DictLike):
    """Has new values for some keys. The dict does not change until `LargeForm.finish` takes them."""

    def __init__(
        self, large: LargeDict[Any, Any], values: dict[Any, Any] | None = None, left_out: Sequence[tuple[int, Any]] = ()
    ) -> None:
        """A dict with `Kept` rows needs new `values` for them, and the positions and keys of those that have none."""
        self.large = large
        self.values = {} if values is None else values
        self.left_out = [key for _, key in left_out]
        self.is_agreed = False
        """Whether the values have the type of an agreement, which the other rows must get too."""
        self._in_front = [position - at for at, (position, _) in enumerate(left_out)]
        """For each key that is left out, the number of other keys in front of it."""

    def __len__(self) -> int:
        return len(self.large) - len(self.left_out)

    def __getitem__(self, key: Any) -> Any:
        if key not in self.values:
            self.values[key] = self.large[key]
        return self.values[key]

    def __setitem__(self, key: Any, value: Any) -> None:
        if key not in self.large:
            raise KeyError(key)
        self.values[key] = value

    def key_at(self, position: int) -> Any:
        """Returns the key that has so many in front of it, without those that are left out. Raises IndexError."""
        if not 0 <= position < len(self):
            raise IndexError(position)
        position += bisect_right(self._in_front, position)
        numbers, starts = self._page_starts
        at = bisect_right(starts, position) - 1
        return self.large._pages.key_in(numbers[at], position - starts[at])

    @cached_property
    def _page_starts(self) -> tuple[list[int], list[int]]:
        counts = self.large._pages.counts()
        return list(counts), [0, *accumulate(counts.values())]
