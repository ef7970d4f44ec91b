"""One class per type of cluster entry, and the conversion between entries and bytes.

This file knows only the form of entries. What an entry does to the state is in `state`. An *entry* is `<TYPE>` or
`<TYPE> <data>`. A *line* is an entry with its term in front (PROTOCOL 2).
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, fields
from functools import lru_cache
from typing import Any, ClassVar, Final

from raftfast.errors import EntryError, ParseError
from raftfast.hot import nodesconf
from raftfast.messages import MAX_ENTRY_BYTES
from raftfast.records import SLOTS
from raftfast.version import since

from .lineage import STAMP_DIGITS

MAX_TERMLESS_BYTES: Final = MAX_ENTRY_BYTES - 21
"""The maximum length of an entry without its term, so that its line fits with any term of up to 20 digits."""

_MAX_U64: Final = (1 << 64) - 1
_ID = re.compile(rb"[0-9a-z]{40}")
_STAMP = re.compile(rb"[0-9a-f]{%d}" % STAMP_DIGITS)
_NUMBER = re.compile(rb"0|[1-9][0-9]{0,19}")
_RANGE = re.compile(rb"(0|[1-9][0-9]{0,4})(?:-(0|[1-9][0-9]{0,4}))?")
# Far above what any address needs, but short enough that a node line can still be read back (NODESCONF A).
_MAX_ADDRESS_BYTES: Final = 1 << 16

_MAX_CACHED_BYTES: Final = 512


@dataclass(frozen=True, slots=True)
class Entry:
    """The base of all entries. An entry equals only entries of the same class with equal fields."""

    TYPE: ClassVar[bytes] = b""
    since: ClassVar[int] = 1
    """The level from which a leader appends entries of this type. Members below it can't read them (PROTOCOL 13)."""

    def _tokens(self) -> Iterable[object]:
        return [getattr(self, name) for name, _, _ in _FIELDS[type(self)]]

    def encode(self) -> bytes:
        """Returns the entry as bytes: `<TYPE>` or `<TYPE> <data>`.

        Raises EntryError if `parse_entry` would refuse the bytes or read a different entry from them.
        """
        tokens = ("-" if token is None else str(token) for token in self._tokens())
        try:
            entry = " ".join((self.TYPE.decode("ascii"), *tokens)).encode("utf-8", "surrogateescape")
        except UnicodeEncodeError:
            raise EntryError("the text cannot be encoded as UTF-8") from None
        # The reader's checks are the only ones, so every encoded entry can be read by any member.
        if parse_entry(entry) != self:
            raise EntryError(f"{_show(entry)} does not match the fields of its {type(self).__name__}")
        return entry


@dataclass(frozen=True, slots=True)
class Noop(Entry):
    """An entry that changes nothing. Each leader's term begins with it (PROTOCOL 4)."""

    TYPE: ClassVar[bytes] = b"NOOP"


@dataclass(frozen=True, slots=True)
class Stamp(Entry):
    """A NOOP with a random stamp. Later commands get numbers above `revision` (PROTOCOL 18)."""

    TYPE: ClassVar[bytes] = b"NOOP"
    since: ClassVar[int] = since.STAMPS
    stamp: str
    revision: int = 0

    @classmethod
    def of(cls, random_id: str, revision: int = 0) -> Stamp:
        return cls(random_id[-STAMP_DIGITS:], revision)


@dataclass(frozen=True, slots=True)
class NodeJoin(Entry):
    """A node becomes a learner. `voter` is only true for a founder. `address` includes the shard-id."""

    TYPE: ClassVar[bytes] = b"NODE_JOIN"
    node_id: str
    address: str
    voter: bool = False

    def _tokens(self) -> Iterable[str]:
        return self.node_id, self.address, "voter" if self.voter else "learner"


@dataclass(frozen=True, slots=True)
class NodeForget(Entry):
    """A member is removed."""

    TYPE: ClassVar[bytes] = b"NODE_FORGET"
    node_id: str
    shard_epoch: int


@dataclass(frozen=True, slots=True)
class AddVoter(Entry):
    """A learner becomes a voter."""

    TYPE: ClassVar[bytes] = b"ADD_VOTER"
    node_id: str


