"""Hashes: fields with values, in the order in which they were added."""

from collections.abc import Iterable, Iterator
from itertools import chain

from raftfast.valkey.resp.numbers import MAX_INT64, as_text, floating, integer
from raftfast.valkey.resp.replies import OK, Pairs, ReplyError, Value
from raftfast.valkey.resp.table import Key

from .collection import Collection
from .common import amount_of, cursor_of, pick_random, scan_elements
from .keyspace import Keyspace
from .table import commands

ROWS, command = commands("hash")


class Hash(Collection):
    __slots__ = ("values",)
    name = b"hash"
    width = 2

    def __init__(self) -> None:
        super().__init__()
        self.values: dict[bytes, bytes] = {}

    def __len__(self) -> int:
        return len(self.values)

    def set(self, field: bytes, value: bytes) -> bool:
        """Sets a field. Returns whether it is new."""
        old = self.values.get(field)
        self.nbytes += len(value) + len(field) if old is None else len(value) - len(old)
        self.values[field] = value
        return old is None

    def remove(self, field: bytes) -> bool:
        """Removes a field. Returns whether it existed."""
        old = self.values.pop(field, None)
        self.nbytes -= 0 if old is None else len(field) + len(old)
        return old is not None

    def fields(self) -> Iterable[bytes]:
        return chain.from_iterable(self.values.items())

    def fill(self, fields: Iterator[bytes]) -> None:
        for field in fields:
            value = next(fields, None)
            if value is None or not self.set(field, value):
                raise ValueError("a field has no value or occurs twice")

    def encoding(self) -> bytes:
        small = len(self) <= 512 and all(len(each) <= 64 for each in self.fields())
        return b"listpack" if small else b"hashtable"


@command("write", "denyoom", "fast")
def hset(db: Keyspace, key: Key, field: bytes, value: bytes, *pairs: bytes) -> Value:
    """Sets fields of a hash. Returns how many of them are new."""
    return _set(db, "hset", key, (field, value, *pairs))


@command("write", "denyoom", "fast")
def hmset(db: Keyspace, key: Key, field: bytes, value: bytes, *pairs: bytes) -> Value:
    """Sets fields of a hash."""
    _set(db, "hmset", key, (field, value, *pairs))
    return OK


def _set(db: Keyspace, name: str, key: bytes, pairs: tuple[bytes, ...]) -> int:
    if len(pairs) % 2:
        raise ReplyError(f"ERR wrong number of arguments for '{name}' command")
    with db.change(key, Hash) as found:
        return sum(map(found.set, pairs[::2], pairs[1::2], strict=False))


@command("write", "denyoom", "fast")
def hsetnx(db: Keyspace, key: Key, field: bytes, value: bytes) -> Value:
    """Sets a field of a hash, unless it exists."""
    return 0 if field in db.look(key, Hash).values else hset(db, key, field, value)


@command("readonly", "fast")
def hget(db: Keyspace, key: Key, field: bytes) -> Value:
    """Returns the value of a field."""
    return db.look(key, Hash).values.get(field)


@command("readonly", "fast")
def hmget(db: Keyspace, key: Key, field: bytes, *fields: bytes) -> Value:
    """Returns the values of fields."""
    return [*map(db.look(key, Hash).values.get, (field, *fields))]


@command("readonly")
def hgetall(db: Keyspace, key: Key) -> Value:
    """Returns all fields and their values."""
    return db.look(key, Hash).values.copy()


@command("readonly")
def hkeys(db: Keyspace, key: Key) -> Value:
    """Returns all fields."""
    return list(db.look(key, Hash).values)


@command("readonly")
def hvals(db: Keyspace, key: Key) -> Value:
    """Returns the values of all fields."""
    return list(db.look(key, Hash).values.values())


@command("readonly", "fast")
def hlen(db: Keyspace, key: Key) -> Value:
    """Returns the number of fields."""
    return len(db.look(key, Hash))


@command("readonly", "fast")
def hexists(db: Keyspace, key: Key, field: bytes) -> Value:
    """Returns whether a field exists."""
    return int(field in db.look(key, Hash).values)


@command("readonly", "fast")
def hstrlen(db: Keyspace, key: Key, field: bytes) -> Value:
    """Returns the length of a field's value."""
    return len(db.look(key, Hash).values.get(field, b""))


@command("write", "fast", frees=True)
def hdel(db: Keyspace, key: Key, field: bytes, *fields: bytes) -> Value:
    """Removes fields. Returns how many existed."""
    if db.look(key, Hash).values.keys().isdisjoint((field, *fields)):
        return 0
    with db.change(key, Hash) as found:
        return sum(map(found.remove, (field, *fields)))


@command("write", "denyoom", "fast")
def hincrby(db: Keyspace, key: Key, field: bytes, amount: bytes) -> Value:
    """Adds an integer to the number in a field."""
    more = integer(amount)
    old = db.look(key, Hash).values.get(field, b"0")
    total = integer(old, "ERR hash value is not an integer") + more
    if not -MAX_INT64 - 1 <= total <= MAX_INT64:
        raise ReplyError("ERR increment or decrement would overflow")
    hset(db, key, field, b"%d" % total)
    return total


@command("write", "denyoom", "fast")
def hincrbyfloat(db: Keyspace, key: Key, field: bytes, amount: bytes) -> Value:
    """Adds a number, which may have a fraction, to the number in a field."""
    more = floating(amount)
    if more is None:
        raise ReplyError("ERR value is NaN or Infinity")
    old = db.look(key, Hash).values.get(field, b"0")
    try:
        number = floating(old)
    except ReplyError:
        raise ReplyError("ERR hash value is not a float") from None
    if number is None:
        raise ReplyError("ERR increment would produce NaN or Infinity")
    total = as_text(number + more)
    hset(db, key, field, total)
    return total


@command("readonly")
def hrandfield(db: Keyspace, key: Key, *options: bytes) -> Value:
    """Returns random fields: key [count [WITHVALUES]]."""
    if len(options) > 2 or (len(options) == 2 and options[1].upper() != b"WITHVALUES"):
        raise ReplyError("ERR syntax error")
    count = amount_of(options[0]) if options else 1
    if len(options) == 2 and abs(count) > MAX_INT64 // 2:
        raise ReplyError("ERR value is out of range")
    values = db.look(key, Hash).values
    found = pick_random(list(values), count, db.random)
    if not options:
        return next(iter(found), None)
    return Pairs((each, values[each]) for each in found) if len(options) == 2 else found


@command("readonly")
def hscan(db: Keyspace, key: Key, cursor: bytes, *options: bytes) -> Value:
    """Iterates over the fields, some per call: key cursor [MATCH pattern] [COUNT count] [NOVALUES]."""
    place = cursor_of(cursor)
    values = db.look(key, Hash).values
    if not values:
        return [b"0", []]
    following, found, given = scan_elements(values, place, options, b"NOVALUES")
    return [following, found if b"NOVALUES" in given else [*chain(*((each, values[each]) for each in found))]]
