"""A view of the store: commands run on it, but change only the view.

The view notes which keys were used, and which commands changed something. A transaction that repeats these commands,
unless one of the keys has changed in the meantime, then does the same to the store itself. Scripts run in this way.
"""

from __future__ import annotations

import itertools
import zlib
from collections import defaultdict
from random import Random
from typing import Any, cast

from raftfast.runtime.patterns import glob
from raftfast.valkey.resp.replies import ReplyError, Value
from raftfast.valkey.resp.table import find

from .common import check_keys
from .keyspace import BUCKETS, Buckets, Keyspace, StoredValue
from .streams import with_id
from .table import COMMANDS, execute

__all__ = ["View"]

_REFUSED = frozenset(("exec", "fence", "flushall", "flushdb", "randomkey", "scriptflush", "scriptload", "watch"))
"""Commands that a view can't run: their result depends on the log, or on all keys."""


class _LazyBuckets(Buckets[Any]):
    """Parts that are created when they are needed, because a view has only a few keys."""

    __slots__ = ("_parts",)

    def __init__(self) -> None:
        self._parts: defaultdict[int, dict[bytes, Any]] = defaultdict(dict)
        self.all = cast("list[dict[bytes, Any]]", self._parts)

    def __len__(self) -> int:
        return sum(map(len, self._parts.values()))

    def own(self, number: int) -> dict[bytes, Any]:
        return self._parts[number]


class View(Keyspace):
    """The keys of a store, for commands that are only tried.

    The store may change between two commands. Their results are right only if no key in `used` has changed since.
    """

    new_buckets = _LazyBuckets

    def __init__(self, base: Keyspace, now: int) -> None:
        super().__init__()
        self._base = base
        self._era = -1  # no collection of the store has this era, so each is copied before it changes
        self.cluster_level = base.cluster_level
        self.now = now
        self.index = 0
        self.used: dict[bytes, int | None] = {}
        """For each key that was used, the index of its last change, or None if its changes are not recorded."""
        self.changes: list[list[bytes]] = []
        """The commands that have changed something, in order."""
        self._is_changed = False

    def run(self, line: list[bytes]) -> Value:
        """Runs a command of the store. Returns its value, or the ReplyError if it was refused."""
        try:
            row = find(COMMANDS, line)
            check_keys(row, line)
        except ReplyError as refusal:
            return refusal
        if row.name in _REFUSED:
            return ReplyError(f"ERR {row.name.upper()} can't be used in a script, or in a transaction with a script")
        self._is_changed = False
        value = execute(self, line)
        if self._is_changed:
            self.changes.append(_repeatable(row.name, line, value))
        return value

    def matching(self, pattern: bytes) -> list[bytes]:
        """Returns the keys that match a pattern. A key that another client adds or removes meanwhile is no conflict."""
        found = itertools.chain.from_iterable(self._base.keys_in_parts(pattern, self.now))
        matches = glob(pattern)
        return [
            *(key for key in found if key not in self.used),
            *(key for key in self.used if matches(key) and self.find(key) is not None),
        ]

    # -- what commands use of a keyspace -------------------------------------------------------------------------------

    def _use(self, key: bytes) -> None:
        """Takes over a key from the store when it is first used."""
        if key in self.used:
            return
        self.used[key] = self._base.watched.get(key)
        number = zlib.crc32(key) % BUCKETS
        value = self._base._values.all[number].get(key)
        end = self._base._expiries.all[number].get(key)
        if value is not None and (end is None or end > self.now):
            self._values.all[number][key] = value
            if end is not None:
                self._expiries.all[number][key] = end

    def find(self, key: bytes, kind: Any = None) -> Any:
        self._use(key)
        return super().find(key, kind)

    def put(self, key: bytes, value: StoredValue) -> None:
        self._use(key)
        super().put(key, value)

    def end_of(self, key: bytes) -> int | None:
        self._use(key)
        return super().end_of(key)

    def type_of(self, key: bytes) -> bytes:
        self._use(key)
        return super().type_of(key)

    def scan(self, cursor: int, pattern: bytes = b"*", count: int = 10, now: int = 0) -> tuple[int, list[bytes]]:
        following, keys = self._base.scan(cursor, pattern, count, now)
        return following, [key for key in keys if key not in self.used or self.find(key) is not None]

    @property
    def size(self) -> int:
        return self._base.size + len(self._values) - sum(self._base.type_of(key) != b"none" for key in self.used)

    @property
    def random(self) -> Random:
        return Random()

    def _changed(self, key: bytes, count: int = 0) -> None:
        self._is_changed = True


def _repeatable(name: str, line: list[bytes], value: Value) -> list[bytes]:
    """Returns a command that has the same effect as `line`, which returned `value`, whenever and wherever it runs."""
    if name == "spop":
        return [b"SREM", line[1], *(value if isinstance(value, list) else [cast(bytes, value)])]
    if name == "xadd" and isinstance(value, bytes):
        return with_id(line, value)
    return line
