"""The replication histories of a group's primaries, in their order. They make the data of any two servers comparable.

A server begins a new history, with a random id, when it is promoted. Its replicas take over that id. A history is to
the servers what a term is to Raft: each primary began with all confirmed writes, so data of a later history is better
than any amount of an earlier one.
"""

from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import NamedTuple

from .reports import ServerInfo

_MAX_HISTORIES = 64
"""Older histories are forgotten. A server that comes back with one of them can't be compared with the others."""


class Position(NamedTuple):
    """How much of the group's data a server has. A greater position includes the confirmed writes of a smaller one."""

    number: int
    """The index of the history in the lineage."""
    offset: int


@dataclass(frozen=True)
class History:
    """The writes of one primary."""

    id: str
    author: str
    """The address of that primary."""
    parent: str = ""
    fork: int = 0
    """The offset up to which the data is that of the history `parent`."""
    end: int | None = None
    """The highest offset that the group has seen when it chose a later primary. None while the history goes on."""


@dataclass(frozen=True)
class Lineage:
    """The histories of a group, the oldest first, and what the last election has found."""

    histories: tuple[History, ...] = ()
    elected: tuple[str, int] = ("", 0)
    """The history and the offset with which the primary was elected."""
    outdated: tuple[str, ...] = ()
    """The unknown histories of the servers that lost that election, for example after a start from a file."""
    is_logged: bool = False
    """Whether the primary's append-only file has all its writes."""

    @property
    def current(self) -> str | None:
        """The history that the primary writes. None from an election until the new history is recorded."""
        return self.histories[-1].id if self.histories and self.histories[-1].end is None else None

    @property
    def floor(self) -> Position | None:
        """The position that has all writes which were confirmed before the last election."""
        return self._locate(*self.elected)

    def position(self, server: ServerInfo) -> Position | None:
        """Returns the position of a server, or None if the group does not know its history.

        A server that was promoted by hand stays at its fork, because no primary of the group wrote what came after it.
        """
        known = self._locate(server.history, server.offset)
        return known or self._locate(server.parent, min(server.fork, server.offset))

    def _locate(self, history_id: str, offset: int) -> Position | None:
        found = None
        for number, history in reversed(list(enumerate(self.histories))):
            if history.id == history_id:
                found = Position(number, offset)
                if offset > history.fork:
                    break
                history_id = history.parent  # a replica takes over the id before it has caught up
        return found

    def has_unseen_writes(self, address: str, server: ServerInfo) -> bool:
        """Returns whether a server has received writes from a former primary that no election has seen.

        The server may have confirmed them. A former primary's own last writes don't count: no replica had them.
        """
        position = self.position(server)
        if position is None:
            return False
        history = self.histories[position.number]
        return history.author != address and history.end is not None and position.offset > history.end

    def after_election(self, address: str, winner: ServerInfo, voters: Collection[ServerInfo]) -> Lineage:
        """Returns the lineage after the server at `address` was elected. `voters` are all that were compared."""
        histories = list(self.histories)
        if all(history.id != winner.history for history in histories):
            histories.append(History(winner.history, address, winner.parent, winner.fork))
        extended = Lineage(tuple(histories[-_MAX_HISTORIES:]))
        positions = [position for server in voters if (position := extended.position(server))]
        ended = []
        for number, history in enumerate(extended.histories):
            seen = [position.offset for position in positions if position.number == number]
            ended.append(replace(history, end=max([history.end or 0, *seen])))
        outdated = sorted({server.history for server in voters if extended.position(server) is None})
        is_logged = winner.syncs_each_write and not winner.is_rewriting
        return Lineage(tuple(ended), (winner.history, winner.offset), tuple(outdated), is_logged)

    def with_current(self, address: str, primary: ServerInfo) -> Lineage:
        """Returns the lineage with the history that the primary at `address` writes now.

        A primary also changes its id without an election, when it gets its first replica or has had none for long.
        """
        histories = [
            history if history.end is not None else replace(history, end=primary.offset)
            for history in self.histories
            if history.id != primary.history
        ]
        histories.append(History(primary.history, address, primary.parent, primary.fork))
        is_logged = primary.syncs_each_write and (self.is_logged or not primary.is_rewriting)
        return replace(self, histories=tuple(histories[-_MAX_HISTORIES:]), is_logged=is_logged)
