"""One class per type of cluster entry, and the conversion between entries and bytes.

This file knows only the form of entries. What an entry does to the state is in `state`. An *entry* is `<TYPE>` or
`<TYPE> <data>`. A *line* is an entry with its term in front (PROTOCOL 2).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import ClassVar, Final

from raftfast.errors import EntryError, ParseError
from raftfast.hot import nodesconf
from raftfast.messages import MAX_ENTRY_BYTES
from raftfast.records import SLOTS
from raftfast.version import since

from .lineage import STAMP_DIGITS

__all__ = [
    "MAX_TERMLESS_BYTES",
    "AddVoter",
    "DelVoter",
    "Entry",
    "Failover",
    "Level",
    "NodeFail",
    "NodeForget",
    "NodeInfo",
    "NodeJoin",
    "NodeRecover",
    "Noop",
    "SetReplicaOf",
    "SlotChange",
    "Stamp",
    "carries_commands",
    "opens_client",
    "parse_entry",
]

MAX_TERMLESS_BYTES: Final = MAX_ENTRY_BYTES - 21
"""The maximum length of an entry without its term, so that its line fits with any term of up to 20 digits."""

_MAX_U64: Final = (1 << 64) - 1
_ID = re.compile(rb"[0-9a-z]{40}")
_STAMP = re.compile(rb"[0-9a-f]{%d}" % STAMP_DIGITS)
_NUMBER = re.compile(rb"0|[1-9][0-9]{0,19}")
_RANGE = re.compile(rb"(0|[1-9][0-9]{0,4})(?:-(0|[1-9][0-9]{0,4}))?")
# Far above what any address needs, but short enough that a node line can still be read back (NODESCONF A).
_MAX_ADDRESS_BYTES: Final = 1 << 16


@dataclass(frozen=True, slots=True)
class Entry:
    """The base of all entries. An entry equals only entries of the same class with equal fields."""

    TYPE: ClassVar[bytes] = b""
    since: ClassVar[int] = 1
    """The level from which a leader appends entries of this type. Members below it can't read them (PROTOCOL 13)."""

    def _tokens(self) -> Iterable[str]:
        return ()

    def encode(self) -> bytes:
        """Returns the entry as bytes: `<TYPE>` or `<TYPE> <data>`.

        Raises EntryError if `parse_entry` would refuse the bytes or read a different entry from them.
        """
        text = " ".join((self.TYPE.decode("ascii"), *self._tokens()))
        entry = _bytes(text)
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
        """Returns a new stamp, given a new random id."""
        return cls(random_id[-STAMP_DIGITS:], revision)

    def _tokens(self) -> Iterable[str]:
        return (self.stamp, str(self.revision))


@dataclass(frozen=True, slots=True)
class NodeJoin(Entry):
    """A node becomes a member.

    It joins as a learner. `voter` is only true for a founder. `address` includes the shard-id.
    """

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

    def _tokens(self) -> Iterable[str]:
        return self.node_id, str(self.shard_epoch)


@dataclass(frozen=True, slots=True)
class _OneNode(Entry):
    """The base of entries whose only field is a node id."""

    node_id: str

    def _tokens(self) -> Iterable[str]:
        return (self.node_id,)


@dataclass(frozen=True, slots=True)
class AddVoter(_OneNode):
    """A learner becomes a voter."""

    TYPE: ClassVar[bytes] = b"ADD_VOTER"


@dataclass(frozen=True, slots=True)
class DelVoter(_OneNode):
    """A voter becomes a learner."""

    TYPE: ClassVar[bytes] = b"DEL_VOTER"


@dataclass(frozen=True, slots=True)
class NodeFail(_OneNode):
    """A member is marked as failed."""

    TYPE: ClassVar[bytes] = b"NODE_FAIL"


@dataclass(frozen=True, slots=True)
class NodeRecover(_OneNode):
    """A member is no longer marked as failed."""

    TYPE: ClassVar[bytes] = b"NODE_RECOVER"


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

    def _tokens(self) -> Iterable[str]:
        yield from (self.source_id or "-", str(self.source_epoch), self.target_id or "-", str(self.target_epoch))
        yield from (str(first) if first == last else f"{first}-{last}" for first, last in self.ranges)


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

    def _tokens(self) -> Iterable[str]:
        yield from (self.replica_id, self.source_shard, str(self.source_epoch))
        yield from (self.primary_id or "-", self.target_shard, str(self.target_epoch))


@dataclass(frozen=True, slots=True)
class Failover(Entry):
    """A replica takes its primary's place."""

    TYPE: ClassVar[bytes] = b"FAILOVER"
    replica_id: str
    primary_id: str
    shard_id: str
    shard_epoch: int

    def _tokens(self) -> Iterable[str]:
        return self.replica_id, self.primary_id, self.shard_id, str(self.shard_epoch)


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

    def _tokens(self) -> Iterable[str]:
        return (str(self.level),)


