"""The keys of the store: their values, their expiry times, and the order in which scans visit them.

A key may have an expiry time, in milliseconds since 1970. Time advances only through log entries, so that all members
remove the same keys at the same entry. The node that takes a command from a client adds the time of its clock. A
command treats expired keys as missing, and removes those that it finds. A read of a single member uses that member's
clock. If it finds an expired key, it raises `Over`: the read must then go through the log, as writes do.

Clocks differ, so a command may have an earlier time than those before it. If the difference is at most a minute, the
command gets the latest time, which never runs backwards. If it is larger, one of the clocks is wrong. No node can tell
which one, so the command keeps its own time. A follower whose clock is wrong uses the leader's (`runtime/clocks.py`).
"""

import itertools
import threading
import zlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from random import Random
from typing import Any, ClassVar, overload

from raftfast.core.metadata.keyslot import key_slot
from raftfast.records import SLOTS
from raftfast.runtime.patterns import glob
from raftfast.valkey.resp.replies import ReplyError

from .collection import Collection

BUCKETS = 1024
_MAX_WATCHED_KEYS = 10_000
_MAX_KEYS_FREED_AT_ONCE = 10_000
_RANDOM_KEY_TRIES = 100
_MAX_KEYS_PER_SWEEP = 10_000
_MAX_CLOCK_DIFFERENCE = 60_000
"""Largest expected difference between the clocks of members, in milliseconds."""

type StoredValue = bytes | Collection
"""A value of the store."""


class Over(Exception):
    """A read found an expired key. Only a log entry may remove it, so the command must be proposed."""


class Buckets[Kept]:
    """A dict that is split into 1,024 parts by the CRC-32 of the key.

    Only one part at a time is copied, sorted or freed. With a single dict, each of these would be one step of the
    interpreter, in which no other thread runs. With a million keys, the event loop would stop for a tenth of a second
    or more.
    """

    __slots__ = ("_frozen", "all")

    def __init__(self) -> None:
        self.all: list[dict[bytes, Kept]] = [{} for _ in range(BUCKETS)]
        self._frozen = bytearray(BUCKETS)

    def __len__(self) -> int:
        return sum(map(len, self.all))

    def own(self, number: int) -> dict[bytes, Kept]:
        """Returns a part to be changed. Copies it first if a snapshot still uses it."""
        if self._frozen[number]:
            self._frozen[number] = 0
            self.all[number] = self.all[number].copy()
        return self.all[number]

    def freeze(self) -> list[dict[bytes, Kept]]:
        """Returns the parts as they are now. Later changes do not affect them. Takes a few microseconds."""
        self._frozen = bytearray(b"\1" * BUCKETS)
        return self.all.copy()


