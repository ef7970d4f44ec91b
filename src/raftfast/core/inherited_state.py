"""The state that a member has inherited from the client that its process was before (PROTOCOL 17.4)."""

from __future__ import annotations

from dataclasses import dataclass

__all__ = ["Ahead"]


@dataclass(frozen=True, slots=True)
class Ahead:
    """The sessions and the state machine already hold the entries up to `index` of this cluster, at this level.

    The member does not apply their commands again, so the process never sees its copy go back.
    """

    index: int = 0
    cluster_id: str | None = None
    level: int = 1