@dataclass(frozen=True, slots=True)
class DelVoter(Entry):
    """A voter becomes a learner."""

    TYPE: ClassVar[bytes] = b"DEL_VOTER"
    node_id: str


@dataclass(frozen=True, slots=True)
class NodeFail(Entry):
    """A member is marked as failed."""

    TYPE: ClassVar[bytes] = b"NODE_FAIL"
    node_id: str


@dataclass(frozen=True, slots=True)
class NodeRecover(Entry):
    """A member is no longer marked as failed."""

    TYPE: ClassVar[bytes] = b"NODE_RECOVER"
    node_id: str


@dataclass(frozen=True, slots=True)
class SlotChange(Entry):
    """Slots move from one primary to another. None as source or target means that the slots have no owner.

    `ranges` are one or more (first, last) pairs in any order, without duplicates. An epoch next to None is ignored.
    """

    TYPE: ClassVar[bytes] = b"SLOT_CHANGE"
    source_id: str | None
    source_epoch: int
    target_id: str | None
    target_epoch: int
    ranges: tuple[tuple[int, int], ...]

    def _tokens(self) -> Iterable[object]:
        yield from (self.source_id, self.source_epoch, self.target_id, self.target_epoch)
        yield from (first if first == last else f"{first}-{last}" for first, last in self.ranges)


@dataclass(frozen=True, slots=True)
class SetReplicaOf(Entry):
    """A node leaves its shard. It becomes a replica of `primary_id`, or the primary of a new shard if that is None."""

    TYPE: ClassVar[bytes] = b"SET_REPLICA_OF"
    replica_id: str
    source_shard: str
    source_epoch: int
    primary_id: str | None
    target_shard: str
    target_epoch: int


@dataclass(frozen=True, slots=True)
class Failover(Entry):
    """A replica takes its primary's place."""

    TYPE: ClassVar[bytes] = b"FAILOVER"
    replica_id: str
    primary_id: str
    shard_id: str
    shard_epoch: int


@dataclass(frozen=True, slots=True)
class NodeInfo(Entry):
    """A member updates its own address and flags. `address` does not include a shard-id."""

    TYPE: ClassVar[bytes] = b"NODE_INFO"
    node_id: str
    address: str
    nofailover: bool = False

    def _tokens(self) -> Iterable[str]:
        return self.node_id, self.address, "nofailover" if self.nofailover else "noflags"


@dataclass(frozen=True, slots=True)
class Level(Entry):
    """The cluster agrees on a level. From this entry on, all members use what that level has (PROTOCOL 13)."""

    TYPE: ClassVar[bytes] = b"LEVEL"
    level: int


_OF_MEMBERS = (NodeJoin, NodeForget, NodeInfo, AddVoter, DelVoter, NodeFail, NodeRecover)
_OF_SHARDS = (SlotChange, SetReplicaOf, Failover)
_CLASSES: dict[bytes, type[Entry]] = {each.TYPE: each for each in (Noop, Level, *_OF_MEMBERS, *_OF_SHARDS)}


def parse_entry(entry: bytes) -> Entry:
    """Parses `<TYPE>` or `<TYPE> <data>`. The type may be in upper or lower case. Raises EntryError with the reason."""
    return _parse_short(entry) if len(entry) <= _MAX_CACHED_BYTES else _parse(entry)


def _parse(entry: bytes) -> Entry:
    if len(entry) > MAX_TERMLESS_BYTES:
        raise EntryError(f"an entry of {len(entry)} bytes is longer than {MAX_TERMLESS_BYTES}")
    name, _, data = entry.partition(b" ")
    kind = _CLASSES.get(name.upper())
    if kind is None:
        raise EntryError(f"unknown entry type {_show(name.upper())}")
    tokens = data.split(b" ") if data else []
    if kind is Noop and len(tokens) == 2 and _STAMP.fullmatch(tokens[0]):
        return Stamp(tokens[0].decode("ascii"), _number(tokens[1], "revision"))
    least = 2 if kind is NodeInfo else len(_FIELDS[kind])
    is_open = kind in (NodeInfo, SlotChange)
    if len(tokens) < least or (len(tokens) > least and not is_open):
        raise EntryError(f"{_show(kind.TYPE)} has {len(tokens)} fields, not {least}{' or more' if is_open else ''}")
    if kind is SlotChange:
        values: list[Any] = [*_values(kind, tokens[:4]), _ranges(tokens[4:])]
        return SlotChange(*values)
    if kind is NodeJoin:
        return NodeJoin(_id(tokens[0], "node id"), _address(tokens[1], with_shard=True), _is_voter(tokens[2]))
    if kind is NodeInfo:
        # Like Valkey, ignore flags and fields that are not known, so that newer servers can add some.
        nofailover = len(tokens) > 2 and b"nofailover" in tokens[2]
        return NodeInfo(_id(tokens[0], "node id"), _address(tokens[1], with_shard=False), nofailover)
    return kind(*_values(kind, tokens))


