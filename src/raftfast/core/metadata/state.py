"""The cluster state that the applied entries produce: members, voters, slots and shards.

It is deterministic: equal states and equal entries give equal states on every member (PROTOCOL 5.5). It does not know
who leads, which nodes are linked, which node this is, or what time it is. `APP` entries are not handled here, but by
the state machine and `sessions`. The state is empty at index 0. The founder becomes a member by its own NODE_JOIN.
"""

import enum
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Any, Final

from raftfast.errors import Conflict, EntryError, ParseError, Rejected
from raftfast.hot import nodesconf
from raftfast.records import Address, NodeRecord

from .entries import (
    AddVoter,
    DelVoter,
    Entry,
    Failover,
    Level,
    NodeFail,
    NodeForget,
    NodeInfo,
    NodeJoin,
    NodeRecover,
    Noop,
    SetReplicaOf,
    SlotChange,
    Stamp,
)
from .lineage import Lineage
from .members import ClusterMember, bits_of, canonical_address, frozen, member_of, ranges_of
from .view import ALL_SLOTS, ClusterView, Metadata

_MAX_U64: Final = (1 << 64) - 1


class VerdictKind(enum.Enum):
    """The outcome of checking an entry (PROTOCOL 6.4, 6.5)."""

    VALID = "valid"
    HOLDS = "holds"
    CONFLICT = "conflict"
    REJECTED = "rejected"


@dataclass(frozen=True, slots=True)
class Verdict:
    """The outcome of checking an entry, and the reason.

    - VALID: the entry changes the state as it says. (A NOOP changes nothing.)
    - HOLDS: the state is already as the entry says. This is a success that changes nothing.
    - CONFLICT: a shard has changed since the entry was made. It may be proposed again.
    - REJECTED: the entry is refused for good.
    """

    kind: VerdictKind
    reason: str = ""

    @property
    def success(self) -> bool:
        return self.kind is VerdictKind.VALID or self.kind is VerdictKind.HOLDS

    @property
    def error(self) -> Rejected | None:
        if self.success:
            return None
        return Conflict(self.reason) if self.kind is VerdictKind.CONFLICT else Rejected(self.reason)


VALID: Final = Verdict(VerdictKind.VALID)
HOLDS: Final = Verdict(VerdictKind.HOLDS)


@dataclass(frozen=True, slots=True)
class _Effect:
    """The effect of a valid entry. `members` are new or replaced. Each `bumped` shard gets its epoch plus one."""

    members: tuple[ClusterMember, ...] = ()
    forgotten: str | None = None
    bumped: Mapping[str, int] = field(default_factory=dict)
    level: int | None = None
    stamp: str | None = None


