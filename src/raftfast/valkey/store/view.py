"""A view of the store: commands run on it, but change only the view.

The view notes which keys were used, and which commands changed something. A transaction that repeats these commands,
unless one of the keys or a listing of keys has changed in the meantime, then does the same to the store itself. Scripts
run in this way.
"""

import zlib
from collections import defaultdict
from random import Random
from typing import Any, cast

from raftfast.runtime.patterns import glob
from raftfast.valkey.resp.replies import ReplyError, Value
from raftfast.valkey.resp.table import find

from .common import check_keys
from .keyspace import BUCKETS, Buckets, Keyspace, StoredValue
from .listings import END, checksum, cursor_at, keys_between
from .streams import with_id
from .table import COMMANDS, execute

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

    The store may change between two commands. Their results are right only if no key in `used` has changed since,
    and if the `conditions` hold.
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
        self._listings: list[tuple[bytes, int, int, int]] = []
        """The pattern, the two cursors and the checksum of what KEYS and SCAN have found in the store."""
        self._sizes: set[int] = set()
        """What DBSIZE has found in the store."""

    @property
    def conditions(self) -> list[list[bytes]]:
        """The reads that have looked at more than single keys, each followed by its result, as EXECIF takes them."""
        listings = dict.fromkeys(self._listings)
        sums = [[b"KEYSUM", pattern, *(b"%d" % number for number in rest)] for pattern, *rest in listings]
        return sums + [[b"DBSIZE", b"%d" % size] for size in self._sizes]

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
        """Returns the keys that match a pattern."""
        return self._list(keys_between(self._base, pattern, 0, END, self.now), pattern, 0, END)

    def _list(self, found: list[bytes], pattern: bytes, start: int, end: int) -> list[bytes]:
        """Notes the keys that the store has between two cursors, and returns those that the view has there."""
        listing = pattern, start, end, checksum(found)
        if self._listings and self._listings[-1][::2] == (pattern, start):  # the next step of a SCAN
            _, first, _, before = self._listings.pop()
            listing = pattern, first, end, checksum(found, before)
        self._listings.append(listing)
        own = (key for key in filter(glob(pattern), self.used) if start <= cursor_at(key) < end)
        return [*(key for key in found if key not in self.used), *(key for key in own if self.find(key) is not None)]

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
        return following, self._list(keys, pattern, min(cursor, END), following or END)

    @property
    def size(self) -> int:
        self._sizes.add(self._base.size)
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
