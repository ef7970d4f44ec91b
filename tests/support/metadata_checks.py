"""Checks the numbered invariants in the docstrings of `ClusterState` and `SessionTable`."""

from __future__ import annotations

from raftfast.core.metadata.sessions import Sessions
from raftfast.core.metadata.state import ClusterState
from raftfast.core.metadata.view import ALL_SLOTS
from raftfast.errors import InvariantViolation

_ID_LENGTH = 40


def verify_state(state: ClusterState) -> None:
    """Raises InvariantViolation for the first numbered invariant that is broken."""
    owned = 0
    for node_id, member in state._nodes.items():
        if member.id != node_id or len(node_id) != _ID_LENGTH:
            raise InvariantViolation(f"1: {member.id} is stored under {node_id}")
        if owned & member.slot_bits or member.slot_bits & ~ALL_SLOTS:
            raise InvariantViolation(f"2: {node_id} owns slots of another node, or slots that do not exist")
        owned |= member.slot_bits
        primary = member.primary_id
        if primary is not None and not (state.is_primary(primary) and state.shard_of(primary) == member.shard_id):
            raise InvariantViolation(f"3: {node_id} is a replica of {primary}, which is not its primary")
    if set(state._epochs) != {member.shard_id for member in state._nodes.values()}:
        raise InvariantViolation("4: the shards with an epoch are not the shards with members")
    if state._voters != {member.id for member in state._nodes.values() if member.voter}:
        raise InvariantViolation("5: the voters do not match the members' voter flags")


def verify_sessions(table: Sessions) -> None:
    """Raises InvariantViolation for the first numbered invariant that is broken."""
    before = -1
    for client_id, session in table._sessions.items():
        if session.last_index <= before:
            raise InvariantViolation(f"1: {client_id} is out of order")
        before = session.last_index
        applied = session.applied
        if not applied & 1 or applied >> table._window or applied.bit_length() > session.greatest + 1:
            raise InvariantViolation(f"3: {client_id} has applied {applied:x} at {session.greatest}")
        size = 0
        for sequence, result in session.results.items():
            age = session.greatest - sequence
            if age < 0 or not applied >> age & 1:
                raise InvariantViolation(f"4: {client_id} keeps the result of {sequence}")
            size += len(result) if result is not None else 0
        if size != session.result_bytes or size > table._max_result_bytes:
            raise InvariantViolation(f"4: {client_id} keeps {size} bytes")
    if len(table._sessions) > table._max_sessions:
        raise InvariantViolation(f"2: {len(table._sessions)} sessions are open")
    if len(table._closed) > table._max_sessions or table._closed.keys() & table._sessions.keys():
        raise InvariantViolation(f"5: {len(table._closed)} sessions are closed, or one of them is open")
