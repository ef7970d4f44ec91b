"""Lists: fast at both ends, and slower towards the middle."""

from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice

from raftfast.valkey.resp.numbers import integer
from raftfast.valkey.resp.replies import NO_LIST, OK, ReplyError, Value
from raftfast.valkey.resp.table import Key, KeysAndTimeout

from .collection import Collection
from .common import amount_of, count_of, first_key_with, options_of, seconds_of, window
from .keyspace import Keyspace
from .table import commands

ROWS, command = commands("list")


class List(Collection):
    __slots__ = ("items",)
    name = b"list"

    def __init__(self) -> None:
        super().__init__()
        self.items: deque[bytes] = deque()

    def __len__(self) -> int:
        return len(self.items)

    def push(self, item: bytes, left: bool) -> None:
        (self.items.appendleft if left else self.items.append)(item)
        self.nbytes += len(item)

    def pop(self, left: bool) -> bytes:
        item = self.items.popleft() if left else self.items.pop()
        self.nbytes -= len(item)
        return item

    def fields(self) -> Iterable[bytes]:
        return self.items

    def fill(self, fields: Iterator[bytes]) -> None:
        for item in fields:
            self.push(item, left=False)

    def encoding(self) -> bytes:
        return b"listpack" if self.nbytes <= 8185 else b"quicklist"


# -- both ends -----------------------------------------------------------------------------------------------------


@command("write", "denyoom", "fast")
def lpush(db: Keyspace, key: Key, item: bytes, *items: bytes) -> Value:
    """Adds items at the start of a list, one after the other. Returns the new length."""
    return _push(db, key, (item, *items), left=True)


@command("write", "denyoom", "fast")
def rpush(db: Keyspace, key: Key, item: bytes, *items: bytes) -> Value:
    """Adds items at the end of a list. Returns the new length."""
    return _push(db, key, (item, *items), left=False)


@command("write", "denyoom", "fast")
def lpushx(db: Keyspace, key: Key, item: bytes, *items: bytes) -> Value:
    """Adds items at the start of a list, if it exists."""
    return lpush(db, key, item, *items) if db.look(key, List) else 0


@command("write", "denyoom", "fast")
def rpushx(db: Keyspace, key: Key, item: bytes, *items: bytes) -> Value:
    """Adds items at the end of a list, if it exists."""
    return rpush(db, key, item, *items) if db.look(key, List) else 0


def _push(db: Keyspace, key: bytes, items: tuple[bytes, ...], left: bool) -> int:
    with db.change(key, List) as found:
        for item in items:
            found.push(item, left)
        return len(found)


@command("write", "fast", frees=True)
def lpop(db: Keyspace, key: Key, count: bytes | None = None) -> Value:
    """Removes and returns items from the start of a list: key [count]."""
    return _pop(db, key, count, left=True)


@command("write", "fast", frees=True)
def rpop(db: Keyspace, key: Key, count: bytes | None = None) -> Value:
    """Removes and returns items from the end of a list, the last one first: key [count]."""
    return _pop(db, key, count, left=False)


def _pop(db: Keyspace, key: bytes, count: bytes | None, left: bool) -> Value:
    wanted = 1 if count is None else count_of(count)
    if not db.look(key, List):
        return None if count is None else NO_LIST
    if not wanted:
        return []
    with db.change(key, List) as found:
        items = [found.pop(left) for _ in range(min(wanted, len(found)))]
    return items[0] if count is None else items


@command("write", "denyoom")
def lmove(db: Keyspace, source: Key, destination: Key, from_: bytes, to: bytes) -> Value:
    """Moves an item from one end of a list to an end of another: source destination LEFT|RIGHT LEFT|RIGHT."""
    left, left_too = (_is_left(end) for end in (from_, to))
    if not db.look(source, List):
        return None
    db.look(destination, List)  # check its type before changing anything
    item = _pop(db, source, None, left)
    if isinstance(item, bytes):
        _push(db, destination, (item,), left_too)
    return item


def _is_left(end: bytes) -> bool:
    if end.upper() not in (b"LEFT", b"RIGHT"):
        raise ReplyError("ERR syntax error")
    return end.upper() == b"LEFT"


@command("write", "denyoom")
def rpoplpush(db: Keyspace, source: Key, destination: Key) -> Value:
    """Moves the last item of a list to the start of another."""
    return lmove(db, source, destination, b"RIGHT", b"LEFT")


# -- blocking pops: the function never waits, as within MULTI; the client's connection does ------------------------


@command("write", "blocking")
def blpop(db: Keyspace, key: Key, timeout: KeysAndTimeout, *more: KeysAndTimeout) -> Value:
    """Removes and returns the first item of the first list that has one, or waits for one: key [key ...] timeout."""
    return _pop_first(db, [key, timeout, *more], left=True)


@command("write", "blocking")
def brpop(db: Keyspace, key: Key, timeout: KeysAndTimeout, *more: KeysAndTimeout) -> Value:
    """Removes and returns the last item of the first list that has one, or waits for one: key [key ...] timeout."""
    return _pop_first(db, [key, timeout, *more], left=False)


def _pop_first(db: Keyspace, line: list[bytes], left: bool) -> Value:
    found = first_key_with(db, line, List)
    return NO_LIST if found is None else [found, _pop(db, found, None, left)]


