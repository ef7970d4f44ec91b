"""The encoding of the keyspace in a snapshot.

A snapshot has a header with the time and the number of items of each kind. Then follow the keys with their values, the
expiry times, the watched keys, and the loaded scripts. Each field is `<length>:<bytes>`. Before each key stands the
letter of its type. After it follows a string, or the number of elements and the elements.

A snapshot without scripts has the form `kv 2`, which members of level 1 can read.

Snapshots are written and read piece by piece, beside the event loop. No step covers all keys.
"""

import itertools
import re
from collections.abc import Iterable, Iterator

from raftfast.errors import SnapshotError

from .collection import Collection
from .hashes import Hash
from .keyspace import Keyspace, StoredValue
from .lists import List
from .sets import Set
from .sorted_sets import SortedSet
from .streams import Stream

_PIECE_BYTES = 256 << 10
_NUMBER = rb"(0|[1-9][0-9]{0,18})"
_TYPES: dict[bytes, type[Collection]] = {b"h": Hash, b"l": List, b"s": Set, b"x": Stream, b"z": SortedSet}
_STRING = b"t"
_LETTERS: dict[type, bytes] = {bytes: _STRING, **{kind: letter for letter, kind in _TYPES.items()}}
_HEAD = re.compile(rb"kv [23] %b %b %b %b(?: %b)?\n" % ((_NUMBER,) * 5))
_MAX_HEAD_BYTES = 120


def pieces(
    time: int,
    values: list[dict[bytes, StoredValue]],
    ends: list[dict[bytes, int]],
    watched: dict[bytes, int],
    scripts: dict[bytes, bytes],
) -> Iterator[bytes]:
    """Yields frozen parts in pieces of about 256 KiB, and empties their lists. Equal states give equal bytes."""
    counts = (time, sum(map(len, values)), sum(map(len, ends)), len(watched))
    texts = [b"kv 3 %d %d %d %d %d\n" % (*counts, len(scripts)) if scripts else b"kv 2 %d %d %d %d\n" % counts]
    size = 0
    numbers = ((key, b"%d" % number) for key, number in itertools.chain(_ordered(ends), watched.items()))
    pairs = itertools.chain(numbers, scripts.items())
    for field in itertools.chain(_fields_of(values), itertools.chain.from_iterable(pairs)):
        texts += (b"%d:" % len(field), field)
        size += len(field) + 4
        if size >= _PIECE_BYTES:
            yield b"".join(texts)
            texts = []
            size = 0
    if texts:
        yield b"".join(texts)


def _fields_of(values: list[dict[bytes, StoredValue]]) -> Iterator[bytes]:
    for key, value in _ordered(values):
        yield _LETTERS[type(value)] + key
        if isinstance(value, bytes):
            yield value
        else:
            yield b"%d" % len(value)
            yield from value.fields()


def _ordered[Kept](parts: list[dict[bytes, Kept]]) -> Iterator[tuple[bytes, Kept]]:
    while parts:
        part = parts.pop()
        for key in sorted(part):
            yield key, part[key]


def parse(pieces: Iterator[bytes]) -> Keyspace:
    """Returns a keyspace with the content of a snapshot. Without any bytes it is empty.

    Raises SnapshotError if a count or the format is wrong, or if a key occurs twice.
    """
    found = Keyspace()
    start = b""
    while len(start) < _MAX_HEAD_BYTES and (piece := next(pieces, None)) is not None:
        start += piece
    if not start:
        return found
    head = _HEAD.match(start)
    try:
        if head is None:
            raise ValueError("the header is invalid")
        fields = _fields(itertools.chain((start[head.end() :],), pieces))
        found.time = int(head[1])
        for key, value in _pairs(fields, int(head[2])):
            found.put(key[1:], value if key[:1] == _STRING else _collection(key[:1], _length(value), fields))
        if found.size != int(head[2]):
            raise ValueError("a key occurs twice")
        for key, end in _pairs(fields, int(head[3])):
            if found.find(key) is None or found.end_of(key) is not None:
                raise ValueError("an expiry time has no key, or a key has two")
            found.end_at(key, _length(end))
        for key, index in _pairs(fields, int(head[4])):
            found.watched[key] = _length(index)
        found.scripts = dict(_pairs(fields, int(head[5] or 0)))
        if next(fields, None) is not None:
            raise ValueError("there is more data than the header says")
    except ValueError as error:
        raise SnapshotError(f"not a valid snapshot of the key-value store: {error}") from error
    return found


def _collection(letter: bytes, count: int, fields: Iterator[bytes]) -> Collection:
    if letter not in _TYPES or not count:
        raise ValueError("a value has an unknown type or is empty")
    found = _TYPES[letter]()
    found.fill(itertools.islice(fields, count * found.width))
    if len(found) != count:
        raise ValueError("there is less data than announced")
    return found


def _pairs(fields: Iterator[bytes], count: int) -> Iterator[tuple[bytes, bytes]]:
    for _ in range(count):
        key = next(fields, None)
        value = next(fields, None)
        if key is None or value is None:
            raise ValueError("there is less data than announced")
        yield key, value


def _length(digits: bytes) -> int:
    if not digits.isdigit() or (digits[0] == 48 and len(digits) > 1):
        raise ValueError("a length is not a decimal number")
    return int(digits)


def _fields(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Yields the fields without joining all pieces. Raises ValueError if they are invalid."""
    waiting: list[bytes] = []
    held = needed = 0
    for piece in pieces:
        waiting.append(piece)
        held += len(piece)
        if held < needed:
            continue  # within a long value, which is joined only once, when it is complete
        data = b"".join(waiting)
        position = 0
        needed = 0
        # a length has at most ten digits, so the search for the colon never covers a whole value
        while (colon := data.find(b":", position, position + 11)) >= 0:
            end = colon + 1 + _length(data[position:colon])
            if end > len(data):
                needed = end - position
                break
            yield data[colon + 1 : end]
            position = end
        else:
            if len(data) - position > 10:
                raise ValueError("a length is missing")
        waiting = [data[position:]]
        held = len(data) - position
    if held:
        raise ValueError("the data is cut short")
