"""Holds the agreement on a new program back, so that an update can still be taken back (`Config.agreement_delay`).

Any member may record the agreement. So each member lists its delay in a table, and all keep to the longest one. Each
counts the time by its own clock, and the leader has no special part.
"""

import math

from raftfast.runtime.facts import NodeFacts
from raftfast.typed.containers.tables.tables import Tables

_TABLE = "delays"


class AgreementDelay:
    """The delay of the cluster, as one node knows it."""

    def __init__(self, tables: Tables, facts: NodeFacts) -> None:
        self._tables = tables
        self._facts = facts
        self._revs: dict[str, int] | None = None
        self._since = 0.0

    @property
    def seconds(self) -> float:
        """The longest delay of the members."""
        table = self._tables.table(_TABLE)
        listed = [float(table[node_id].text) for node_id in self._facts.members if node_id in table]
        return max([0.0 if self._facts.is_client else self._facts.config.agreement_delay, *listed])

    @property
    def is_listed(self) -> bool:
        """Whether the table has what this member can list."""
        if len(self._facts.members) == 1:
            return True
        item = self._tables.table(_TABLE).get(self._facts.node_id)
        return self._facts.config.agreement_delay == (0.0 if item is None else float(item.text))

    async def list_own(self) -> None:
        """Lists this member's delay, and removes those of former members. Raises RaftError."""
        if not self.is_listed:
            own = float(self._facts.config.agreement_delay)
            gone = dict.fromkeys(self._tables.table(_TABLE).keys() - self._facts.members.keys())
            await self._tables.write(_TABLE, {}, {**gone, self._facts.node_id: repr(own) if own else None}, 0.0)

    def holds(self, revs: dict[str, int] | None) -> bool:
        """Returns whether the agreement must wait. Call it regularly.

        `revs` has the revisions at which the members published the new program, or is None if no agreement is due. The
        time begins again if they change, and while a member is down: the new program may be the cause.
        """
        now = self._facts.clock()
        if revs != self._revs or self._failed_members():
            self._revs = revs
            self._since = now
        return revs is not None and now - self._since < self.seconds

    def waits_for(self) -> str:
        """Returns what ends the delay, as text for people. It is empty if the delay is over."""
        seconds = self.seconds
        left = seconds if self._revs is None else self._since + seconds - self._facts.clock()
        if left <= 0:
            return ""
        if left == math.inf:
            return "`raftfast agree`"
        if failed := self._failed_members():
            return f"{', '.join(failed)} to come back, or `raftfast agree`"
        return f"{'up to ' if self._revs is None else ''}{math.ceil(left)} s more, or `raftfast agree`"

    def _failed_members(self) -> list[str]:
        return [node.place or node.id for node in self._facts.members.values() if node.failed]
