"""Second implementations of some rules, independent of the members' code: the expected effect of committed entries.

Each oracle gets every committed entry once, in order. It raises only `BrokenInvariant`, and knows nothing about nodes,
disks or links.
"""

from __future__ import annotations

from collections import OrderedDict

from raftfast.core.metadata.entries import Entry, Failover, NodeJoin, SetReplicaOf, SlotChange
from raftfast.core.metadata.state import ClusterState
from raftfast.testing import BrokenInvariant

_Shard = frozenset[tuple[str, str | None]]
"""The members of a shard, each with the id of its primary, or None if it is a primary."""


class SessionOracle:
    """Tracks which sessions are open, with unlimited memory (PROTOCOL 6.3). No session opens twice."""

    def __init__(self, max_sessions: int) -> None:
        self.max_sessions = max_sessions
        self.open: OrderedDict[bytes, None] = OrderedDict()
        self._closed: set[bytes] = set()
        self._stamps: dict[bytes, int] = {}
        self._floor = 0

    def learn(self, line: bytes, index: int) -> None:
        """Records a committed entry of commands: `<term> <TYPE> <identity> ...`."""
        client, _, sequence = line.split(b" ", 3)[2].partition(b":")
        if client in self.open and int(sequence) == (1 << 64) - 1:
            self._close_for_good(client)
        elif client in self.open:
            self.open.move_to_end(client)
            self._note_stamp(client, index)
        elif sequence == b"0":
            self._note_stamp(client, index)
            self._open_once(client, index)

    def _note_stamp(self, client: bytes, index: int) -> None:
        """A stamp counts from the first entry of its client that is above it, as it would for a late opening."""
        stamp = int(client[:16], 16)
        self._stamps[client] = stamp if stamp < index else 0

    def _open_once(self, client: bytes, index: int) -> None:
        if self._stamps[client] < self._floor:
            return
        if client in self._closed:
            raise BrokenInvariant(f"entry {index} opens the session {client!r} a second time")
        self.open[client] = None
        if len(self.open) > self.max_sessions:
            self._close_for_good(next(iter(self.open)))

    def _close_for_good(self, client: bytes) -> None:
        del self.open[client]
        self._closed.add(client)
        self._floor = max(self._floor, self._stamps[client] + 1)


class ShardOracle:
    """Checks how committed entries may change shards, their epochs and slots (PROTOCOL 10)."""

    def __init__(self) -> None:
        self._shards: dict[str, _Shard] = {}
        self._epochs: dict[str, int] = {}
        self._slots: dict[str, int] = {}

    def learn(self, index: int, entry: Entry, state: ClusterState) -> None:
        """Checks the entry at `index`, which took effect; `state` is the state after it."""
        shards: dict[str, _Shard] = {}
        for member in state.nodes.values():
            shards[member.shard_id] = shards.get(member.shard_id, frozenset()) | {(member.id, member.primary_id)}
        epochs = {shard: state.shard_epoch(shard) for shard in shards}
        slots = {member.id: member.slot_bits for member in state.nodes.values()}
        try:
            self._check_shards(entry, shards, epochs)
            self._check_slots(entry, slots)
        except BrokenInvariant as error:
            raise BrokenInvariant(f"entry {index}, {entry.encode()[:120]!r}: {error}") from None
        self._shards = shards
        self._epochs = epochs
        self._slots = slots

    def _check_shards(self, entry: Entry, shards: dict[str, _Shard], epochs: dict[str, int]) -> None:
        joins = isinstance(entry, NodeJoin)
        for shard, now in shards.items():
            before = self._shards.get(shard)
            primaries = _primaries(now)
            # A joining node keeps the shard of its earlier life, so it may become a second primary there.
            if not primaries or (primaries > 1 and not joins and (before is None or primaries > _primaries(before))):
                raise BrokenInvariant(f"the shard {shard} has {primaries} primaries")
            grown = epochs[shard] - self._epochs.get(shard, epochs[shard])
            if isinstance(entry, SetReplicaOf) and before == now and grown == 1:
                continue  # it repeats what holds already, and counts like a change, as in Valkey
            if grown != (before is not None and before != now and not joins):
                raise BrokenInvariant(f"the epoch of the shard {shard} grew by {grown}")
        for shard, epoch in _named_epochs(entry):
            if self._epochs.get(shard, 0) not in (0, epoch):
                raise BrokenInvariant(
                    f"the entry is stale, but took effect: the shard {shard} was at epoch {self._epochs[shard]}"
                )

    def _check_slots(self, entry: Entry, slots: dict[str, int]) -> None:
        before = _union(self._slots)
        after = _union(slots)
        if before != after and not isinstance(entry, SlotChange):
            raise BrokenInvariant("this entry must not change the owners of slots")
        if isinstance(entry, Failover) and slots[entry.replica_id] != self._slots.get(entry.primary_id, 0):
            raise BrokenInvariant("the new primary did not get exactly the slots of the old one")


def _primaries(shard: _Shard) -> int:
    return sum(primary_id is None for _, primary_id in shard)


def _named_epochs(entry: Entry) -> tuple[tuple[str, int], ...]:
    if isinstance(entry, Failover):
        return ((entry.shard_id, entry.shard_epoch),)
    if isinstance(entry, SetReplicaOf):
        return ((entry.source_shard, entry.source_epoch), (entry.target_shard, entry.target_epoch))
    return ()


def _union(slots: dict[str, int]) -> int:
    bits = 0
    for owned in slots.values():
        if bits & owned:
            raise BrokenInvariant("a slot has two owners")
        bits |= owned
    return bits
