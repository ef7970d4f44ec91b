"""Lets a transaction depend on which keys exist, as that of a script with KEYS or SCAN must.

Keys are listed between two cursors of SCAN. The transaction has a checksum of them, which each member computes again.
"""

import zlib
from collections.abc import Iterable
from hashlib import blake2b

from raftfast.runtime.patterns import glob
from raftfast.valkey.resp.numbers import integer
from raftfast.valkey.resp.replies import Value

from .keyspace import BUCKETS, Keyspace
from .table import commands

END = BUCKETS << 32
"""The cursor behind all keys."""

ROWS, command = commands("log")


def cursor_at(key: bytes) -> int:
    """Returns the cursor at which SCAN finds a key."""
    place = zlib.crc32(key)
    return place % BUCKETS << 32 | place


def keys_between(db: Keyspace, pattern: bytes, start: int, end: int, now: int) -> list[bytes]:
    """Returns the keys from the cursor `start` up to `end` that match, and have not expired by `now`."""
    matches = glob(pattern)
    found: list[bytes] = []
    for number in range(max(start, 0) >> 32, min(((end - 1) >> 32) + 1, BUCKETS)):
        keys = db.keys_in_part(number, matches, now)
        is_whole = start <= number << 32 and (number + 1) << 32 <= end
        found += keys if is_whole else [key for key in keys if start <= cursor_at(key) < end]
    return found


def checksum(keys: Iterable[bytes], before: int = 0) -> int:
    """Returns a checksum that does not depend on the order of the keys. `before` is that of further keys."""
    return sum((int.from_bytes(blake2b(key, digest_size=8).digest()) for key in keys), before) % (1 << 63)


@command("readonly")
def keysum(db: Keyspace, pattern: bytes, start: bytes, end: bytes) -> Value:
    """Returns the checksum of the keys between two cursors that match a pattern."""
    return checksum(keys_between(db, pattern, integer(start), integer(end), db.now))
