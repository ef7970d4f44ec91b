"""Commands for strings and numbers."""

from raftfast.valkey.resp.numbers import MAX_INT64, as_text, floating, integer
from raftfast.valkey.resp.replies import OK, ReplyError, Value
from raftfast.valkey.resp.table import Key, Pair

from .common import expiry_from_options, options_of
from .keyspace import Keyspace
from .table import commands

MAX_VALUE_BYTES = 16 << 20
"""Longest value in bytes. A single command carries less (PROTOCOL 1), but APPEND can build a value of this length.

Each APPEND copies the whole value on the event loop of every member.
"""

_EXPIRY_OPTIONS = b"EX PX EXAT PXAT"

ROWS, command = commands("string")


@command("readonly", "fast")
def get(db: Keyspace, key: Key) -> Value:
    """Returns the value of a key."""
    return db.find(key, bytes)


@command("readonly", "fast")
def mget(db: Keyspace, key: Key, *keys: Key) -> Value:
    """Returns the values of keys."""
    return [value if isinstance(value := db.find(each), bytes) else None for each in (key, *keys)]


@command("readonly", "fast")
def strlen(db: Keyspace, key: Key) -> Value:
    """Returns the length of a value."""
    return len(db.find(key, bytes) or b"")


@command("readonly")
def getrange(db: Keyspace, key: Key, first: bytes, last: bytes) -> Value:
    """Returns a part of a value, both ends included. Negative indexes count from the end."""
    start = integer(first)
    end = integer(last)
    value = db.find(key, bytes) or b""
    if start < 0 and end < 0 and start > end:
        return b""
    start, end = (max(place + len(value), 0) if place < 0 else place for place in (start, end))
    return value[start : end + 1]


@command("readonly")
def substr(db: Keyspace, key: Key, first: bytes, last: bytes) -> Value:
    """Returns a part of a value, like GETRANGE."""
    return getrange(db, key, first, last)


@command("write", "denyoom")
def set_(db: Keyspace, key: Key, value: bytes, *options: bytes) -> Value:
    """Sets the value of a key: key value [NX|XX|IFEQ comparison-value] [GET] [EX seconds|PX milliseconds|EXAT
    unix-time-seconds|PXAT unix-time-milliseconds|KEEPTTL]."""
    if not options:  # the most frequent case
        db.put(key, value)
        db.end_at(key, None)
        return OK
    given = options_of(options, b"NX XX IFEQ", b"GET", _EXPIRY_OPTIONS + b" KEEPTTL")
    end = expiry_from_options(db, given, "set")
    old = db.find(key, bytes) if b"GET" in given or b"IFEQ" in given else None
    refused = b"NX" in given if db.find(key) is not None else b"XX" in given
    if refused or (b"IFEQ" in given and given[b"IFEQ"] != old):
        return old if b"GET" in given else None
    db.put(key, value)
    if b"KEEPTTL" not in given:
        db.end_at(key, end)
    return old if b"GET" in given else OK


@command("write", "denyoom", "fast")
def setnx(db: Keyspace, key: Key, value: bytes) -> Value:
    """Sets the value of a key, unless it exists."""
    return int(set_(db, key, value, b"NX") is OK)


@command("write", "denyoom")
def setex(db: Keyspace, key: Key, seconds: bytes, value: bytes) -> Value:
    """Sets a value and its expiry time in seconds."""
    return _set_until(db, key, value, expiry_from_options(db, {b"EX": seconds}, "setex"))


@command("write", "denyoom")
def psetex(db: Keyspace, key: Key, milliseconds: bytes, value: bytes) -> Value:
    """Sets a value and its expiry time in milliseconds."""
    return _set_until(db, key, value, expiry_from_options(db, {b"PX": milliseconds}, "psetex"))


def _set_until(db: Keyspace, key: bytes, value: bytes, end: int | None) -> Value:
    db.put(key, value)
    db.end_at(key, end)
    return OK


@command("write", "denyoom", "fast")
def getset(db: Keyspace, key: Key, value: bytes) -> Value:
    """Sets the value of a key and returns the old one."""
    return set_(db, key, value, b"GET")


@command("write", "fast", frees=True)
def getdel(db: Keyspace, key: Key) -> Value:
    """Returns the value of a key and deletes the key."""
    old = db.find(key, bytes)
    db.drop(key)
    return old