_parse_short = lru_cache(maxsize=256)(_parse)
"""A leader reads each entry four times: when it is made, checked, followed by another one, and applied."""


def carries_commands(entry: bytes) -> bool:
    """Returns whether an entry without its term carries a service's commands (APP, BATCH). `hot/batch` parses those."""
    return entry.startswith((b"APP", b"BATCH"))


def opens_client(entry: bytes) -> bool:
    return len(entry) == 46 and entry.startswith(b"APP ") and entry.endswith(b":0")


def _values(kind: type[Entry], tokens: list[bytes]) -> list[Any]:
    return [read(token, what) for (_, what, read), token in zip(_FIELDS[kind], tokens, strict=False)]


def _id(token: bytes, what: str) -> str:
    if _ID.fullmatch(token) is None:
        raise EntryError(f"{what} {_show(token)} is not 40 characters of 0-9a-z")
    return token.decode("ascii")


def _id_or_none(token: bytes, what: str) -> str | None:
    return None if token == b"-" else _id(token, what)


def _number(token: bytes, what: str) -> int:
    # int() alone would also accept b"1_0", b" 7 " and b"+7".
    if _NUMBER.fullmatch(token) is None or (number := int(token)) > _MAX_U64:
        raise EntryError(f"{what} {_show(token)} is not a number from 0 to 2^64 - 1")
    return number


def _is_voter(token: bytes) -> bool:
    if token not in (b"voter", b"learner"):
        raise EntryError(f"{_show(token)} is neither voter nor learner")
    return token == b"voter"


def _address(token: bytes, *, with_shard: bool) -> str:
    if len(token) > _MAX_ADDRESS_BYTES:
        raise EntryError(f"an address of {len(token)} bytes is longer than {_MAX_ADDRESS_BYTES}")
    try:
        aux = nodesconf.parse_address(token).aux
    except ParseError as error:
        raise EntryError(f"address {_show(token)}: {error.reason}") from error
    if with_shard != ("shard-id" in aux):
        raise EntryError(f"address {_show(token)} {'lacks its' if with_shard else 'must not name a'} shard-id")
    return token.decode("utf-8", "surrogateescape")


def _ranges(tokens: list[bytes]) -> tuple[tuple[int, int], ...]:
    ranges = []
    for token in tokens:
        match = _RANGE.fullmatch(token)
        if match is None:
            raise EntryError(f"{_show(token)} is not a slot range")
        first = int(match[1])
        last = first if match[2] is None else int(match[2])
        if not first <= last < SLOTS:
            raise EntryError(f"slots {_show(token)} are not an ascending range within 0 to {SLOTS - 1}")
        ranges.append((first, last))
    highest = -1
    for first, last in sorted(ranges):
        if first <= highest:
            raise EntryError(f"slot {first} is named twice")
        highest = last
    return tuple(ranges)


def _show(token: bytes) -> str:
    return repr(token if len(token) <= 48 else token[:45] + b"...")[1:]


_READERS: dict[object, Any] = {"str": _id, "str | None": _id_or_none, "int": _number}
_FIELDS: dict[type[Entry], list[tuple[str, str, Any]]] = {
    kind: [(field.name, field.name.replace("_", " "), _READERS.get(field.type)) for field in fields(kind)]
    for kind in (*_CLASSES.values(), Stamp)
}
"""The name of each field, its name in errors, and its reader if it is an id or a number."""