class Keyspace:
    """The keys and values that the functions of commands work on.

    Invariants:

    1. Keys are `bytes`. Values are `bytes`, or a Collection that is not empty.

    2. Only existing keys have an expiry time.

    3. If there is a slot index, it holds each key once, in its slot.
    """

    cluster_level: Callable[[], int] = staticmethod(lambda: 1)
    """Returns the level that the cluster has agreed on. The results of some commands depend on it."""

    new_buckets: ClassVar[type[Buckets[Any]]] = Buckets

    def __init__(self) -> None:
        self.now = 0
        """The time of the running command."""
        self.time = 0
        """The time of the command that was applied last."""
        self.index: int | None = None
        """The index of the running command. None for a read of this member alone, which must change nothing."""
        self._values: Buckets[StoredValue] = self.new_buckets()
        self._expiries: Buckets[int] = self.new_buckets()
        self._nbytes = 0
        self._era = 0
        """How many snapshots have begun."""
        # Maps each slot to its keys, in order of arrival. Built on first use, because many stores never need it.
        self._slots: list[dict[bytes, None]] = []
        self._indexed = 0
        """How many parts of the values the index covers."""
        self.watched: dict[bytes, int] = {}
        """For each watched key, the index of the command that last changed it."""
        self.scripts: dict[bytes, bytes] = {}
        """The scripts that clients have loaded, by the SHA-1 of their text."""
        self.lines: dict[tuple[bytes, bytes], dict[Callable[[], object], None]] = {}
        """The callbacks that wait for a type of value at a key, in order of arrival."""
        self.readers: dict[Callable[[int], object], None] = {}
        """Waiting reads whose keys this command has changed. At its end, each is called with the command's number."""
        self.expired = 0
        """How many expired keys this process has removed. Not part of the state."""
        self._swept = 0
        """The position at which the next call of `over` continues."""

    def time_at(self, clock: int) -> int:
        """Returns the time for a command that a node takes when its clock shows `clock`."""
        return self.time if clock < self.time <= clock + _MAX_CLOCK_DIFFERENCE else clock

    # -- one key -------------------------------------------------------------------------------------------------------

    @overload
    def find(self, key: bytes) -> StoredValue | None: ...

    @overload
    def find[Kind: bytes | Collection](self, key: bytes, kind: type[Kind]) -> Kind | None: ...

    def find(self, key: bytes, kind: type[object] | None = None) -> object:
        """Returns the value of `key` for reading, or None if the key does not exist or has expired.

        Raises ReplyError if the value is not of the type `kind`.
        """
        number = zlib.crc32(key) % BUCKETS
        value = self._values.all[number].get(key)
        if value is not None and (ends := self._expiries.all[number]) and ends.get(key, self.now + 1) <= self.now:
            if self.index is None:
                raise Over
            self._remove(number, key)
            self.expired += 1
            return None
        if kind is not None and value is not None and type(value) is not kind:
            raise ReplyError("WRONGTYPE Operation against a key holding the wrong kind of value")
        return value

    def look[Changing: Collection](self, key: bytes, kind: type[Changing]) -> Changing:
        """Returns the value like `find`, but an empty one if there is none."""
        return self.find(key, kind) or kind()

    @contextmanager
    def change[Changing: Collection](self, key: bytes, kind: type[Changing]) -> Iterator[Changing]:
        """Yields the value of `key` for changing, or an empty one. If it is empty afterwards, the key is removed.

        The first change after the start of a snapshot copies the value. Raises the errors of `find`.
        """
        value = self.find(key, kind)
        if value is None:
            value = kind()
            yield value
            if value:
                self.put(key, value)
            return
        number = zlib.crc32(key) % BUCKETS
        if value.era != self._era:
            value = value.copy()
            value.era = self._era
            self._values.own(number)[key] = value
        before = value.nbytes
        count = len(value)
        yield value
        self._nbytes += value.nbytes - before
        if value:
            self._changed(key, count)
        else:
            self._remove(number, key)

    def put(self, key: bytes, value: StoredValue) -> None:
        """Sets the value of `key` and keeps its expiry time. Call `find` first: the old value may have expired."""
        number = zlib.crc32(key) % BUCKETS
        part = self._values.own(number)
        old = part.get(key)
        if old is not None:
            self._nbytes += _length(value) - _length(old)
        else:
            self._nbytes += _length(value) + len(key)
            if number < self._indexed:
                self._slots[key_slot(key)][key] = None
        part[key] = value
        if isinstance(value, Collection) and value.era is None:
            value.era = self._era
        self._changed(key)

    def end_at(self, key: bytes, end: int | None) -> None:
        """Sets when an existing key expires; None means never. If that time has passed, removes the key."""
        number = zlib.crc32(key) % BUCKETS
        if end is not None:
            if end <= self.now:
                self._remove(number, key)
                self.expired += 1
            else:
                self._expiries.own(number)[key] = end
                self._changed(key)
        elif key in self._expiries.all[number]:
            del self._expiries.own(number)[key]
            self._changed(key)

    def end_of(self, key: bytes) -> int | None:
        """Returns when `key` expires, or None."""
        return self._expiries.all[zlib.crc32(key) % BUCKETS].get(key)

    def type_of(self, key: bytes) -> bytes:
        """Returns the type of a value as TYPE does, even if the key has expired."""
        value = self._values.all[zlib.crc32(key) % BUCKETS].get(key)
        return b"none" if value is None else value.name if isinstance(value, Collection) else b"string"

    def drop(self, key: bytes) -> bool:
        """Removes `key`. Returns whether it existed."""
        if self.find(key) is None:
            return False
        self._remove(zlib.crc32(key) % BUCKETS, key)
        return True

    def _remove(self, number: int, key: bytes) -> None:
        self._nbytes -= len(key) + _length(self._values.own(number).pop(key))
        if key in self._expiries.all[number]:
            del self._expiries.own(number)[key]
        if number < self._indexed:
            del self._slots[key_slot(key)][key]
        self._changed(key)

    # -- watched keys --------------------------------------------------------------------------------------------------

    def watch(self, key: bytes) -> None:
        """Records changes of `key` from now on, for `has_changed`. Only the 10,000 keys watched last are recorded."""
        self.find(key)  # an expired key is removed now, which must not count as a later change
        self.watched[key] = self.watched.pop(key, self.index or 0)
        if len(self.watched) > _MAX_WATCHED_KEYS:
            del self.watched[next(iter(self.watched))]

    def has_changed(self, key: bytes, since: int) -> bool:
        """Returns whether `key` was changed after the command `since`. Also true if that is no longer known."""
        self.find(key)
        return self.watched.get(key, since + 1) > since

    def _changed(self, key: bytes, count: int = 0) -> None:
        """Records a change and notifies waiting clients. `count` is how many elements the value had before."""
        if key in self.watched:
            self.watched[key] = self.index or 0
        if self.lines:
            self._wake_next(key, count)

    # -- clients that wait for elements; not part of the state ---------------------------------------------------------

    def line_up(self, kind: bytes, keys: list[bytes], wake: Callable[[], object]) -> None:
        """Registers `wake`, which is called when one of the keys changes and `wake` is next in line.

        `kind` is the type of value that the client waits for. `wake` may be called from any thread, and more than once.
        """
        for key in keys:
            self.lines.setdefault((kind, key), {})[wake] = None

    def leave(self, kind: bytes, keys: list[bytes], wake: Callable[[], object]) -> None:
        """Ends `line_up` for `wake`. Clients behind it move up."""
        for key in set(keys):
            line = self.lines[kind, key]
            del line[wake]
            if line:
                self._wake_next(key)
            else:
                del self.lines[kind, key]

    def is_next(self, key: bytes, wake: Callable[[], object]) -> bool:
        """Returns whether `key` has enough elements for `wake` and for all who wait before it."""
        return wake in self._next_waiters(key)

    def _next_waiters(self, key: bytes, count: int = 0) -> list[Callable[[], object]]:
        value = self._values.all[zlib.crc32(key) % BUCKETS].get(key)
        if not isinstance(value, Collection):
            return []
        line = self.lines.get((value.name, key), ())
        return list(itertools.islice(line, count, len(value)) if value.is_taken_from else line)

    def _wake_next(self, key: bytes, count: int = 0) -> None:
        """Calls the waiting clients that can be served now, except for the first `count`, which were called before."""
        for wake in self._next_waiters(key, count):
            wake()

    # -- all keys ------------------------------------------------------------------------------------------------------

    # There is no __len__, because an empty store would then be false in `if state_machine:`.
    @property
    def size(self) -> int:
        """The number of keys, including expired ones that are not yet removed."""
        return len(self._values)

    @property
    def mortal(self) -> int:
        """The number of keys with an expiry time."""
        return len(self._expiries)

    @property
    def random(self) -> Random:
        """A random generator that is the same on every member. For a read of this member alone, it is its own."""
        return Random(self.index)

    def any_key(self) -> bytes | None:
        """Returns a random key, or None if there is none."""
        random = self.random
        for _ in range(_RANDOM_KEY_TRIES):
            start = random.randrange(BUCKETS)
            part = next(filter(None, itertools.chain(self._values.all[start:], self._values.all[:start])), None)
            if part is None:
                break
            key = random.choice(sorted(part))  # the order of a dict differs between members
            if self.find(key) is not None:
                return key
        return None

    def over(self, now: int, most: int) -> list[bytes]:
        """Returns about `most` keys that have expired by `now`. The next call continues where this one stopped."""
        found: list[bytes] = []
        looked_at = 0
        for _ in range(BUCKETS):
            ends = self._expiries.all[self._swept]
            found += [key for key, end in ends.items() if end <= now]
            looked_at += len(ends)
            self._swept = (self._swept + 1) % BUCKETS
            if len(found) >= most or looked_at >= _MAX_KEYS_PER_SWEEP:
                break
        return found

    def clear(self) -> None:
        for key in self.watched:
            if self.find(key) is not None:
                self._changed(key)
        empty = Keyspace()
        empty.now = self.now
        empty.time = self.time
        empty.index = self.index
        empty.watched = self.watched
        empty.scripts = self.scripts
        old = self.replace_by(empty)
        if len(old._values) > _MAX_KEYS_FREED_AT_ONCE:
            with suppress(RuntimeError):  # if no thread can be started, the keys are freed here
                threading.Thread(target=old.let_go, name="raftfast-flush", daemon=True).start()

    def replace_by(self, other: Keyspace) -> Keyspace:
        """Takes over the keys of `other`, which must not be used any more. Returns a keyspace with the old keys."""
        old = Keyspace.__new__(Keyspace)
        vars(old).update(vars(self))
        vars(self).update(vars(other), lines=self.lines, readers=self.readers, expired=self.expired)
        return old

    def let_go(self) -> None:
        """Frees the keys step by step, for a background thread. The keyspace must not be used any more."""
        for parts in (self._slots, self._values.all, self._expiries.all):
            while parts:
                parts.pop()

    def freeze(self) -> tuple[list[dict[bytes, StoredValue]], list[dict[bytes, int]]]:
        """Returns the values and expiry times as they are now, unaffected by later changes. Takes microseconds."""
        self._era += 1
        return self._values.freeze(), self._expiries.freeze()

    def keys_in_parts(self, pattern: bytes = b"*", now: int = 0) -> Iterator[list[bytes]]:
        """Yields the present keys that match and have not expired by `now`, in 1,024 steps.

        Commands may be applied between the steps.
        """
        matches = glob(pattern)
        parts = zip(self._values.freeze(), self._expiries.freeze(), strict=True)
        return (_matching(part, ends, matches, now) for part, ends in parts)

    def keys_in_part(self, number: int, matches: Callable[[bytes], object], now: int) -> list[bytes]:
        """Returns the keys in one of the 1,024 parts that match and have not expired by `now`."""
        return _matching(self._values.all[number], self._expiries.all[number], matches, now)

    def scan(self, cursor: int, pattern: bytes = b"*", count: int = 10, now: int = 0) -> tuple[int, list[bytes]]:
        """Returns the next cursor, or 0 at the end, and the matching ones of about `count` keys.

        A key that exists from the first call to the last is returned exactly once, whatever else changes meanwhile. A
        cursor is a position in the order of (part, CRC-32 of the key), so it is also valid on another member. A call
        looks at 1/1,024 of all keys or a little more.
        """
        number = cursor >> 32
        start = cursor & 0xFFFFFFFF
        found: list[bytes] = []
        while number < BUCKETS and len(found) < count:
            keys, start = keys_from_hash(self._values.all[number], start, count - len(found))
            found += keys
            if start > 0xFFFFFFFF:
                number = number + 1
                start = 0
        matches = glob(pattern)
        found = [key for key in found if matches(key) and (self.end_of(key) or now + 1) > now]
        return (number << 32 | start if number < BUCKETS else 0), found

    def keys_in_slot(self, slot: int) -> list[bytes]:
        for _ in self.make_index():
            pass
        return list(self._slots[slot])

    def make_index(self) -> Iterator[None]:
        """Builds the index for `keys_in_slot` in 1,024 steps. Commands may be applied between them.

        Does nothing if the index exists. Without this method, the first call of `keys_in_slot` builds the index in one
        step.
        """
        while self._indexed < BUCKETS:
            self._slots = self._slots or [{} for _ in range(SLOTS)]
            for key in self._values.all[self._indexed]:
                self._slots[key_slot(key)][key] = None
            self._indexed += 1
            yield


def _matching(
    keys: Iterable[bytes], ends: dict[bytes, int], matches: Callable[[bytes], object], now: int
) -> list[bytes]:
    return [key for key in filter(matches, keys) if ends.get(key, now + 1) > now]


def _length(value: StoredValue) -> int:
    return len(value) if isinstance(value, bytes) else value.nbytes


def keys_from_hash(keys: Iterable[bytes], start: int, count: int) -> tuple[list[bytes], int]:
    """Returns about `count` keys in the order of their CRC-32, starting at `start`, and where to continue."""
    ordered = sorted((place, key) for key in keys if (place := zlib.crc32(key)) >= start)
    if len(ordered) <= count:
        return [key for _, key in ordered], 1 << 32
    last = ordered[count - 1][0]
    # a cursor cannot point between keys with the same CRC-32
    return [key for place, key in ordered if place <= last], last + 1