@command("write", "fast")
def getex(db: Keyspace, key: Key, *options: bytes) -> Value:
    """Returns a value and sets its expiry time: key [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT
    unix-time-milliseconds|PERSIST]."""
    given = options_of(options, _EXPIRY_OPTIONS + b" PERSIST")
    end = expiry_from_options(db, given, "getex")
    value = db.find(key, bytes)
    if value is not None and given:
        db.end_at(key, end)
    return value


@command("write", "fast", frees=True)
def delifeq(db: Keyspace, key: Key, value: bytes) -> Value:
    """Deletes a key if it has this value."""
    return int(db.find(key, bytes) == value and db.drop(key))


@command("write", "fast")
def fence(db: Keyspace, key: Key, token: bytes) -> Value:
    """Returns a number for the holder of a lock, greater than any earlier one, or null if the key has another value."""
    return db.index if db.find(key) == token else None


@command("write", "denyoom")
def mset(db: Keyspace, key: Key, value: bytes, *pairs: Pair) -> Value:
    """Sets the values of keys."""
    if len(pairs) % 2:
        raise ReplyError("ERR wrong number of arguments for 'mset' command")
    for each, new in zip((key, *pairs[::2]), (value, *pairs[1::2]), strict=True):
        set_(db, each, new)
    return OK


@command("write", "denyoom")
def msetnx(db: Keyspace, key: Key, value: bytes, *pairs: Pair) -> Value:
    """Sets the values of keys, unless one of them exists."""
    if len(pairs) % 2:
        raise ReplyError("ERR wrong number of arguments for 'msetnx' command")
    if any(db.find(each) is not None for each in (key, *pairs[::2])):
        return 0
    mset(db, key, value, *pairs)
    return 1


@command("write", "denyoom", "fast")
def append(db: Keyspace, key: Key, tail: bytes) -> Value:
    """Appends to a value. Returns the new length."""
    return _lengthen(db, key, (db.find(key, bytes) or b""), tail)


@command("write", "denyoom")
def setrange(db: Keyspace, key: Key, offset: bytes, value: bytes) -> Value:
    """Overwrites a part of a value. If the value is too short, fills the gap with zero bytes."""
    start = integer(offset)
    if start < 0:
        raise ReplyError("ERR offset is out of range")
    old = db.find(key, bytes) or b""
    if not value:
        return len(old)
    if start + len(value) > MAX_VALUE_BYTES:
        raise ReplyError(_TOO_LONG)
    return _lengthen(db, key, old[:start].ljust(start, b"\0"), value + old[start + len(value) :])


_TOO_LONG = "ERR string exceeds maximum allowed size (proto-max-bulk-len)"


def _lengthen(db: Keyspace, key: bytes, head: bytes, tail: bytes) -> int:
    if len(head) + len(tail) > MAX_VALUE_BYTES:
        raise ReplyError(_TOO_LONG)
    db.put(key, head + tail)
    return len(head) + len(tail)


# -- numbers -------------------------------------------------------------------------------------------------------


@command("write", "denyoom", "fast")
def incr(db: Keyspace, key: Key) -> Value:
    """Adds one to a number."""
    return _add(db, key, 1)


@command("write", "denyoom", "fast")
def decr(db: Keyspace, key: Key) -> Value:
    """Subtracts one from a number."""
    return _add(db, key, -1)


@command("write", "denyoom", "fast")
def incrby(db: Keyspace, key: Key, amount: bytes) -> Value:
    """Adds an integer to a number."""
    return _add(db, key, integer(amount))


@command("write", "denyoom", "fast")
def decrby(db: Keyspace, key: Key, amount: bytes) -> Value:
    """Subtracts an integer from a number."""
    if integer(amount) == -MAX_INT64 - 1:
        raise ReplyError("ERR decrement would overflow")
    return _add(db, key, -integer(amount))


def _add(db: Keyspace, key: bytes, amount: int) -> int:
    old = db.find(key, bytes)
    total = (0 if old is None else integer(old)) + amount
    if not -MAX_INT64 - 1 <= total <= MAX_INT64:
        raise ReplyError("ERR increment or decrement would overflow")
    db.put(key, b"%d" % total)
    return total


@command("write", "denyoom", "fast")
def incrbyfloat(db: Keyspace, key: Key, amount: bytes) -> Value:
    """Adds a number that may have a fraction."""
    old = db.find(key, bytes)
    number = floating(b"0" if old is None else old)
    more = floating(amount)
    if number is None or more is None:
        raise ReplyError("ERR increment would produce NaN or Infinity")
    total = as_text(number + more)
    db.put(key, total)
    return total
