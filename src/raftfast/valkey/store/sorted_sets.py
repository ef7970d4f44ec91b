"""Sorted sets: members with a score. They are sorted by score, and those with equal scores by their bytes.

The order is kept in a list, so adding or removing a member moves all that follow it. That is fast enough for up to
about 100,000 members.
"""

import struct
from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain, islice
from math import isnan
from operator import itemgetter

from raftfast.valkey.resp.numbers import double_of, integer
from raftfast.valkey.resp.replies import NO_LIST, Pairs, ReplyError, Value, double
from raftfast.valkey.resp.table import Key, KeysAndTimeout

from .collection import Collection
from .common import count_of, cursor_of, first_key_with, scan_elements, window
from .keyspace import Keyspace
from .table import commands

ROWS, command = commands("sorted-set")

_BYTES = struct.Struct(">d")
_FEW_SCORES = 100


class SortedSet(Collection):
    __slots__ = ("order", "scores")
    name = b"zset"
    width = 2

    def __init__(self) -> None:
        super().__init__()
        self.scores: dict[bytes, float] = {}
        self.order: list[tuple[float, bytes]] = []

    def __len__(self) -> int:
        return len(self.order)

    def update(self, scores: Mapping[bytes, float | None]) -> None:
        """Sets the scores of members. Removes those whose new score is None.

        A few members are inserted one by one, each of which moves all that follow it. Many are added together and then
        sorted.
        """
        are_few = len(scores) <= _FEW_SCORES
        if not are_few:
            self.order = [pair for pair in self.order if pair[1] not in scores]
        for member, score in scores.items():
            old = self.scores.pop(member, None)
            if old is not None:
                self.nbytes -= len(member) + _BYTES.size
                if are_few:
                    del self.order[bisect_left(self.order, (old, member))]
            if score is not None:
                self.nbytes += len(member) + _BYTES.size
                self.scores[member] = score
                if are_few:
                    insort(self.order, (score, member))
                else:
                    self.order.append((score, member))
        if not are_few:
            self.order.sort()

    def remove(self, start: int, end: int) -> list[tuple[float, bytes]]:
        """Removes and returns the members between two places."""
        gone = self.order[start:end]
        del self.order[start:end]
        for _, member in gone:
            del self.scores[member]
            self.nbytes -= len(member) + _BYTES.size
        return gone

    def fields(self) -> Iterable[bytes]:
        return chain.from_iterable((member, _BYTES.pack(score)) for score, member in self.order)

    def fill(self, fields: Iterator[bytes]) -> None:
        for member in fields:
            score = next(fields, b"")
            if len(score) != _BYTES.size or member in self.scores:
                raise ValueError("a member has no score or occurs twice")
            self.update({member: _BYTES.unpack(score)[0]})

    def encoding(self) -> bytes:
        return b"listpack" if len(self) <= 128 and all(len(each) <= 64 for each in self.scores) else b"skiplist"


# -- members and scores --------------------------------------------------------------------------------------------


