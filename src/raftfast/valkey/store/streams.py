"""Streams: entries with fields and values, sorted by their ids. Consumer groups are not supported."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import accumulate

from raftfast.valkey.resp.numbers import MAX_INT64, integer
from raftfast.valkey.resp.replies import NO_LIST, Named, ReplyError, Value
from raftfast.valkey.resp.table import Key, StreamKeys

from .collection import Collection
from .common import options_of
from .keyspace import Keyspace, Over
from .table import commands

type Id = tuple[int, int]
"""An entry's id: milliseconds since 1970, and a number that distinguishes entries of the same millisecond."""

_MAX_ID_PART = (1 << 64) - 1
_LAST = (_MAX_ID_PART, _MAX_ID_PART)
_NO_ID = "ERR Invalid stream ID specified as stream command argument"
_SYNTAX = "ERR syntax error"

ROWS, command = commands("stream")


class Stream(Collection):
    """A stream. The last id counts as an element and stays when all entries are gone, so the key stays, too."""

    __slots__ = ("entries", "ids", "last")
    name = b"stream"
    width = 2
    is_taken_from = False

    def __init__(self) -> None:
        super().__init__()
        self.ids: list[Id] = []
        self.entries: dict[Id, bytes] = {}
        """The encoded fields and values of each entry."""
        self.last: list[Id] = []

    def __len__(self) -> int:
        return len(self.ids) + len(self.last)

    def add(self, at: Id, packed: bytes) -> None:
        self.ids.append(at)
        self.entries[at] = packed
        self.nbytes += len(_text(at)) + len(packed)
        self.put_last(at)

    def put_last(self, at: Id) -> None:
        self.nbytes += len(_text(at)) - sum(len(_text(each)) for each in self.last)
        self.last = [at]

    def remove(self, start: int, end: int) -> int:
        """Removes the entries between two places. Returns how many there were."""
        gone = self.ids[start:end]
        del self.ids[start:end]
        self.nbytes -= sum(len(_text(each)) + len(self.entries.pop(each)) for each in gone)
        return len(gone)

    def between(self, first: Id, last: Id) -> tuple[int, int]:
        """Returns the start and end of the entries between two ids."""
        return bisect_left(self.ids, first), bisect_right(self.ids, last)

    def shown(self, ids: Iterable[Id]) -> list[Value]:
        return [[_text(each), _unpacked(self.entries[each])] for each in ids]

    def fields(self) -> Iterable[bytes]:
        for last in self.last:
            yield from (_text(last), b"")
        for each in self.ids:
            yield from (_text(each), self.entries[each])

    def fill(self, fields: Iterator[bytes]) -> None:
        last = _id(next(fields, b""))
        next(fields, b"")
        for each in fields:
            packed = next(fields, b"")
            if not _unpacked(packed) or (self.last and _id(each) <= self.last[0]):
                raise ValueError("a stream entry is invalid or out of order")
            self.add(_id(each), packed)
        self.put_last(last)

    def encoding(self) -> bytes:
        return b"stream"


def _packed(fields: Sequence[bytes]) -> bytes:
    return b"%b:%b" % (b",".join([b"%d" % len(field) for field in fields]), b"".join(fields))


def _unpacked(packed: bytes) -> list[bytes]:
    """Decodes fields and values. Raises ValueError if they are invalid."""
    head, _, rest = packed.partition(b":")
    lengths = list(map(int, head.split(b",")))
    if sum(lengths) != len(rest):
        raise ValueError("the lengths of the fields are wrong")
    ends = list(accumulate(lengths))
    return [rest[end - length : end] for length, end in zip(lengths, ends, strict=True)]


def _text(at: Id) -> bytes:
    return b"%d-%d" % at


def _id(raw: bytes, number: int = 0) -> Id:
    """Parses an id. `number` is its second part if the text has none. Raises ReplyError if it is invalid."""
    first, dash, second = raw.partition(b"-")
    if first.isdigit() and (second.isdigit() or not dash) and len(raw) <= 41:
        found = int(first), int(second) if dash else number
        if found <= _LAST and found[1] <= _MAX_ID_PART:
            return found
    raise ReplyError(_NO_ID)


def _parse_bound(raw: bytes, *, is_first: bool) -> Id:
    """Parses one end of a range: `-`, `+`, an id, or `(` and an id to exclude."""
    if raw in (b"-", b"+"):
        return (0, 0) if raw == b"-" else _LAST
    if raw[:1] != b"(":
        return _id(raw, 0 if is_first else _MAX_ID_PART)
    at = _id(raw[1:], 0 if is_first else _MAX_ID_PART)
    if at == (_LAST if is_first else (0, 0)):
        raise ReplyError(f"ERR invalid {'start' if is_first else 'end'} ID for the interval")
    return _after(at) if is_first else (at[0], at[1] - 1) if at[1] else (at[0] - 1, _MAX_ID_PART)