def parse_entry(entry: bytes) -> Entry:
    """Parses `<TYPE>` or `<TYPE> <data>`. The type may be in upper or lower case.

    Raises EntryError with the reason.
    """
    if len(entry) > MAX_TERMLESS_BYTES:
        raise EntryError(f"an entry of {len(entry)} bytes is longer than {MAX_TERMLESS_BYTES}")
    kind, _, data = entry.partition(b" ")
    return _parse(kind, data)


def carries_commands(entry: bytes) -> bool:
    """Returns whether an entry without its term carries a service's commands (APP, BATCH). `hot/batch` parses those."""
    return entry.startswith((b"APP", b"BATCH"))


def opens_client(entry: bytes) -> bool:
    """Returns whether an entry without its term is `APP <client-id>:0`, which opens a session."""
    return len(entry) == 46 and entry.startswith(b"APP ") and entry.endswith(b":0")


def _parse(kind: bytes, data: bytes) -> Entry:
    kind = kind.upper()
    reader = _READERS.get(kind)
    if reader is None:
        raise EntryError(f"unknown entry type {_show(kind)}")
    count, read = reader
    tokens = data.split(b" ") if data else []
    if kind == Stamp.TYPE and len(tokens) == 2 and _STAMP.fullmatch(tokens[0]):
        return Stamp(tokens[0].decode("ascii"), _number(tokens[1], "revision"))
    if len(tokens) < abs(count) or (count >= 0 and len(tokens) != count):
        raise EntryError(f"{_show(kind)} has {len(tokens)} fields, not {count if count >= 0 else f'{-count} or more'}")
    return read(tokens)


def _noop(tokens: list[bytes]) -> Entry:
    return Noop()


def _node_join(tokens: list[bytes]) -> Entry:
    node_id = _id(tokens[0], "node id")
    address = _address(tokens[1], with_shard=True)
    return NodeJoin(node_id, address, _word(tokens[2], b"voter", b"learner"))


def _node_info(tokens: list[bytes]) -> Entry:
    node_id = _id(tokens[0], "node id")
    address = _address(tokens[1], with_shard=False)
    # Like Valkey, ignore flags and fields that are not known, so that newer servers can add some.
    return NodeInfo(node_id, address, len(tokens) > 2 and b"nofailover" in tokens[2])


def _node_forget(tokens: list[bytes]) -> Entry:
    return NodeForget(_id(tokens[0], "node id"), _number(tokens[1], "shard epoch"))


def _one_node(make: Callable[[str], Entry]) -> Callable[[list[bytes]], Entry]:
    return lambda tokens: make(_id(tokens[0], "node id"))


def _slot_change(tokens: list[bytes]) -> Entry:
    source_id = _id_or_none(tokens[0], "source id")
    source_epoch = _number(tokens[1], "source epoch")
    target_id = _id_or_none(tokens[2], "target id")
    target_epoch = _number(tokens[3], "target epoch")
    return SlotChange(source_id, source_epoch, target_id, target_epoch, _ranges(tokens[4:]))


def _set_replica_of(tokens: list[bytes]) -> Entry:
    return SetReplicaOf(
        _id(tokens[0], "replica id"),
        _id(tokens[1], "source shard"),
        _number(tokens[2], "source epoch"),
        _id_or_none(tokens[3], "primary id"),
        _id(tokens[4], "target shard"),
        _number(tokens[5], "target epoch"),
    )


def _failover(tokens: list[bytes]) -> Entry:
    return Failover(
        _id(tokens[0], "replica id"),
        _id(tokens[1], "primary id"),
        _id(tokens[2], "shard id"),
        _number(tokens[3], "shard epoch"),
    )


def _level(tokens: list[bytes]) -> Entry:
    return Level(_number(tokens[0], "level"))


# A negative count means at least that many fields.
_READERS: dict[bytes, tuple[int, Callable[[list[bytes]], Entry]]] = {
    Noop.TYPE: (0, _noop),
    NodeJoin.TYPE: (3, _node_join),
    NodeForget.TYPE: (2, _node_forget),
    AddVoter.TYPE: (1, _one_node(AddVoter)),
    DelVoter.TYPE: (1, _one_node(DelVoter)),
    NodeFail.TYPE: (1, _one_node(NodeFail)),
    NodeRecover.TYPE: (1, _one_node(NodeRecover)),
    SlotChange.TYPE: (-5, _slot_change),
    SetReplicaOf.TYPE: (6, _set_replica_of),
    Failover.TYPE: (4, _failover),
    NodeInfo.TYPE: (-2, _node_info),
    Level.TYPE: (1, _level),
}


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


def _word(token: bytes, yes: bytes, no: bytes) -> bool:
    if token != yes and token != no:
        raise EntryError(f"{_show(token)} is neither {yes.decode()} nor {no.decode()}")
    return token == yes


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


def _bytes(text: str) -> bytes:
    try:
        return text.encode("utf-8", "surrogateescape")
    except UnicodeEncodeError:
        raise EntryError("the text cannot be encoded as UTF-8") from None


def _show(token: bytes) -> str:
    """Returns a token for an error message, shortened if it is long."""
    return repr(token if len(token) <= 48 else token[:45] + b"...")[1:]