@command("write", "denyoom", "fast")
def zadd(db: Keyspace, key: Key, score: bytes, member: bytes, *rest: bytes) -> Value:
    """Adds members or changes their scores: key [NX|XX] [GT|LT] [CH] [INCR] score member [score member ...]."""
    words = [score, member, *rest]
    options: set[bytes] = set()
    while words and words[0].upper() in (b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR"):
        options.add(words.pop(0).upper())
    if not words or len(words) % 2:
        raise ReplyError("ERR syntax error")
    if options >= {b"NX", b"XX"}:
        raise ReplyError("ERR XX and NX options at the same time are not compatible")
    if len(options & {b"GT", b"LT", b"NX"}) > 1:
        raise ReplyError("ERR GT, LT, and/or NX options at the same time are not compatible")
    if b"INCR" in options and len(words) > 2:
        raise ReplyError("ERR INCR option supports a single increment-element pair")
    return _add(
        db, key, [(double_of(each), member) for each, member in zip(words[::2], words[1::2], strict=True)], options
    )


def _add(db: Keyspace, key: bytes, pairs: list[tuple[float, bytes]], options: set[bytes]) -> Value:
    scores = db.look(key, SortedSet).scores
    new = dict[bytes, float]()
    added = changed = 0
    last: float | None = None
    for score, member in pairs:
        old = new.get(member, scores.get(member))
        last = _allowed(old, score, options)
        if last is not None and last != old:
            new[member] = last
            added += old is None
            changed += old is not None
    if new:
        with db.change(key, SortedSet) as found:
            found.update(new)
    if b"INCR" in options:
        return last
    return added + changed if b"CH" in options else added


def _allowed(old: float | None, score: float, options: set[bytes]) -> float | None:
    """Returns the new score of a member, or None if the options forbid a change."""
    if (b"XX" if old is None else b"NX") in options:
        return None
    if old is None:
        return score
    if b"INCR" in options:
        score += old
        if isnan(score):
            raise ReplyError("ERR resulting score is not a number (NaN)")
    return None if (b"GT" in options and score <= old) or (b"LT" in options and score >= old) else score


@command("write", "denyoom", "fast")
def zincrby(db: Keyspace, key: Key, amount: bytes, member: bytes) -> Value:
    """Adds a number to a member's score."""
    return _add(db, key, [(double_of(amount), member)], {b"INCR"})


@command("write", "fast", frees=True)
def zrem(db: Keyspace, key: Key, member: bytes, *members: bytes) -> Value:
    """Removes members. Returns how many existed."""
    scores = db.look(key, SortedSet).scores
    gone = dict.fromkeys(each for each in (member, *members) if each in scores)
    if gone:
        with db.change(key, SortedSet) as found:
            found.update(gone)
    return len(gone)


@command("readonly", "fast")
def zcard(db: Keyspace, key: Key) -> Value:
    """Returns the number of members."""
    return len(db.look(key, SortedSet))


@command("readonly", "fast")
def zscore(db: Keyspace, key: Key, member: bytes) -> Value:
    """Returns the score of a member."""
    return db.look(key, SortedSet).scores.get(member)


@command("readonly", "fast")
def zmscore(db: Keyspace, key: Key, member: bytes, *members: bytes) -> Value:
    """Returns the scores of members."""
    return [*map(db.look(key, SortedSet).scores.get, (member, *members))]


@command("readonly", "fast")
def zrank(db: Keyspace, key: Key, member: bytes, *withscore: bytes) -> Value:
    """Returns the rank of a member, from the lowest score: key member [WITHSCORE]."""
    return _rank(db, key, member, withscore, reverse=False)


@command("readonly", "fast")
def zrevrank(db: Keyspace, key: Key, member: bytes, *withscore: bytes) -> Value:
    """Returns the rank of a member, from the highest score: key member [WITHSCORE]."""
    return _rank(db, key, member, withscore, reverse=True)


def _rank(db: Keyspace, key: bytes, member: bytes, withscore: tuple[bytes, ...], reverse: bool) -> Value:
    if len(withscore) > 1 or (withscore and withscore[0].upper() != b"WITHSCORE"):
        raise ReplyError("ERR syntax error")
    found = db.look(key, SortedSet)
    score = found.scores.get(member)
    if score is None:
        return NO_LIST if withscore else None
    place = bisect_left(found.order, (score, member))
    rank = len(found) - 1 - place if reverse else place
    return [rank, score] if withscore else rank


@command("readonly")
def zscan(db: Keyspace, key: Key, cursor: bytes, *options: bytes) -> Value:
    """Iterates over the members and scores, some per call: key cursor [MATCH pattern] [COUNT count] [NOSCORES]."""
    place = cursor_of(cursor)
    found = db.look(key, SortedSet)
    if not found:
        return [b"0", []]
    following, members, given = scan_elements([member for _, member in found.order], place, options, b"NOSCORES")
    if b"NOSCORES" in given:
        return [following, members]
    return [following, [*chain.from_iterable((each, double(found.scores[each])) for each in members)]]


# -- ranges --------------------------------------------------------------------------------------------------------


def _by_rank(db: Keyspace, key: bytes, first: bytes, last: bytes, reverse: bool = False) -> tuple[int, int]:
    """Returns the start and end of the members between two ranks. Negative ranks count from the end."""
    places = integer(first), integer(last)
    found = db.look(key, SortedSet)
    start, end = window(*places, len(found))
    return (len(found) - end, len(found) - start) if reverse else (start, end)


def _by_score(db: Keyspace, key: bytes, first: bytes, last: bytes) -> tuple[int, int]:
    """Returns the start and end of the members between two scores. A `(` before a score excludes it."""
    (low, above), (high, below) = (
        (double_of(each.removeprefix(b"("), "ERR min or max is not a float"), each[:1] == b"(")
        for each in (first, last)
    )
    found = db.look(key, SortedSet)
    start = (bisect_right if above else bisect_left)(found.order, low, key=itemgetter(0))
    return start, max(start, (bisect_left if below else bisect_right)(found.order, high, key=itemgetter(0)))


def _by_lex(db: Keyspace, key: bytes, first: bytes, last: bytes) -> tuple[int, int]:
    """Returns the start and end of the members between two byte strings. All members must have the same score."""
    if not all(each in (b"-", b"+") or each[:1] in (b"[", b"(") for each in (first, last)):
        raise ReplyError("ERR min or max not valid string range item")
    found = db.look(key, SortedSet)
    start = _place(found, first, is_end=False)
    return start, max(start, _place(found, last, is_end=True))


def _place(found: SortedSet, limit: bytes, is_end: bool) -> int:
    if limit in (b"-", b"+"):
        return 0 if limit == b"-" else len(found)
    behind = is_end == (limit[:1] == b"[")
    return (bisect_right if behind else bisect_left)(found.order, limit[1:], key=itemgetter(1))


@command("readonly")
def zrange(db: Keyspace, key: Key, first: bytes, last: bytes, *options: bytes) -> Value:
    """Returns members in order: key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]."""
    return _range(db, key, first, last, options, b"BYSCORE BYLEX REV LIMIT WITHSCORES")


@command("readonly")
def zrevrange(db: Keyspace, key: Key, first: bytes, last: bytes, *options: bytes) -> Value:
    """Returns members in reverse order: key start stop [WITHSCORES]."""
    return _range(db, key, first, last, options, b"WITHSCORES", b"REV")


@command("readonly")
def zrangebyscore(db: Keyspace, key: Key, low: bytes, high: bytes, *options: bytes) -> Value:
    """Returns the members between two scores: key min max [WITHSCORES] [LIMIT offset count]."""
    return _range(db, key, low, high, options, b"LIMIT WITHSCORES", b"BYSCORE")


@command("readonly")
def zrevrangebyscore(db: Keyspace, key: Key, high: bytes, low: bytes, *options: bytes) -> Value:
    """Returns the members between two scores in reverse order: key max min [WITHSCORES] [LIMIT offset count]."""
    return _range(db, key, high, low, options, b"LIMIT WITHSCORES", b"BYSCORE", b"REV")


@command("readonly")
def zrangebylex(db: Keyspace, key: Key, low: bytes, high: bytes, *options: bytes) -> Value:
    """Returns the members between two strings, if all have the same score: key min max [LIMIT offset count]."""
    return _range(db, key, low, high, options, b"LIMIT", b"BYLEX")


@command("readonly", "fast")
def zcount(db: Keyspace, key: Key, low: bytes, high: bytes) -> Value:
    """Returns how many members have a score between two scores."""
    start, end = _by_score(db, key, low, high)
    return end - start


def _range(
    db: Keyspace, key: bytes, first: bytes, last: bytes, options: tuple[bytes, ...], allowed: bytes, *given: bytes
) -> Value:
    chosen = set(given)
    limit = None
    words = iter(options)
    for word in words:
        chosen.add(word.upper())
        if word.upper() not in allowed.split():
            raise ReplyError("ERR syntax error")
        if word.upper() == b"LIMIT":
            numbers = [*islice(words, 2)]
            if len(numbers) < 2:
                raise ReplyError("ERR syntax error")
            limit = [*map(integer, numbers)]
    if chosen >= {b"BYSCORE", b"BYLEX"}:
        raise ReplyError("ERR syntax error")
    reverse = b"REV" in chosen
    by = chosen & {b"BYSCORE", b"BYLEX"}
    if limit and not by:
        raise ReplyError("ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX")
    if chosen >= {b"WITHSCORES", b"BYLEX"}:
        raise ReplyError("ERR syntax error, WITHSCORES not supported in combination with BYLEX")
    if not by:
        start, end = _by_rank(db, key, first, last, reverse)
    else:
        low, high = (last, first) if reverse else (first, last)
        start, end = (_by_lex if b"BYLEX" in by else _by_score)(db, key, low, high)
    places = range(start, end)[:: -1 if reverse else 1]
    if limit:
        offset, count = limit
        places = places[offset if offset >= 0 else end :][: count if count >= 0 else end]
    order = db.look(key, SortedSet).order
    pairs = [order[place] for place in places]
    return Pairs((member, score) for score, member in pairs) if b"WITHSCORES" in chosen else [each for _, each in pairs]


# -- removing members ----------------------------------------------------------------------------------------------


@command("write", frees=True)
def zremrangebyrank(db: Keyspace, key: Key, first: bytes, last: bytes) -> Value:
    """Removes the members between two ranks. Returns how many there were."""
    return len(_remove(db, key, *_by_rank(db, key, first, last)))


@command("write", frees=True)
def zremrangebyscore(db: Keyspace, key: Key, low: bytes, high: bytes) -> Value:
    """Removes the members between two scores. Returns how many there were."""
    return len(_remove(db, key, *_by_score(db, key, low, high)))


def _remove(db: Keyspace, key: bytes, start: int, end: int) -> list[tuple[float, bytes]]:
    if start >= end:
        return []
    with db.change(key, SortedSet) as found:
        return found.remove(start, end)


@command("write", "fast", frees=True)
def zpopmin(db: Keyspace, key: Key, *count: bytes) -> Value:
    """Removes and returns the members with the lowest scores: key [count]."""
    return _pop(db, key, count, highest=False)


@command("write", "fast", frees=True)
def zpopmax(db: Keyspace, key: Key, *count: bytes) -> Value:
    """Removes and returns the members with the highest scores, the highest first: key [count]."""
    return _pop(db, key, count, highest=True)


def _pop(db: Keyspace, key: bytes, count: tuple[bytes, ...], highest: bool) -> Value:
    if len(count) > 1:
        raise ReplyError("ERR syntax error")
    pairs = _pop_pairs(db, key, count_of(count[0]) if count else 1, highest)
    return pairs if count else [each for pair in pairs for each in pair]


def _pop_pairs(db: Keyspace, key: bytes, count: int, highest: bool) -> Pairs:
    size = len(db.look(key, SortedSet))
    count = min(count, size)
    gone = _remove(db, key, size - count, size)[::-1] if highest else _remove(db, key, 0, count)
    return Pairs((member, score) for score, member in gone)


@command("write", "blocking", "fast")
def bzpopmin(db: Keyspace, key: Key, timeout: KeysAndTimeout, *more: KeysAndTimeout) -> Value:
    """Does ZPOPMIN on the first sorted set that has members, or waits for one: key [key ...] timeout."""
    return _pop_first(db, [key, timeout, *more], highest=False)


@command("write", "blocking", "fast")
def bzpopmax(db: Keyspace, key: Key, timeout: KeysAndTimeout, *more: KeysAndTimeout) -> Value:
    """Does ZPOPMAX on the first sorted set that has members, or waits for one: key [key ...] timeout."""
    return _pop_first(db, [key, timeout, *more], highest=True)


def _pop_first(db: Keyspace, line: list[bytes], highest: bool) -> Value:
    """Removes and returns a member of the first sorted set that has one. Never waits: the client's connection does."""
    found = first_key_with(db, line, SortedSet)
    return NO_LIST if found is None else [found, *_pop_pairs(db, found, 1, highest)[0]]
