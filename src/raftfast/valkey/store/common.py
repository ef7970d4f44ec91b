"""Helpers for commands of several types: options, counts, expiry times, random elements and scans."""

from collections.abc import Collection, Sequence
from random import Random

from raftfast.runtime.patterns import MAX_PATTERN_BYTES, glob
from raftfast.valkey.resp.numbers import MAX_INT64, double_of, integer
from raftfast.valkey.resp.replies import ReplyError
from raftfast.valkey.resp.table import Row

from .keyspace import Keyspace, StoredValue, keys_from_hash

MAX_KEY_BYTES = 16 << 10
"""Longest key in bytes. A pattern is compared at each position of a key, so both must be short."""

_WITH_VALUE = frozenset(b"EX PX EXAT PXAT IFEQ DB MATCH COUNT RANK MAXLEN LIMIT SAMPLES TYPE".split())
_SYNTAX = "ERR syntax error"
_MAX_SINGLE_SCAN = 512
_SCAN_STEPS = 100
_MAX_PICKS = 1_000_000
_MAX_MATCH_STEPS = 1 << 26
"""Limit for matching elements: pattern length times their total length. Nothing else runs meanwhile."""


# -- arguments -----------------------------------------------------------------------------------------------------


def check_keys(row: Row, line: list[bytes]) -> None:
    """Raises ReplyError if a key in a command line is too long."""
    if any(len(key) > MAX_KEY_BYTES for key in row.keys_of(line)):
        raise ReplyError(f"ERR a key may have at most {MAX_KEY_BYTES} bytes")


def check_pattern(pattern: bytes) -> None:
    """Raises ReplyError if a pattern is too long. It could block the event loop for minutes."""
    if len(pattern) > MAX_PATTERN_BYTES:
        raise ReplyError(f"ERR a pattern may have at most {MAX_PATTERN_BYTES} bytes")


def options_of(given: tuple[bytes, ...], *groups: bytes) -> dict[bytes, bytes]:
    """Returns the options by name, each with its value, or b"" if it takes none.

    Each group lists option names, separated by spaces, that exclude each other. Raises ReplyError for an unknown
    option, for two options of one group, and for a missing value.
    """
    found: dict[bytes, bytes] = {}
    words = iter(given)
    for word in words:
        name = word.upper()
        group = next((each for each in map(bytes.split, groups) if name in each), None)
        if group is None or any(other != name and other in found for other in group):
            raise ReplyError(_SYNTAX)
        value = next(words, None) if name in _WITH_VALUE else b""
        if value is None:
            raise ReplyError(_SYNTAX)
        found[name] = value
    return found


def expiry_from_options(db: Keyspace, options: dict[bytes, bytes], command: str) -> int | None:
    """Returns the expiry time that EX, PX, EXAT or PXAT sets, or None if none is given. Raises ReplyError."""
    for name in (b"EX", b"PX", b"EXAT", b"PXAT"):
        if name in options:
            number = integer(options[name])
            end = number * (1 if name[:1] == b"P" else 1000) + (0 if name[2:] else db.now)
            if number <= 0 or end > MAX_INT64:
                raise ReplyError(f"ERR invalid expire time in '{command}' command")
            return end
    return None


def count_of(raw: bytes, refusal: str = "ERR value is out of range, must be positive") -> int:
    """Returns a count. Raises ReplyError if it is negative."""
    count = integer(raw, refusal)
    if count < 0:
        raise ReplyError(refusal)
    return count


def seconds_of(raw: bytes) -> float:
    """Returns how many seconds a client waits at most; 0 means forever. Raises ReplyError."""
    seconds = double_of(raw, "ERR timeout is not a float or out of range", may_overflow=True)
    if seconds < 0:
        raise ReplyError("ERR timeout is negative")
    if seconds > MAX_INT64 // 1000:
        raise ReplyError("ERR timeout is out of range")
    return seconds


def first_key_with(db: Keyspace, line: list[bytes], kind: type[StoredValue]) -> bytes | None:
    """Returns the first key that has elements. `line` holds the keys and the client's timeout. Raises ReplyError."""
    *keys, timeout = line
    seconds_of(timeout)
    return next((key for key in keys if db.find(key, kind)), None)


def amount_of(raw: bytes) -> int:
    """Returns a number that may be negative. Raises ReplyError if it has no positive counterpart in 64 bits."""
    number = integer(raw)
    if number < -MAX_INT64:
        raise ReplyError(f"ERR value is out of range, value must between {-MAX_INT64} and {MAX_INT64}")
    return number


def window(first: int, last: int, length: int) -> tuple[int, int]:
    """Returns the start and end of the elements from `first` to `last`. Negative indexes count from the end."""
    start = max(first + length, 0) if first < 0 else min(first, length)
    return start, max(start, min((last + length if last < 0 else last) + 1, length))


# -- random elements -----------------------------------------------------------------------------------------------


def pick_random[T](elements: Sequence[T], count: int, random: Random) -> list[T]:
    """Returns `count` random elements. A negative count allows repeated elements."""
    if count >= 0:
        return random.sample(elements, count) if count < len(elements) else list(elements)
    if -count > _MAX_PICKS:
        raise ReplyError("ERR the reply is too large")
    return random.choices(elements, k=-count) if elements else []


# -- HSCAN, SSCAN, ZSCAN -------------------------------------------------------------------------------------------


def cursor_of(raw: bytes) -> int:
    """Returns a cursor as a number. Raises ReplyError if it is invalid."""
    if not raw.isdigit() or int(raw[:21]) >= 1 << 64:
        raise ReplyError("ERR invalid cursor")
    return int(raw)


def scan_elements(
    elements: Collection[bytes], cursor: int, options: tuple[bytes, ...], *names: bytes
) -> tuple[bytes, list[bytes], dict[bytes, bytes]]:
    """Returns the next cursor, the next matching elements, and the options: [MATCH pattern] [COUNT count] and `names`.

    An element that exists from the first call to the last is returned, whatever else changes meanwhile. Each call looks
    at all elements, so a scan takes at most about 100 calls: COUNT is raised for that.
    """
    given = options_of(options, b"MATCH", b"COUNT", b"NOVALUES", b"NOSCORES")
    for name, scan in ((b"NOVALUES", "HSCAN"), (b"NOSCORES", "ZSCAN")):
        if name in given and name not in names:
            raise ReplyError(f"ERR {name.decode()} option can only be used in {scan}")
    count = integer(given.get(b"COUNT", b"10"))
    if count < 1:
        raise ReplyError(_SYNTAX)
    found = list(elements)
    following = 0
    if len(found) > _MAX_SINGLE_SCAN:
        found, following = keys_from_hash(found, cursor, max(count, len(found) // _SCAN_STEPS))
    pattern = given.get(b"MATCH", b"*")
    check_pattern(pattern)
    if pattern != b"*" and len(pattern) * sum(map(len, found)) > _MAX_MATCH_STEPS:
        raise ReplyError("ERR the pattern is too long to compare with such long elements")
    matches = glob(pattern)
    return b"%d" % (following % (1 << 32)), [each for each in found if matches(each)], given
