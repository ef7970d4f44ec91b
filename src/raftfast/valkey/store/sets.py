"""Commands for sets."""

from collections.abc import Iterable, Iterator
from itertools import chain, islice

from raftfast.valkey.resp.numbers import parse_int
from raftfast.valkey.resp.replies import Members, ReplyError, Value
from raftfast.valkey.resp.table import Key, KeyCount

from .collection import Collection
from .common import amount_of, count_of, cursor_of, options_of, pick_random, scan_elements
from .keyspace import Keyspace
from .table import commands

ROWS, command = commands("set")


class Set(Collection):
    """A set that can pick a random member quickly: a list of members, and a dict with the place of each.

    Only the list defines the order. The order of `places` differs after a removal, and snapshots do not preserve it.
    """

    __slots__ = ("members", "places")
    name = b"set"

    def __init__(self) -> None:
        super().__init__()
        self.members: list[bytes] = []
        self.places: dict[bytes, int] = {}

    def __len__(self) -> int:
        return len(self.members)

    def __contains__(self, member: object) -> bool:
        return member in self.places

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.members)

    def add(self, member: bytes) -> bool:
        """Adds a member. Returns whether it is new."""
        if member in self.places:
            return False
        self.places[member] = len(self.members)
        self.members.append(member)
        self.nbytes += len(member)
        return True

    def remove(self, member: bytes) -> bool:
        """Removes a member and moves the last one to its place. Returns whether the member existed."""
        place = self.places.pop(member, None)
        if place is None:
            return False
        last = self.members.pop()
        if last != member:
            self.members[place] = last
            self.places[last] = place
        self.nbytes -= len(member)
        return True

    def fields(self) -> Iterable[bytes]:
        return self.members

    def fill(self, fields: Iterator[bytes]) -> None:
        if not all(map(self.add, fields)):
            raise ValueError("a member occurs twice")

    def encoding(self) -> bytes:
        if len(self) <= 512 and None not in map(parse_int, self.members):
            return b"intset"
        return b"listpack" if len(self) <= 128 and all(len(each) <= 64 for each in self.members) else b"hashtable"


@command("write", "denyoom", "fast")
def sadd(db: Keyspace, key: Key, member: bytes, *members: bytes) -> Value:
    """Adds members to a set. Returns how many are new."""
    there = db.look(key, Set)
    if all(each in there for each in (member, *members)):
        return 0
    with db.change(key, Set) as found:
        return sum(map(found.add, (member, *members)))


@command("write", "fast", frees=True)
def srem(db: Keyspace, key: Key, member: bytes, *members: bytes) -> Value:
    """Removes members from a set. Returns how many existed."""
    there = db.look(key, Set)
    if not any(each in there for each in (member, *members)):
        return 0
    with db.change(key, Set) as found:
        return sum(map(found.remove, (member, *members)))


@command("readonly", "fast")
def sismember(db: Keyspace, key: Key, member: bytes) -> Value:
    """Returns whether a member exists."""
    return int(member in db.look(key, Set))


@command("readonly", "fast")
def smismember(db: Keyspace, key: Key, member: bytes, *members: bytes) -> Value:
    """Returns for each member whether it exists."""
    found = db.look(key, Set)
    return [int(each in found) for each in (member, *members)]


@command("readonly")
def smembers(db: Keyspace, key: Key) -> Value:
    """Returns all members of a set."""
    return Members(db.look(key, Set))


@command("readonly", "fast")
def scard(db: Keyspace, key: Key) -> Value:
    """Returns the number of members."""
    return len(db.look(key, Set))


@command("write", "fast")
def smove(db: Keyspace, source: Key, destination: Key, member: bytes) -> Value:
    """Moves a member from one set to another."""
    if db.find(source) is None:
        return 0
    there = member in db.look(source, Set)
    db.look(destination, Set)  # check its type before changing anything
    if there and source != destination:
        srem(db, source, member)
        sadd(db, destination, member)
    return int(there)


# -- random members ------------------------------------------------------------------------------------------------


@command("write", "fast", frees=True)
def spop(db: Keyspace, key: Key, *count: bytes) -> Value:
    """Removes and returns random members, the same on all nodes: key [count]."""
    if len(count) > 1:
        raise ReplyError("ERR syntax error")
    wanted = count_of(count[0]) if count else 1
    members = Members(pick_random(db.look(key, Set).members, wanted, db.random))
    if members:
        srem(db, key, *members)
    return members if count else next(iter(members), None)


