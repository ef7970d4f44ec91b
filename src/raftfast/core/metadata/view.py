"""Queries on the cluster's metadata, and the read-only view that services get. Entries are applied in `state`."""

from collections.abc import Mapping
from dataclasses import replace
from types import MappingProxyType
from typing import Final

from raftfast.records import SLOTS, NodeRecord

from .members import ClusterMember, Ranges, record_of

ALL_SLOTS: Final = (1 << SLOTS) - 1
"""A number with one bit set for every slot."""


class Metadata:
    """The level, members, voters, slots and shards after some prefix of the log.

    Two values are equal if their levels and node lines are equal.
    """

    __slots__ = ("_epochs", "_level", "_nodes", "_voters")

    _nodes: Mapping[str, ClusterMember]
    _epochs: Mapping[str, int]
    _voters: frozenset[str]
    _level: int

    @property
    def level(self) -> int:
        """The level that the cluster has agreed on.

        It decides which entries, commands and stored forms may be used. It never falls.
        """
        return self._level

    @property
    def nodes(self) -> Mapping[str, ClusterMember]:
        """The members by id, in no particular order, for reading only."""
        return self._nodes

    @property
    def size(self) -> int:
        """The number of voters."""
        return len(self._voters)

    def voters(self) -> frozenset[str]:
        """Returns the ids of the voters in the applied state."""
        return self._voters

    def shard_of(self, node_id: str) -> str | None:
        """Returns the shard of a member, or None if the node is not a member."""
        member = self._nodes.get(node_id)
        return None if member is None else member.shard_id

    def shard_epoch(self, shard_id: str) -> int:
        """Returns the shard's epoch, or 0 if the shard has no members."""
        return self._epochs.get(shard_id, 0)

    def shard_members(self, shard_id: str) -> list[str]:
        """Returns the ids of a shard's members in ascending order."""
        return sorted(member.id for member in self._nodes.values() if member.shard_id == shard_id)

    def shard_ids(self) -> list[str]:
        """Returns the ids of all shards that have members, in ascending order."""
        return sorted(self._epochs)

    def is_primary(self, node_id: str) -> bool:
        """Returns whether the node is a member and a primary."""
        member = self._nodes.get(node_id)
        return member is not None and member.primary_id is None

    def primary_of(self, node_id: str) -> str | None:
        """Returns the primary of a replica, or None for any other node."""
        member = self._nodes.get(node_id)
        return None if member is None else member.primary_id

    def replicas_of(self, node_id: str) -> list[str]:
        """Returns the ids of a primary's replicas in ascending order."""
        return sorted(member.id for member in self._nodes.values() if member.primary_id == node_id)

    def slots_of(self, node_id: str) -> Ranges:
        """Returns a node's slots as ascending, maximal (first, last) pairs; empty if the node is not a member."""
        member = self._nodes.get(node_id)
        return () if member is None else member.slots

    def bits_of(self, node_id: str) -> int:
        """Returns a node's slots as a number with one bit per slot."""
        member = self._nodes.get(node_id)
        return 0 if member is None else member.slot_bits

    def owner_of(self, slot: int) -> str | None:
        """Returns the id of a slot's owner, or None. It searches all members."""
        bit = 1 << slot
        return next((member.id for member in self._nodes.values() if member.slot_bits & bit), None)

    def assigned_bits(self) -> int:
        """Returns all slots that have an owner, as a number with one bit per slot."""
        bits = 0
        for member in self._nodes.values():
            bits |= member.slot_bits
        return bits

    def assigned(self) -> int:
        """Returns the number of slots that have an owner."""
        return self.assigned_bits().bit_count()

    def covered(self) -> bool:
        """Returns whether every slot has an owner that is not failed (PROTOCOL 10)."""
        bits = 0
        for member in self._nodes.values():
            if not member.failed:
                bits |= member.slot_bits
        return bits == ALL_SLOTS

    def record(self, node_id: str, *, myself: str | None = None) -> NodeRecord:
        """Returns a member's node line as a value. The node `myself` gets the flag of that name.

        Connections are not part of the state, so `connected` is always true and the times are 0 (NODESCONF 2).
        """
        member = self._nodes[node_id]
        return record_of(member, self._epochs[member.shard_id], myself=node_id == myself)

    def records(self, myself: str | None = None) -> list[NodeRecord]:
        """Returns all node lines in ascending order of id."""
        return [self.record(node_id, myself=myself) for node_id in sorted(self._nodes)]

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Metadata):
            return NotImplemented
        return (self._nodes, self._epochs, self._level) == (other._nodes, other._epochs, other._level)

    def __repr__(self) -> str:
        kind = type(self).__name__
        return f"<{kind} of {len(self._nodes)} members, {self.size} voters, {self.assigned()} slots>"


class ClusterView(Metadata):
    """A read-only snapshot of the applied cluster metadata: `Node.cluster`.

    It does not change when more entries are applied; read `Node.cluster` again for newer metadata. Making one copies a
    single dictionary, or nothing if the state has not changed since the last one.
    """

    __slots__ = ("_shards", "_slots")

    def __init__(
        self,
        nodes: Mapping[str, ClusterMember],
        epochs: Mapping[str, int],
        voters: frozenset[str],
        level: int = 1,
    ) -> None:
        """Wraps the given values without copying them. The caller must not change them afterwards."""
        self._nodes = MappingProxyType(nodes)
        self._epochs = MappingProxyType(epochs)
        self._voters = voters
        self._level = level
        self._slots: Mapping[int, str] | None = None
        self._shards: Mapping[str, tuple[str, ...]] | None = None

    @property
    def slots(self) -> Mapping[int, str]:
        """The owner's id of each slot that has one, in ascending order of slot. `slots_of` returns ranges instead.

        The dictionary is built when this property is first read.
        """
        if self._slots is None:
            ranges = sorted((*pair, member.id) for member in self._nodes.values() for pair in member.slots)
            self._slots = MappingProxyType(
                {slot: owner for first, last, owner in ranges for slot in range(first, last + 1)}
            )
        return self._slots

    @property
    def shards(self) -> Mapping[str, tuple[str, ...]]:
        """The ids of each shard's nodes, by shard id. Both are in ascending order, but the primary comes first."""
        if self._shards is None:
            ranked = sorted(self._nodes.values(), key=lambda m: (m.shard_id, m.primary_id is not None, m.id))
            shards: dict[str, tuple[str, ...]] = {}
            for member in ranked:
                shards[member.shard_id] = (*shards.get(member.shard_id, ()), member.id)
            self._shards = MappingProxyType(shards)
        return self._shards


def one_shard(nodes: Mapping[str, ClusterMember], primary_id: str, shard_id: str, epoch: int) -> ClusterView:
    """Returns the same members as a single shard, in which `primary_id` owns all slots and the others replicate it."""
    members = {
        member.id: replace(member, shard_id=shard_id, primary_id=primary_id, slot_bits=0) for member in nodes.values()
    }
    members[primary_id] = replace(members[primary_id], primary_id=None, slot_bits=ALL_SLOTS, failed=False)
    return ClusterView(members, {shard_id: epoch}, frozenset(m.id for m in members.values() if m.voter))