def _after(at: Id) -> Id:
    return (at[0], at[1] + 1) if at[1] < _MAX_ID_PART else (at[0] + 1, 0)


# -- writing -------------------------------------------------------------------------------------------------------


@command("write", "denyoom", "fast")
def xadd(db: Keyspace, key: Key, id: bytes, field: bytes, value: bytes, *rest: bytes) -> Value:
    """Adds an entry: key [NOMKSTREAM] [MAXLEN|MINID [=|~] threshold [LIMIT count]] id field value [field value ...]."""
    words = [id, field, value, *rest]
    is_new = words[0].upper() != b"NOMKSTREAM"
    words = words if is_new else words[1:]
    trimming, words = _trimming(words)
    at = words[0] if words else b"*"
    given, _, number = at.partition(b"-")
    wanted = None if at == b"*" else _id(given if number == b"*" else at)
    if len(words) < 3 or len(words) % 2 == 0:
        raise ReplyError("ERR wrong number of arguments for 'xadd' command")
    if wanted == (0, 0) and number != b"*":
        raise ReplyError("ERR The ID specified in XADD must be greater than 0-0")
    found = db.find(key, Stream)
    if found is None and not is_new:
        return None
    last = found.last[0] if found is not None else (0, 0)
    if last == _LAST:
        raise ReplyError("ERR The stream has exhausted the last possible ID, unable to add more items")
    if wanted is None:
        wanted = max((db.now, 0), _after(last))
    elif number == b"*" and wanted[0] == last[0] and last[1] < _MAX_ID_PART:
        wanted = _after(last)
    if wanted <= last:
        raise ReplyError("ERR The ID specified in XADD is equal or smaller than the target stream top item")
    with db.change(key, Stream) as stream:
        stream.add(wanted, _packed(words[1:]))
        _trim(stream, trimming)
    return _text(wanted)


def with_id(line: list[bytes], id: bytes) -> list[bytes]:
    """Returns an XADD command that adds its entry with the given id."""
    start = 3 if line[2].upper() == b"NOMKSTREAM" else 2
    _, words = _trimming(line[start:])
    return [*line[: len(line) - len(words)], id, *words[1:]]


def _trimming(words: list[bytes]) -> tuple[int | Id | None, list[bytes]]:
    """Parses MAXLEN or MINID. Returns how many entries to keep or the first id to keep, and the remaining words."""
    kept: int | Id | None = None
    while (option := words[0].upper() if words else b"") in (b"MAXLEN", b"MINID"):
        if kept is not None:
            is_same = isinstance(kept, int) == (option == b"MAXLEN")
            text = "" if is_same else ", MAXLEN and MINID options at the same time are not compatible"
            raise ReplyError(f"{_SYNTAX}{text}")
        is_about = words[1:2] == [b"~"]
        words = words[2:] if words[1:2] in ([b"~"], [b"="]) else words[1:]
        if not words:
            raise ReplyError(_SYNTAX)
        kept = integer(words[0]) if option == b"MAXLEN" else _id(words[0])
        if isinstance(kept, int) and kept < 0:
            raise ReplyError("ERR The MAXLEN argument must be >= 0.")
        words = words[1:]
        if words and words[0].upper() == b"LIMIT" and len(words) > 1:
            if not is_about:
                raise ReplyError(f"{_SYNTAX}, LIMIT cannot be used without the special ~ option")
            if integer(words[1]) < 0:
                raise ReplyError("ERR The LIMIT argument must be >= 0.")
            words = words[2:]
    return kept, words


def _trim(stream: Stream, kept: int | Id | None) -> int:
    if kept is None:
        return 0
    end = len(stream.ids) - kept if isinstance(kept, int) else stream.between(kept, kept)[0]
    return stream.remove(0, max(end, 0))


@command("write")
def xtrim(db: Keyspace, key: Key, strategy: bytes, threshold: bytes, *rest: bytes) -> Value:
    """Removes the oldest entries: key MAXLEN|MINID [=|~] threshold [LIMIT count]."""
    trimming, words = _trimming([strategy, threshold, *rest])
    if words or trimming is None:
        raise ReplyError(_SYNTAX)
    if db.find(key, Stream) is None:
        return 0
    with db.change(key, Stream) as stream:
        return _trim(stream, trimming)


@command("write", "fast")
def xdel(db: Keyspace, key: Key, id: bytes, *ids: bytes) -> Value:
    """Removes entries by their ids. Returns how many existed."""
    found = db.look(key, Stream)
    wanted = [_id(each) for each in (id, *ids)] if found else []
    if not any(each in found.entries for each in wanted):
        return 0
    with db.change(key, Stream) as stream:
        return sum(stream.remove(*stream.between(each, each)) for each in wanted)


