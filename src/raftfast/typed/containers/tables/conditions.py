"""The conditions that tie a write to the lease of a lock or a job. See `runtime/fences.py`."""

from __future__ import annotations

from typing import TypeAlias

from raftfast.runtime.fences import FENCED
from raftfast.typed.values.encoding import MAX_STORED_DEPTH, Unreadable, form_of

from .job_moves import JobMoves, names_of

__all__ = ["Row", "is_held", "split"]

Row: TypeAlias = tuple[str, str, int, int, str]
"""The table and the key of a lease. A job adds its token, its attempt and its ticket, and a lock `0, 0, ""`."""

_ROW = form_of(Row).codec


def split(command: bytes) -> tuple[bytes, list[Row]]:
    """Returns a command without its conditions, and the leases that they name. Raises ValueError if one is wrong."""
    rows = []
    while command.endswith(FENCED):
        try:
            command, text, _ = command.rsplit(FENCED, 2)
            rows.append(_ROW.decode(text, MAX_STORED_DEPTH))
        except (ValueError, Unreadable):
            raise ValueError("the command ends with a condition that names no lease") from None
    return command, rows


def is_held(tables: JobMoves, row: Row) -> bool:
    """Returns whether a lock is still held, or whether no later attempt at a job has begun."""
    name, key, token, attempt, ticket = row
    rev = tables.rev(name, key)
    if not token:
        return rev > 0
    if rev:
        return rev == token
    names = names_of(name.partition(":")[2])  # a job that has only outlasted its lease keeps its result
    return tables.attempts(names, key)[0] == attempt and ticket in tables._words(names.lapsed, key)