class ClusterState(Metadata):
    """The cluster's metadata after some prefix of the log.

    Invariants:
    1. each member is stored under its own id;
    2. no slot has two owners;
    3. a replica's primary is a member, a primary, and in the same shard;
    4. exactly the shards that have members have an epoch;
    5. `_voters` are the members whose `voter` is true.

    Two states are equal if their levels and node lines are equal.
    """

    __slots__ = ("_view", "lineage")

    _nodes: dict[str, ClusterMember]
    _epochs: dict[str, int]

    def __init__(self) -> None:
        self._nodes = {}
        self._epochs = {}  # replaced, never changed, because views share it
        self._voters = frozenset()
        self._level = 1
        self._view: ClusterView | None = None
        self.lineage = Lineage()

    def view(self) -> ClusterView:
        """Returns a read-only view of the current state. It copies a dictionary if the state has changed."""
        if self._view is None:
            self._view = ClusterView(self._nodes.copy(), self._epochs, self._voters, self._level)
        return self._view

    def is_stale_epoch(self, shard_id: str, epoch: int) -> bool:
        """Returns whether an entry made for this epoch of the shard is too late (NODESCONF 1.7)."""
        return self._epochs.get(shard_id, 0) not in (0, epoch)

    def check(self, entry: Entry) -> Verdict:
        """Returns whether a leader may append the entry after the founders' joins, and the reason if not.

        `apply` accepts these entries, and some others that Valkey's leaders append.
        """
        outcome = self._rule(0, entry)
        if isinstance(outcome, Verdict):
            return outcome
        objection = _objection(self, entry)
        return _rejected(objection) if objection else VALID

    def check_epochs(self, entry: Entry) -> Verdict:
        """Returns whether all members would have the same epochs after the entry. A leader asks this before `check`.

        A FAILOVER or SET_REPLICA_OF sets the epochs to those of the entry plus one. raftfast 0.19 counts from its own.
        """
        if isinstance(entry, Failover):
            named = [(entry.shard_id, entry.shard_epoch)]
        elif isinstance(entry, SetReplicaOf):
            named = [(entry.source_shard, entry.source_epoch), (entry.target_shard, entry.target_epoch)]
        else:
            return VALID
        for shard_id, epoch in named:
            if self.shard_epoch(shard_id) != epoch:
                return _conflict(self, shard_id, epoch)
        return _rejected(f"node {entry.replica_id} is a primary already") if self.check(entry) is HOLDS else VALID

    def apply(self, index: int, entry: Entry) -> Verdict:
        """Applies the entry committed at `index`. It changes nothing unless the result is VALID."""
        outcome = self._rule(index, entry)
        if isinstance(outcome, Verdict):
            return outcome
        self._apply_change(index, outcome)
        return VALID

    def copy(self) -> ClusterState:
        other = ClusterState()
        other._nodes = self._nodes.copy()
        other._epochs = self._epochs.copy()
        other._voters = self._voters
        other._level = self._level
        other.lineage = self.lineage
        return other

    def _rule(self, index: int, entry: Entry) -> _Effect | Verdict:
        if isinstance(entry, NodeJoin) and entry.voter and index != len(self._voters) + 1:
            # not a founder's join, so it adds a learner; `consensus.voters` has the same rule
            entry = replace(entry, voter=False)
        try:
            return _RULES[type(entry)](self, entry)
        except Rejected as error:
            return _rejected(str(error))

    def _apply_change(self, index: int, change: _Effect) -> None:
        """Applies a change. This is the only place where the state changes."""
        self._view = None
        self._level = change.level or self._level
        if change.stamp is not None:
            self.lineage = self.lineage.with_stamp(index, change.stamp)
        before = [self._nodes.get(member.id) for member in change.members]
        for member in change.members:
            self._nodes[member.id] = member
        if change.forgotten is not None:
            del self._nodes[change.forgotten]
            if change.forgotten in self._voters:
                self._voters -= {change.forgotten}
        if change.bumped or None in before:
            epochs = self._epochs = self._epochs.copy()
            for member in change.members:
                epochs.setdefault(member.shard_id, 0)
            for shard, epoch in change.bumped.items():
                epochs[shard] = min(epoch + 1, _MAX_U64)
            for shard in {*change.bumped, *(member.shard_id for member in before if member is not None)}:
                if all(member.shard_id != shard for member in self._nodes.values()):
                    del epochs[shard]
        # Keep the same set unless a vote changes: slots and flags change often, votes rarely.
        if any(old is None or old.voter != new.voter for old, new in zip(before, change.members, strict=True)):
            self._voters = frozenset(member.id for member in self._nodes.values() if member.voter)

    @classmethod
    def from_records(cls, records: Iterable[NodeRecord], level: int = 1, stamps: str = "") -> ClusterState:
        """Returns a new state of a level from node lines in any order. `stamps` is the text of its lineage.

        The flag `myself`, times, links and open slots are ignored. Raises EntryError for lines that no valid state can
        produce.
        """
        state = cls()
        state._level = level
        state.lineage = Lineage.parse(stamps)
        lines = list(records)
        for record in lines:
            if record.id in state._nodes:
                raise EntryError(f"node {record.id} has two lines")
            state._nodes[record.id] = member_of(record)
        owned = 0
        for member in list(state._nodes.values()):
            if owned & member.slot_bits:
                slot = ranges_of(owned & member.slot_bits)[0][0]
                raise EntryError(f"slot {slot} of node {member.id} is also on another node's line")
            owned |= member.slot_bits
            if member.primary_id is not None:
                if not state.is_primary(member.primary_id):
                    raise EntryError(f"node {member.id} is a replica of {member.primary_id}, which is not a primary")
                state._nodes[member.id] = replace(member, shard_id=state._nodes[member.primary_id].shard_id)
        # Only primaries' lines count: a replica's line shows its primary's epoch, and a parsed one shows none.
        epochs = dict.fromkeys((member.shard_id for member in state._nodes.values()), 0)
        for record in lines:
            if record.primary_id is None:
                shard = record.aux["shard-id"]
                epochs[shard] = max(epochs[shard], record.epoch)
        state._epochs = epochs
        state._voters = frozenset(member.id for member in state._nodes.values() if member.voter)
        return state


# The rules: one function per entry type. Each returns the change or why nothing changes, or raises Rejected. All check
# in the same order. First comes whether the entry already holds: that is a success, so a proposal may be sent twice.
# Then come whether the nodes are known, whether the shards' epochs are current, and everything else. Because of this
# order, a refusal caused by a changed shard is a conflict, which may be retried.


def _stamp(state: ClusterState, entry: Stamp) -> _Effect | Verdict:
    return _Effect(stamp=entry.stamp) if state.level >= entry.since else _rejected(f"stamps need level {entry.since}")


