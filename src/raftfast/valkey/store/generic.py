"""Commands for keys of any type, and for their expiry times."""

from raftfast.runtime.patterns import MAX_PATTERN_BYTES
from raftfast.valkey.resp.numbers import MAX_INT64, integer, parse_int
from raftfast.valkey.resp.replies import OK, ReplyError, StatusReply, Value, text
from raftfast.valkey.resp.table import Key
from raftfast.version import since

from .collection import Collection
from .common import cursor_of, options_of
from .keyspace import Keyspace
from .table import commands

ROWS, command = commands("generic")


@command("readonly", "fast")
def exists(db: Keyspace, key: Key, *keys: Key) -> Value:
    """Returns how many of the keys exist."""
    return sum(db.find(each) is not None for each in (key, *keys))


@command("readonly", "fast")
def touch(db: Keyspace, key: Key, *keys: Key) -> Value:
    """Returns how many of the keys exist. Removes expired keys if it runs as a log entry."""
    return exists(db, key, *keys)


@command("readonly", "fast")
def type_(db: Keyspace, key: Key) -> Value:
    """Returns the type of a value."""
    db.find(key)  # `type_of` ignores expiry times
    return StatusReply(db.type_of(key))


@command("readonly")
def object_encoding(db: Keyspace, key: Key) -> Value:
    """Returns the encoding that a valkey-server would use for a value."""
    value = db.find(key)
    return value.encoding() if isinstance(value, Collection) else None if value is None else _encoding(key, value)


@command("readonly")
def object_refcount(db: Keyspace, key: Key) -> Value:
    """Returns the number of references to a value, which is always one."""
    return None if db.find(key) is None else 1


def _encoding(key: bytes, value: bytes) -> bytes:
    if parse_int(value) is not None:
        return b"int"
    return b"embstr" if len(key) + len(value) < _EMBEDDED else b"raw"


_EMBEDDED = 114
"""Valkey stores a key and a string in one allocation if they have fewer bytes than this."""


@command("readonly")
def memory_usage(db: Keyspace, key: Key, *options: bytes) -> Value:
    """Returns about how many bytes a key and its value take in this process: key [SAMPLES count]."""
    options_of(options, b"SAMPLES")
    value = db.find(key)
    if value is None:
        return None
    parts, length = (1, len(value)) if isinstance(value, bytes) else (len(value) * value.width, value.nbytes)
    return len(key) + length + _PART_BYTES * (1 + parts)


_PART_BYTES = 50
"""Approximate overhead of a short string in Python, and of its place in a table, in bytes."""


@command("readonly")
def randomkey(db: Keyspace) -> Value:
    """Returns a random key."""
    return db.any_key()


@command("readonly")
def scan(db: Keyspace, cursor: bytes, *options: bytes) -> Value:
    """Iterates over the keys, some per call: cursor [MATCH pattern] [COUNT count] [TYPE type]."""
    place = cursor_of(cursor)
    given = options_of(options, b"MATCH", b"COUNT", b"TYPE")
    count = integer(given.get(b"COUNT", b"10"))
    pattern = given.get(b"MATCH", b"*")
    if count < 1:
        raise ReplyError("ERR syntax error")
    if len(pattern) > MAX_PATTERN_BYTES:
        raise ReplyError(f"ERR a pattern can have at most {MAX_PATTERN_BYTES} bytes")
    kind = given.get(b"TYPE", b"").lower()
    if kind not in _TYPES:
        raise ReplyError(f"ERR unknown type name '{text(given[b'TYPE'])}'")
    following, keys = db.scan(place, pattern, min(count, _KEYS_AT_ONCE), db.now)
    return [b"%d" % following, [key for key in keys if not kind or kind == db.type_of(key)]]


_KEYS_AT_ONCE = 1000
_TYPES = frozenset((b"", b"string", b"list", b"set", b"zset", b"hash", b"stream"))


@command("readonly", "fast")
def dbsize(db: Keyspace) -> Value:
    """Returns the number of keys."""
    return db.size


@command("write", frees=True)
def del_(db: Keyspace, key: Key, *keys: Key) -> Value:
    """Deletes keys. Returns how many existed."""
    return sum(map(db.drop, (key, *keys)))


@command("write", "fast", frees=True)
def unlink(db: Keyspace, key: Key, *keys: Key) -> Value:
    """Deletes keys, like DEL."""
    return del_(db, key, *keys)


@command("write", "dangerous", frees=True)
def flushall(db: Keyspace, *mode: bytes) -> Value:
    """Deletes all keys: [ASYNC|SYNC]."""
    if len(mode) > 1 or (mode and mode[0].upper() not in (b"SYNC", b"ASYNC")):
        raise ReplyError("ERR syntax error")
    db.clear()
    return OK


@command("write", "dangerous", frees=True)
def flushdb(db: Keyspace, *mode: bytes) -> Value:
    """Deletes all keys, like FLUSHALL, because there is only one database: [ASYNC|SYNC]."""
    return flushall(db, *mode)


@command("write")
def rename(db: Keyspace, key: Key, new: Key) -> Value:
    """Renames a key. Replaces the new key if it exists."""
    value = db.find(key)
    end = db.end_of(key)
    if value is None:
        raise ReplyError("ERR no such key")
    if key != new:
        db.drop(key)
        db.put(new, value)
        db.end_at(new, end)
    return OK