@command("write", "denyoom", "blocking")
def blmove(db: Keyspace, source: Key, destination: Key, from_: bytes, to: bytes, timeout: bytes) -> Value:
    """Moves an item like LMOVE, or waits for one: source destination LEFT|RIGHT LEFT|RIGHT timeout."""
    for end in (from_, to):
        _is_left(end)
    seconds_of(timeout)
    return lmove(db, source, destination, from_, to)


@command("write", "denyoom", "blocking")
def brpoplpush(db: Keyspace, source: Key, destination: Key, timeout: bytes) -> Value:
    """Moves an item like RPOPLPUSH, or waits for one."""
    return blmove(db, source, destination, b"RIGHT", b"LEFT", timeout)


# -- items by index ------------------------------------------------------------------------------------------------


@command("readonly", "fast")
def llen(db: Keyspace, key: Key) -> Value:
    """Returns the length of a list."""
    return len(db.look(key, List))


@command("readonly")
def lrange(db: Keyspace, key: Key, first: bytes, last: bytes) -> Value:
    """Returns the items between two indexes, both included. Negative indexes count from the end."""
    wanted = integer(first), integer(last)
    items = db.look(key, List).items
    start, end = window(*wanted, len(items))
    if start <= len(items) - end:
        return list(islice(items, start, end))
    return list(islice(reversed(items), len(items) - end, len(items) - start))[::-1]


@command("readonly")
def lindex(db: Keyspace, key: Key, index: bytes) -> Value:
    """Returns the item at an index. Negative indexes count from the end."""
    items = db.look(key, List).items
    place = integer(index) if items else 0
    return items[place] if -len(items) <= place < len(items) else None


@command("write", "denyoom")
def lset(db: Keyspace, key: Key, index: bytes, item: bytes) -> Value:
    """Replaces the item at an index."""
    items = db.look(key, List).items
    if not items:
        raise ReplyError("ERR no such key")
    place = integer(index)
    if not -len(items) <= place < len(items):
        raise ReplyError("ERR index out of range")
    with db.change(key, List) as found:
        found.nbytes += len(item) - len(found.items[place])
        found.items[place] = item
    return OK


@command("write", "denyoom")
def linsert(db: Keyspace, key: Key, where: bytes, pivot: bytes, item: bytes) -> Value:
    """Adds an item before or after the first one that equals the pivot: key BEFORE|AFTER pivot item."""
    if where.upper() not in (b"BEFORE", b"AFTER"):
        raise ReplyError("ERR syntax error")
    items = db.look(key, List).items
    if pivot not in items:
        return -1 if items else 0
    with db.change(key, List) as found:
        found.items.insert(items.index(pivot) + (where.upper() == b"AFTER"), item)
        found.nbytes += len(item)
        return len(found)


@command("write", frees=True)
def ltrim(db: Keyspace, key: Key, first: bytes, last: bytes) -> Value:
    """Keeps only the items between two indexes, both included."""
    start = integer(first)
    end = integer(last)
    if db.look(key, List):
        with db.change(key, List) as found:
            start, end = window(start, end, len(found))
            for left, count in ((False, len(found) - end), (True, start)):
                for _ in range(count):
                    found.pop(left)
    return OK


@command("write", frees=True)
def lrem(db: Keyspace, key: Key, count: bytes, item: bytes) -> Value:
    """Removes the first `count` items equal to `item`, the last ones if it is negative, or all if it is 0."""
    most = amount_of(count)
    items = db.look(key, List).items
    gone = set(islice(_places(items, item, most < 0), min(abs(most), len(items)) or None))
    if gone:
        with db.change(key, List) as found:
            found.items = deque(each for place, each in enumerate(found.items) if place not in gone)
            found.nbytes -= len(gone) * len(item)
    return len(gone)


def _places(items: deque[bytes], item: bytes, backwards: bool, most: int | None = None) -> Iterator[int]:
    """Yields the indexes of `item` among the first `most` items."""
    if backwards:
        return (len(items) - 1 - place for place, each in enumerate(islice(reversed(items), most)) if each == item)
    return (place for place, each in enumerate(islice(items, most)) if each == item)


@command("readonly")
def lpos(db: Keyspace, key: Key, item: bytes, *options: bytes) -> Value:
    """Returns the index of an item: key item [RANK rank] [COUNT count] [MAXLEN length]."""
    given = options_of(options, b"RANK", b"COUNT", b"MAXLEN")
    rank = amount_of(given.get(b"RANK", b"1"))
    if not rank:
        raise ReplyError(_NO_RANK)
    count = count_of(given.get(b"COUNT", b"1"), "ERR COUNT can't be negative")
    most = count_of(given.get(b"MAXLEN", b"0"), "ERR MAXLEN can't be negative")
    items = db.look(key, List).items
    places = _places(items, item, rank < 0, min(most, len(items)) or None)
    skipped = min(abs(rank) - 1, len(items))
    found = list(islice(places, skipped, skipped + min(count, len(items)) if count else None))
    return found if b"COUNT" in given else next(iter(found), None)


_NO_RANK = (
    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from "
    "the end of the list"
)