def _node_join(state: ClusterState, entry: NodeJoin) -> _Effect | Verdict:
    # PROTOCOL 10: a NODE_JOIN of a known node changes its address, but never takes its vote away. Only founders join as
    # voters.
    address, shard_id = _parse_stored_address(entry.address)
    known = state._nodes.get(entry.node_id)
    if known is not None:
        joined = replace(known, address=address, voter=known.voter or entry.voter)
        return HOLDS if joined == known else _Effect((joined,))
    if shard_id is None:
        return _rejected(f"the address of node {entry.node_id} lacks its shard-id")
    return _Effect((ClusterMember(entry.node_id, address, shard_id, voter=entry.voter),))


def _node_forget(state: ClusterState, entry: NodeForget) -> _Effect | Verdict:
    member = state._nodes.get(entry.node_id)
    if member is None:
        return HOLDS
    if state.is_stale_epoch(member.shard_id, entry.shard_epoch):
        return _conflict(state, member.shard_id, entry.shard_epoch)
    if member.slot_bits:
        return _rejected(f"node {member.id} has slots")
    if state.replicas_of(member.id):
        return _rejected(f"node {member.id} has replicas")
    return _Effect(forgotten=member.id, bumped={member.shard_id: state.shard_epoch(member.shard_id)})


def _add_voter(state: ClusterState, entry: AddVoter) -> _Effect | Verdict:
    member = _known(state, entry.node_id)
    return HOLDS if member.voter else _Effect((replace(member, voter=True),))


def _del_voter(state: ClusterState, entry: DelVoter) -> _Effect | Verdict:
    member = state._nodes.get(entry.node_id)
    if member is None or not member.voter:
        return HOLDS
    if len(state._voters) == 1:
        return _rejected(f"node {member.id} is the last voter")
    return _Effect((replace(member, voter=False),))


def _slot_change(state: ClusterState, entry: SlotChange) -> _Effect | Verdict:
    wanted = bits_of(entry.ranges)
    target = None if entry.target_id is None else _known(state, entry.target_id)
    owned_by_target = state.assigned_bits() ^ ALL_SLOTS if target is None else target.slot_bits
    if wanted & ~owned_by_target == 0:
        return HOLDS
    source = state._nodes.get(entry.source_id or "")
    for side, epoch in ((source, entry.source_epoch), (target, entry.target_epoch)):
        if side is not None and state.is_stale_epoch(side.shard_id, epoch):
            return _conflict(state, side.shard_id, epoch)
    if target is not None and not target.is_primary:
        return _rejected(f"node {target.id} is a replica")
    # Like Valkey, take each slot from its owner, whoever that is.
    changed = [
        replace(member, slot_bits=member.slot_bits & ~wanted)
        for member in state._nodes.values()
        if member.slot_bits & wanted and member is not target
    ]
    if target is not None:
        changed.append(replace(target, slot_bits=target.slot_bits | wanted))
    return _Effect(tuple(changed))


def _set_replica_of(state: ClusterState, entry: SetReplicaOf) -> _Effect | Verdict:
    replica = _known(state, entry.replica_id)
    primary = None
    if entry.primary_id is not None:
        primary = _known(state, entry.primary_id)
        primary = state._nodes.get(primary.primary_id or "", primary)  # it may have failed over by now
    primary_id = None if primary is None else primary.id
    holds = replica.primary_id == primary_id and replica.shard_id == entry.target_shard
    for shard_id, epoch in ((entry.source_shard, entry.source_epoch), (entry.target_shard, entry.target_epoch)):
        if state.is_stale_epoch(shard_id, epoch):
            return HOLDS if holds else _conflict(state, shard_id, epoch)
    if holds and primary is None:
        return HOLDS
    # As in Valkey, an entry that names a primary raises the epochs even if it changes nothing else.
    if entry.source_shard not in state._epochs:
        # The entry that took its last member has raised its epoch. A server remembers that, and finds this one late.
        return _rejected(f"node {replica.id} is not in the shard {entry.source_shard}")
    moved = [replica]
    if primary is None:
        if replica.is_primary:
            return _rejected(f"node {replica.id} is a primary already")
    else:
        if primary.shard_id != entry.target_shard:
            return _rejected(f"node {primary.id} is not in the shard {entry.target_shard}")
        if primary.id == replica.id:
            return _rejected(f"node {replica.id} cannot replicate itself")
        if replica.slot_bits:
            return _rejected(f"node {replica.id} has slots")
        moved += [member for member in state._nodes.values() if member.primary_id == replica.id]
    changed = tuple(replace(member, primary_id=primary_id, shard_id=entry.target_shard) for member in moved)
    return _Effect(changed, bumped={entry.source_shard: entry.source_epoch, entry.target_shard: entry.target_epoch})


