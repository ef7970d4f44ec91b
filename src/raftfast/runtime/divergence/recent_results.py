"""Keeps the results of a member's last entries during an edit, because its session table drops some (PROTOCOL 14.4)."""

import math
from collections import OrderedDict
from typing import Any, NamedTuple

from raftfast.core.member import Member
from raftfast.hot import batch

_MAX_BYTES = 32 << 20
"""The newest entry stays even if it is larger."""

_OVERHEAD = 300
"""The memory of an entry without results."""

_TIMEOUTS = 10
"""The node timeouts for which results are kept after the last sign of an edit."""


class Results(NamedTuple):
    """Those of one entry."""

    at: int
    """The index of the entry."""
    packed: bytes | None


class RecentResults:
    """Has no hook on the path of a call unless some process may ask for an outcome."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._by_key: OrderedDict[bytes, Results] = OrderedDict()
        self._bytes = 0
        self._ends_at = -math.inf

    def get(self, key: bytes) -> Results | None:
        return self._by_key.get(key)

    def keep(self, now: float) -> None:
        """Takes a sign that some process may ask."""
        self._ends_at = now + _TIMEOUTS * self._member.config.node_timeout
        self._member.applier.on_results = self._add

    def tick(self, now: float) -> None:
        if now > self._ends_at:
            self._member.applier.on_results = None
            self._by_key.clear()
            self._bytes = 0

    def _add(self, key: bytes, index: int, results: list[Any]) -> None:
        packed = batch.pack_results(results)
        if (former := self._by_key.pop(key, None)) is not None:  # it came from a state that was replaced
            self._bytes -= _OVERHEAD + len(former.packed or b"")
        self._bytes += _OVERHEAD + len(packed or b"")
        while self._bytes > _MAX_BYTES and self._by_key:
            self._bytes -= _OVERHEAD + len(self._by_key.popitem(last=False)[1].packed or b"")
        self._by_key[key] = Results(index, packed)