@command("readonly")
def srandmember(db: Keyspace, key: Key, *count: bytes) -> Value:
    """Returns random members: key [count]."""
    if len(count) > 1:
        raise ReplyError("ERR syntax error")
    wanted = amount_of(count[0]) if count else 1
    members = pick_random(db.look(key, Set).members, wanted, db.random)
    return members if count else next(iter(members), None)


# -- several sets --------------------------------------------------------------------------------------------------


def _sets(db: Keyspace, keys: tuple[bytes, ...]) -> list[Set]:
    """Returns the sets of these keys. A key that is repeated counts once, so that it costs no extra time."""
    return [db.look(key, Set) for key in dict.fromkeys(keys)]


def _intersection(db: Keyspace, keys: tuple[bytes, ...]) -> Iterator[bytes]:
    first, *others = sorted(_sets(db, keys), key=len)
    return (each for each in first if all(each in other for other in others))


def _difference(db: Keyspace, keys: tuple[bytes, ...]) -> Iterator[bytes]:
    """Yields the members of the first set that no other has. Looks at each set only once."""
    first, *others = [db.look(keys[0], Set), *_sets(db, keys[1:])]
    left = dict.fromkeys(first)
    for other in others:
        for each in [each for each in left if each in other] if len(left) < len(other) else other:
            left.pop(each, None)
    return iter(left)


def _union(db: Keyspace, keys: tuple[bytes, ...]) -> Iterator[bytes]:
    return iter(dict.fromkeys(chain.from_iterable(_sets(db, keys))))


@command("readonly")
def sinter(db: Keyspace, key: Key, *keys: Key) -> Value:
    """Returns the members that all sets have in common."""
    return Members(_intersection(db, (key, *keys)))


@command("readonly")
def sdiff(db: Keyspace, key: Key, *keys: Key) -> Value:
    """Returns the members of the first set that no other set has."""
    return Members(_difference(db, (key, *keys)))


@command("readonly")
def sunion(db: Keyspace, key: Key, *keys: Key) -> Value:
    """Returns the members of all sets."""
    return Members(_union(db, (key, *keys)))


@command("write", "denyoom")
def sinterstore(db: Keyspace, destination: Key, key: Key, *keys: Key) -> Value:
    """Stores the members that all sets have in common in the destination key."""
    return _store(db, destination, _intersection(db, (key, *keys)))


@command("write", "denyoom")
def sdiffstore(db: Keyspace, destination: Key, key: Key, *keys: Key) -> Value:
    """Stores the members of the first set that no other set has in the destination key."""
    return _store(db, destination, _difference(db, (key, *keys)))


@command("write", "denyoom")
def sunionstore(db: Keyspace, destination: Key, key: Key, *keys: Key) -> Value:
    """Stores the members of all sets in the destination key."""
    return _store(db, destination, _union(db, (key, *keys)))


def _store(db: Keyspace, destination: bytes, members: Iterator[bytes]) -> int:
    found = Set()
    found.fill(members)
    db.drop(destination)
    if found:
        db.put(destination, found)
    return len(found)


@command("readonly")
def sintercard(db: Keyspace, numkeys: KeyCount, key: bytes, *rest: bytes) -> Value:
    """Returns how many members all sets have in common: numkeys key [key ...] [LIMIT limit]."""
    given = (key, *rest)
    count = count_of(numkeys, "ERR numkeys should be greater than 0")
    if not count:
        raise ReplyError("ERR numkeys should be greater than 0")
    if count > len(given):
        raise ReplyError("ERR Number of keys can't be greater than number of args")
    options = options_of(given[count:], b"LIMIT")
    most = count_of(options.get(b"LIMIT", b"0"), "ERR LIMIT can't be negative")
    return sum(1 for _ in islice(_intersection(db, given[:count]), most or None))


@command("readonly")
def sscan(db: Keyspace, key: Key, cursor: bytes, *options: bytes) -> Value:
    """Iterates over the members, some per call: key cursor [MATCH pattern] [COUNT count]."""
    place = cursor_of(cursor)
    found = db.look(key, Set)
    return [*scan_elements(found.members, place, options)[:2]] if found else [b"0", []]
