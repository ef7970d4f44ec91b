"""Checks that the calls which change a cluster were linearizable. The committed log gives their order.

A call lasts from the commit index at its start to the one at its end. The rules are:

1. The change of a successful call holds at some index during the call.
2. Each change in the log belongs to one call that lasted then, and no call has the same effect twice. A call with an
   unknown outcome lasts forever. One whose error says that it has no effect has none.
3. If a node refuses a call by its own state, the reason holds at some index while the call lasts.
4. A failover without force loses no write. It is not judged if the replica has lost its data in a restart, if the
   primary's process had a break of more than T / 3 or is down, or if a leader has made the same entry by itself.

Changes that nodes make by themselves are left out.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from raftfast.core.metadata.entries import (
    DelVoter,
    Entry,
    Failover,
    NodeFail,
    NodeForget,
    NodeInfo,
    SetReplicaOf,
    SlotChange,
    carries_commands,
    parse_entry,
)
from raftfast.core.metadata.state import ClusterState, VerdictKind
from raftfast.errors import RaftError
from raftfast.testing import BrokenInvariant

__all__ = ["ChangeCall", "Goal", "Loss", "check_history"]

_OWN_REFUSALS = ("already busy", "already unassigned", "no primary to fail over")


class Goal(NamedTuple):
    """One thing that a call asks for.

    | `kind` | `subject` | `value` |
    |---|---|---|
    | `owner` | a slot | the id of its owner, or None |
    | `primary` | a node | the node to replicate, or None to be a primary |
    | `nofailover`, `voter`, `member` | a node | whether that is true of it |
    """

    kind: str
    subject: int | str
    value: str | bool | None

    def holds(self, state: ClusterState) -> bool:
        """Returns whether the goal is reached in this state."""
        if isinstance(self.subject, int):
            return state.owner_of(self.subject) == self.value
        node = state.nodes.get(self.subject)
        if node is None:
            return self.kind in ("voter", "member") and not self.value
        if self.kind == "primary":
            return node.primary_id == (state.primary_of(str(self.value)) or self.value)
        return {"nofailover": node.nofailover, "voter": node.voter, "member": True}[self.kind] == self.value


class Loss(NamedTuple):
    """How many writes of the old primary the replica lacked when a FAILOVER was committed.

    `reliable_since` is the position of the first call after which the replica ran without a restart, and the primary
    without a long break.
    """

    writes: int
    reliable_since: int


@dataclass(eq=False)
class ChangeCall:
    """One call. `began`, `ended` and `returned` are commit indexes.

    `ended` is infinite while the call may still take effect. After `returned`, it makes no new entry.
    """

    name: str
    node: int
    goals: tuple[Goal, ...]
    began: int
    ended: float = inf
    error: RaftError | None = None
    returned: float = inf
    effects: set[Goal] = field(default_factory=set)

    @property
    def has_succeeded(self) -> bool:
        """Whether the call has returned without an error."""
        return self.error is None and self.ended != inf

    def __str__(self) -> str:
        goals = ", ".join(f"{goal.kind} of {goal.subject!s:.8} = {goal.value!s:.8}" for goal in self.goals)
        return f"{self.name} ({goals}) on n{self.node}, from index {self.began} to {self.ended}"


def check_history(
    calls: Sequence[ChangeCall],
    log: Sequence[bytes],
    losses: Mapping[int, Loss],
    by_leaders: Container[bytes] = (),
    replacements: Container[tuple[int, int]] = (),
) -> Counter[str]:
    """Raises BrokenInvariant if the calls break a rule.

    `log` has the committed lines by index. `losses` has the index of each FAILOVER whose two servers were running.
    `by_leaders` has the entries that leaders have made by themselves. `replacements` has the term and index of each
    entry by which a leader has removed a silent voter.
    Returns how many failovers were "judged", and how many were not for each reason.
    """
    indexes = [0]
    states = [ClusterState()]
    own_changes = _OwnChanges()
    failovers = Counter[str]()

    def states_between(first: float, last: float) -> list[ClusterState]:
        return states[bisect_right(indexes, first) - 1 : bisect_right(indexes, last)]

    for index, line in enumerate(log[1:], 1):
        term, raw = line.split(b" ", 1)
        if carries_commands(raw):
            continue
        entry = parse_entry(raw)
        before = states[-1]
        after = before.copy()
        if after.apply(index, entry).kind is not VerdictKind.VALID:
            continue
        if isinstance(entry, Failover) and raw in by_leaders:
            failovers["by the leader"] += 1
        elif isinstance(entry, Failover):
            failovers[_check_failover(entry, index, calls, states_between, losses.get(index))] += 1
        indexes.append(index)
        states.append(after)
        if own_changes.includes(int(term), entry, before, after) or (int(term), index) in replacements:
            continue
        lasting = [call for call in calls if _may_take_effect_at(call, index)]
        for effect in _effects(entry, before, after):
            _find_cause(effect, index, before, lasting)
    for call in calls:
        _check_answer(call, states_between(call.began, call.ended))
    return failovers


def _check_failover(
    entry: Failover,
    index: int,
    calls: Sequence[ChangeCall],
    states_between: Callable[[float, float], list[ClusterState]],
    loss: Loss | None,
) -> str:
    """Raises BrokenInvariant if the failover lost writes. Returns "judged", or the reason why it may lose some."""
    causes = {
        position: call
        for position, call in enumerate(calls)
        if call.name.startswith("failover")
        and call.goals[0].subject == entry.replica_id
        and _may_take_effect_at(call, index)
        and any(_is_due(entry, state) for state in states_between(call.began, call.returned))
    }
    if not causes:
        return "by the leader"
    if any(call.name == "failover by force" for call in causes.values()):
        return "by force"
    if loss is None or min(causes) < loss.reliable_since:
        return "a process was interrupted"
    if loss.writes:
        raise BrokenInvariant(f"the failover at index {index} lost {loss.writes} writes")
    return "judged"


def _is_due(entry: Failover, state: ClusterState) -> bool:
    """Returns whether a call of the replica makes this entry in this state."""
    is_replica = state.primary_of(entry.replica_id) == entry.primary_id
    return is_replica and state.shard_epoch(entry.shard_id) == entry.shard_epoch


def _may_take_effect_at(call: ChangeCall, index: int) -> bool:
    # `forget` takes the vote first, and may be refused afterwards (PROTOCOL 8).
    may_take_effect = call.error is None or call.error.may_take_effect or call.name == "forget"
    return may_take_effect and call.began < index <= call.ended


def _effects(entry: Entry, before: ClusterState, after: ClusterState) -> Iterator[Goal]:
    """Yields what an entry has changed."""
    if isinstance(entry, SlotChange):
        slots = (slot for first, last in entry.ranges for slot in range(first, last + 1))
        yield from (Goal("owner", slot, entry.target_id) for slot in slots if before.owner_of(slot) != entry.target_id)
    elif isinstance(entry, Failover):
        yield Goal("primary", entry.replica_id, None)
    elif isinstance(entry, SetReplicaOf):
        yield Goal("primary", entry.replica_id, after.primary_of(entry.replica_id))
    elif isinstance(entry, NodeInfo) and before.nodes[entry.node_id].nofailover != entry.nofailover:
        yield Goal("nofailover", entry.node_id, entry.nofailover)
    elif isinstance(entry, DelVoter):
        yield Goal("voter", entry.node_id, False)
    elif isinstance(entry, NodeForget):
        yield Goal("member", entry.node_id, False)


def _find_cause(effect: Goal, index: int, before: ClusterState, lasting: Sequence[ChangeCall]) -> None:
    """Gives an effect to the call that ends first among those that can have caused it."""
    if effect.kind == "voter" and any(Goal("member", effect.subject, False) in call.goals for call in lasting):
        return
    causes = [call for call in lasting if _is_open(call, effect) and _asks_for(call, effect, before)]
    if not causes:
        what = f"{effect.kind} of {effect.subject!s:.8} = {effect.value!s:.8}"
        raise BrokenInvariant(f"entry {index} sets {what}, but no call may have that effect there")
    min(causes, key=lambda call: call.ended).effects.add(effect)


def _is_open(call: ChangeCall, effect: Goal) -> bool:
    # `replicate` moves a replica of its node again if another call has brought that replica back meanwhile.
    return effect not in call.effects or (call.name == "replicate" and effect.subject != call.goals[0].subject)


def _asks_for(call: ChangeCall, effect: Goal, before: ClusterState) -> bool:
    if effect.kind != "primary" or effect.value is None:
        return effect in call.goals
    # A node that becomes a replica moves its own replicas first. The primary that it named may be a replica by now.
    _, subject, value = call.goals[0]
    is_mover = subject in (effect.subject, before.primary_of(str(effect.subject)))
    return call.name == "replicate" and is_mover and effect.value == (before.primary_of(str(value)) or value)


def _check_answer(call: ChangeCall, states: Sequence[ClusterState]) -> None:
    """Checks a success or a refusal against the states while the call lasted."""
    if call.has_succeeded and not all(any(map(goal.holds, states)) for goal in call.goals):
        raise BrokenInvariant(f"{call} succeeded, but what it asked for never held then")
    is_own_refusal = any(reason in str(call.error) for reason in _OWN_REFUSALS)
    if is_own_refusal and not any(_is_refused(call, goal, state) for goal in call.goals for state in states):
        raise BrokenInvariant(f"{call} was refused, but the reason never held then: {call.error}")


def _is_refused(call: ChangeCall, goal: Goal, state: ClusterState) -> bool:
    if call.name == "add_slots":
        return state.owner_of(int(goal.subject)) not in (None, goal.value)
    return goal.holds(state)


class _OwnChanges:
    """Recognizes the entries that nodes may have made by themselves."""

    def __init__(self) -> None:
        self._term = 0
        self._failed_members: set[str] = set()
        """The nodes that were marked as failed at some time in this term."""
        self._failed_before: set[str] = set()
        """The same for the term before. A new leader may act before it has applied all of that."""
        self._emptied: set[str | None] = set()
        """The shards whose last slot went to another one."""

    def includes(self, term: int, entry: Entry, before: ClusterState, after: ClusterState) -> bool:
        """Takes the next entry that has an effect, and returns whether it is such an entry."""
        if term != self._term:
            self._term = term
            self._failed_before = self._failed_members
            self._failed_members = {node.id for node in before.nodes.values() if node.failed}
        if isinstance(entry, NodeFail):
            self._failed_members.add(entry.node_id)
        if isinstance(entry, SlotChange) and entry.source_id and entry.target_id and not after.bits_of(entry.source_id):
            self._emptied.add(after.shard_of(entry.source_id))
        if isinstance(entry, Failover):
            return entry.primary_id in self._failed_members | self._failed_before
        if isinstance(entry, (DelVoter, NodeForget)):
            return entry.node_id in self._failed_members | self._failed_before
        return isinstance(entry, SetReplicaOf) and entry.primary_id is not None and entry.source_shard in self._emptied
