"""What a history needs from the place where its nodes run."""

from __future__ import annotations

from typing import Any, Protocol

from raftfast import Node, State

MEMBERS = (0, 1, 2)
CLIENT = 3


class Site(Protocol):
    """Three members and a client, by their numbers."""

    is_held: bool
    """Whether each agreement waits for `raftfast agree`."""

    async def start(self, at: int, state: State | None) -> Node:
        """Returns a node that is ready. Raises what the start of a node raises."""

    async def rest(self) -> None:
        """Gives the background tasks some time."""

    async def finish_compactions(self, node: Any) -> None:
        """Waits for the compactions that a member has ordered by itself."""

    async def forget(self, at: int, other: Any) -> None:
        """Lets another member forget one that is down, and deletes its data."""

    async def save_backup(self, node: Any) -> object:
        """Returns what `restore` takes."""

    async def restore(self, backup: Any) -> None:
        """Gives the first member the data of a backup, and the others none. All nodes must be down."""