def _failover(state: ClusterState, entry: Failover) -> _Effect | Verdict:
    old = _known(state, entry.primary_id)
    replica = _known(state, entry.replica_id)
    if replica.is_primary and replica.shard_id == entry.shard_id and old.primary_id == replica.id:
        return HOLDS
    if state.is_stale_epoch(entry.shard_id, entry.shard_epoch):
        return _conflict(state, entry.shard_id, entry.shard_epoch)
    if replica.primary_id != old.id:
        return _rejected(f"node {replica.id} is not a replica of {old.id}")
    if replica.shard_id != entry.shard_id:
        return _rejected(f"node {replica.id} is not in the shard {entry.shard_id}")
    siblings = (m for m in state._nodes.values() if m.primary_id == old.id and m.id != replica.id)
    changed = (
        replace(replica, primary_id=None, slot_bits=replica.slot_bits | old.slot_bits),
        replace(old, primary_id=replica.id, slot_bits=0),
        *(replace(sibling, primary_id=replica.id) for sibling in siblings),
    )
    return _Effect(changed, bumped={entry.shard_id: entry.shard_epoch})


def _node_info(state: ClusterState, entry: NodeInfo) -> _Effect | Verdict:
    member = _known(state, entry.node_id)
    # The shard stays, but the whole address is replaced: fields that the entry lacks are dropped (NODESCONF 1.2).
    changed = replace(member, address=_parse_stored_address(entry.address)[0], nofailover=entry.nofailover)
    return HOLDS if changed == member else _Effect((changed,))


def _fail_or_recover(state: ClusterState, entry: NodeFail | NodeRecover) -> _Effect | Verdict:
    member = _known(state, entry.node_id)
    failed = isinstance(entry, NodeFail)
    return HOLDS if member.failed == failed else _Effect((replace(member, failed=failed),))


def _level(state: ClusterState, entry: Level) -> _Effect | Verdict:
    return _Effect(level=entry.level) if entry.level > state.level else HOLDS


_RULES: dict[type[Entry], Callable[[ClusterState, Any], _Effect | Verdict]] = {
    Noop: lambda state, entry: _Effect(),
    Stamp: _stamp,
    NodeJoin: _node_join,
    NodeForget: _node_forget,
    AddVoter: _add_voter,
    DelVoter: _del_voter,
    SlotChange: _slot_change,
    SetReplicaOf: _set_replica_of,
    Failover: _failover,
    NodeInfo: _node_info,
    NodeFail: _fail_or_recover,
    NodeRecover: _fail_or_recover,
    Level: _level,
}


def _objection(state: ClusterState, entry: Entry) -> str:
    """Returns why a leader must not append an entry that would take effect; empty if it may.

    Leaders of Valkey append such entries, so all members apply them.
    """
    if isinstance(entry, NodeForget) and state._voters == {entry.node_id}:
        return f"node {entry.node_id} is the last voter"
    if isinstance(entry, NodeJoin) and entry.voter and entry.node_id not in state._nodes:
        return "only founders join as voters"  # a server would make it a voter, and we a learner
    if isinstance(entry, SetReplicaOf) and state.shard_of(entry.replica_id) != entry.source_shard:
        return f"node {entry.replica_id} is not in the shard {entry.source_shard}"
    if isinstance(entry, SetReplicaOf) and entry.primary_id is None and entry.target_shard in state._epochs:
        return f"the shard {entry.target_shard} has members"  # so it has a primary already (NODESCONF 3.3)
    if isinstance(entry, SlotChange) and entry.source_id is not None and entry.source_id not in state._nodes:
        return f"node {entry.source_id} is not known"
    if isinstance(entry, SlotChange):  # a claim that is out of date could take another node's slots
        owned = state.assigned_bits() ^ ALL_SLOTS if entry.source_id is None else state.bits_of(entry.source_id)
        if missing := bits_of(entry.ranges) & ~owned:
            slot = ranges_of(missing)[0][0]
            return f"slot {slot} {'has an owner' if entry.source_id is None else f'is not owned by {entry.source_id}'}"
    return ""


def _rejected(reason: str) -> Verdict:
    return Verdict(VerdictKind.REJECTED, reason)


def _known(state: ClusterState, node_id: str) -> ClusterMember:
    if node_id not in state._nodes:
        raise Rejected(f"node {node_id} is not known")
    return state._nodes[node_id]


def _conflict(state: ClusterState, shard_id: str, epoch: int) -> Verdict:
    reason = f"the shard {shard_id} is at epoch {state.shard_epoch(shard_id)}, not {epoch}"
    return Verdict(VerdictKind.CONFLICT, reason)


@lru_cache(maxsize=1024)
def _parse_stored_address(text: str) -> tuple[Address, str | None]:
    """Returns an entry's address in its stored form, and its shard-id. Cached: entries are checked more than once."""
    try:
        address, shard_id = canonical_address(nodesconf.parse_address(text))
        return frozen(address), shard_id
    except (ParseError, EntryError) as error:
        raise Rejected(f"bad address: {error}") from error