@command("write", "fast")
def renamenx(db: Keyspace, key: Key, new: Key) -> Value:
    """Renames a key, unless the new key exists."""
    if db.find(key) is not None and db.find(new) is not None:
        return 0
    rename(db, key, new)
    return 1


@command("write", "denyoom")
def copy(db: Keyspace, source: Key, destination: Key, *options: bytes) -> Value:
    """Copies a value and its expiry time: source destination [DB 0] [REPLACE]."""
    given = options_of(options, b"DB", b"REPLACE")
    if integer(given.get(b"DB", b"0")):
        raise ReplyError("ERR DB index is out of range")
    if source == destination:
        raise ReplyError("ERR source and destination objects are the same")
    value = db.find(source)
    if value is None or (b"REPLACE" not in given and db.find(destination) is not None):
        return 0
    db.put(destination, value if isinstance(value, bytes) else value.copy())
    db.end_at(destination, db.end_of(source))
    return 1


# -- expiry times --------------------------------------------------------------------------------------------------


@command("write", "fast")
def expire(db: Keyspace, key: Key, seconds: bytes, *options: bytes) -> Value:
    """Sets in how many seconds a key expires: key seconds [NX|XX|GT|LT]."""
    return _set_expiry(db, "expire", key, seconds, options, 1000, db.now)


@command("write", "fast")
def pexpire(db: Keyspace, key: Key, milliseconds: bytes, *options: bytes) -> Value:
    """Sets in how many milliseconds a key expires: key milliseconds [NX|XX|GT|LT]."""
    return _set_expiry(db, "pexpire", key, milliseconds, options, 1, db.now)


@command("write", "fast")
def expireat(db: Keyspace, key: Key, second: bytes, *options: bytes) -> Value:
    """Sets the Unix time in seconds at which a key expires: key unix-time-seconds [NX|XX|GT|LT]."""
    return _set_expiry(db, "expireat", key, second, options, 1000, 0)


@command("write", "fast")
def pexpireat(db: Keyspace, key: Key, millisecond: bytes, *options: bytes) -> Value:
    """Sets the Unix time in milliseconds at which a key expires: key unix-time-milliseconds [NX|XX|GT|LT]."""
    return _set_expiry(db, "pexpireat", key, millisecond, options, 1, 0)


def _set_expiry(
    db: Keyspace, name: str, key: bytes, number: bytes, options: tuple[bytes, ...], unit: int, origin: int
) -> Value:
    given = {option.upper() for option in options}
    for option in options:
        if option.upper() not in (b"NX", b"XX", b"GT", b"LT"):
            raise ReplyError(f"ERR Unsupported option {text(option)}")
    if b"NX" in given and len(given) > 1:
        raise ReplyError("ERR NX and XX, GT or LT options at the same time are not compatible")
    if given >= {b"GT", b"LT"}:
        raise ReplyError("ERR GT and LT options at the same time are not compatible")
    milliseconds = integer(number) * unit
    end = milliseconds + origin
    # Below level 2, only `end` is checked. That may delete a key by mistake, but a replay must do the same.
    is_given_too_small = milliseconds < -MAX_INT64 - 1 and db.cluster_level() >= since.EXPIRY_RANGE
    if is_given_too_small or not -MAX_INT64 - 1 <= end <= MAX_INT64:
        raise ReplyError(f"ERR invalid expire time in '{name}' command")
    if db.find(key) is None:
        return 0
    old = db.end_of(key)
    if (b"NX" in given and old is not None) or (b"XX" in given and old is None):
        return 0
    if (b"GT" in given and (old is None or end <= old)) or (b"LT" in given and old is not None and end >= old):
        return 0
    db.end_at(key, end)
    return 1


@command("write", "fast")
def persist(db: Keyspace, key: Key) -> Value:
    """Removes the expiry time of a key."""
    if db.find(key) is None or db.end_of(key) is None:
        return 0
    db.end_at(key, None)
    return 1


@command("readonly", "fast")
def ttl(db: Keyspace, key: Key) -> Value:
    """Returns in how many seconds a key expires, -1 if never, or -2 if it does not exist."""
    return _time_to_expiry(db, key, 1000, db.now)


@command("readonly", "fast")
def pttl(db: Keyspace, key: Key) -> Value:
    """Returns in how many milliseconds a key expires, -1 if never, or -2 if it does not exist."""
    return _time_to_expiry(db, key, 1, db.now)


@command("readonly", "fast")
def expiretime(db: Keyspace, key: Key) -> Value:
    """Returns the Unix time in seconds at which a key expires, -1 if never, or -2 if it does not exist."""
    return _time_to_expiry(db, key, 1000, 0)


@command("readonly", "fast")
def pexpiretime(db: Keyspace, key: Key) -> Value:
    """Returns the Unix time in milliseconds at which a key expires, -1 if never, or -2 if it does not exist."""
    return _time_to_expiry(db, key, 1, 0)


def _time_to_expiry(db: Keyspace, key: bytes, unit: int, origin: int) -> int:
    if db.find(key) is None:
        return -2
    end = db.end_of(key)
    return -1 if end is None else (end - origin + unit // 2) // unit