# -- reading -------------------------------------------------------------------------------------------------------


@command("readonly", "fast")
def xlen(db: Keyspace, key: Key) -> Value:
    """Returns the number of entries."""
    return len(db.look(key, Stream).ids)


@command("readonly")
def xrange(db: Keyspace, key: Key, start: bytes, end: bytes, *options: bytes) -> Value:
    """Returns the entries between two ids: key start end [COUNT count]."""
    return _range(db, key, _parse_bound(start, is_first=True), _parse_bound(end, is_first=False), options, 1)


@command("readonly")
def xrevrange(db: Keyspace, key: Key, end: bytes, start: bytes, *options: bytes) -> Value:
    """Returns the entries between two ids in reverse order: key end start [COUNT count]."""
    last = _parse_bound(end, is_first=False)
    return _range(db, key, _parse_bound(start, is_first=True), last, options, -1)


def _range(db: Keyspace, key: bytes, first: Id, last: Id, options: tuple[bytes, ...], step: int) -> Value:
    given = options_of(options, b"COUNT")
    count = max(integer(given[b"COUNT"]), 0) if given else MAX_INT64
    found = db.find(key, Stream)
    if found is None or count == 0:
        return [] if found is None else NO_LIST
    start, end = found.between(first, last)  # copy only what is asked for, because a stream may be long
    start, end = (start, min(end, start + count)) if step == 1 else (max(start, end - count), end)
    return found.shown(found.ids[start:end][::step])


@command("readonly", "blocking")
def xread(db: Keyspace, streams: StreamKeys, key: StreamKeys, id: StreamKeys, *rest: StreamKeys) -> Value:
    """Returns entries after the given ids: [COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...].

    The id `+` stands for the last entry itself.
    """
    count, _, keys, ids = _parse_xread((streams, key, id, *rest))
    return _entries(db, count, zip(keys, ids, strict=True))


def _entries(db: Keyspace, count: int, wanted: Iterable[tuple[bytes, bytes]]) -> Value:
    answer = Named()
    for name, since in wanted:
        found = db.look(name, Stream)
        if since == b"+":
            start = max(len(found.ids) - 1, 0)
        else:
            start = bisect_right(found.ids, _LAST if since == b"$" else _id(since))
        if start < len(found.ids):
            answer.append((name, found.shown(found.ids[start : start + (count or MAX_INT64)])))
    return answer or NO_LIST


def arrived(db: Keyspace, line: list[bytes]) -> Value:
    """Returns the reply to a waiting XREAD command: see `KeyValueStore.arrived`. Ignores keys that are no stream."""
    count, _, keys, ids = _parse_xread(line[1:])
    with suppress(Over):
        return _entries(db, count, [each for each in zip(keys, ids, strict=True) if db.type_of(each[0]) == Stream.name])
    return NO_LIST


def _parse_xread(words: Sequence[bytes]) -> tuple[int, int | None, list[bytes], list[bytes]]:
    """Parses an XREAD command. Returns COUNT, BLOCK, the keys and the ids. Raises ReplyError."""
    count = 0
    wait = None
    place = 0
    while place < len(words) and (option := words[place].upper()) != b"STREAMS":
        if option not in (b"COUNT", b"BLOCK") or place + 1 == len(words):
            raise ReplyError(_SYNTAX)
        if option == b"COUNT":
            count = max(integer(words[place + 1]), 0)
        else:
            wait = _milliseconds(words[place + 1])
        place += 2
    streams = list(words[place + 1 :])
    if not streams:
        raise ReplyError(_SYNTAX)
    if len(streams) % 2:
        raise ReplyError("ERR Unbalanced 'xread' list of streams: for each stream key an ID or '$' must be specified.")
    keys = streams[: len(streams) // 2]
    ids = streams[len(streams) // 2 :]
    return count, wait, keys, ids


def _milliseconds(raw: bytes) -> int:
    number = integer(raw, "ERR timeout is not an integer or out of range")
    if number < 0:
        raise ReplyError("ERR timeout is negative")
    return number


def settled(db: Keyspace, line: list[bytes]) -> tuple[list[bytes], int | None]:
    """Prepares an XREAD command for waiting: see `KeyValueStore.settled`. Ignores keys that are no stream."""
    _, wait, keys, ids = _parse_xread(line[1:])
    for place, key in enumerate(keys):
        if ids[place] == b"$":
            ids[place] = b"0"
            with suppress(Over):
                if db.type_of(key) == Stream.name:
                    ids[place] = _text(db.look(key, Stream).last[0])
    return [*line[: len(line) - len(ids)], *ids], wait
