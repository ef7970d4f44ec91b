"""Holds the agreement on a new program back: for a time that the members choose, and for clients."""

from __future__ import annotations

import math

from raftfast.runtime.facts import NodeFacts

from .containers.tables.tables import Tables

_DELAYS = "delays"
_CLIENTS = "clients"

_LINGER_SECONDS = 1.0
"""A program stays listed for this long, and for two node timeouts more."""


async def write_own_entry(tables: Tables, facts: NodeFacts, table: str, text: str | None) -> None:
    """Sets or deletes this member's entry in a table, and removes those of former members. Raises RaftError."""
    gone = dict.fromkeys(tables.table(table).keys() - facts.members.keys())
    await tables.write(table, {}, {**gone, facts.node_id: text}, 0.0)


class AgreementDelay:
    """The time in which an update can still be taken back (`Config.agreement_delay`), as one node knows it.

    Any member may record the agreement. So each member lists its delay in a table, and all keep to the longest one.
    Each counts the time by its own clock, and the leader has no special part.
    """

    def __init__(self, tables: Tables, facts: NodeFacts) -> None:
        self._tables = tables
        self._facts = facts
        self._revs: dict[str, int] | None = None
        self._since = 0.0

    @property
    def seconds(self) -> float:
        """The longest delay of the members."""
        table = self._tables.table(_DELAYS)
        listed = [float(table[node_id].text) for node_id in self._facts.members if node_id in table]
        return max([0.0 if self._facts.is_client else self._facts.config.agreement_delay, *listed])

    @property
    def is_listed(self) -> bool:
        """Whether the table has what this member can list."""
        if len(self._facts.members) == 1:
            return True
        item = self._tables.table(_DELAYS).get(self._facts.node_id)
        return self._facts.config.agreement_delay == (0.0 if item is None else float(item.text))

    async def list_own(self) -> None:
        """Lists this member's delay, and removes those of former members. Raises RaftError."""
        if not self.is_listed:
            own = float(self._facts.config.agreement_delay)
            await write_own_entry(self._tables, self._facts, _DELAYS, repr(own) if own else None)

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


class ClientPrograms:
    """Lets clients that run another program delay the agreement, for a limited time.

    Each member lists the programs of its clients in a table. A program stays listed for a while after its last client
    has left, also across a restart of the member. So a client that changes to another member is never missing there.
    """

    def __init__(self, tables: Tables, facts: NodeFacts, own: str) -> None:
        """`own` is the digest of this member's program."""
        self._tables = tables
        self._facts = facts
        self._own = own
        self._seen_at: dict[str, float] = {}
        self._delayed_since: float | None = None

    def _listed(self, node_id: str) -> set[str]:
        item = self._tables.table(_CLIENTS).get(node_id)
        return set() if item is None else set(item.text.split())

    async def list_own(self) -> None:
        """Updates this member's entry. Call it regularly while the member is ready. Raises RaftError."""
        now = self._facts.clock()
        listed = self._listed(self._facts.node_id)
        seen_at = {digest: self._seen_at.get(digest, now) for digest in listed}
        self._seen_at = seen_at | dict.fromkeys(self._facts.client_programs(), now)
        long_ago = now - _LINGER_SECONDS - 2 * self._facts.config.node_timeout
        recent = {digest for digest, at in self._seen_at.items() if at > long_ago}
        if recent != listed:
            await write_own_entry(self._tables, self._facts, _CLIENTS, " ".join(sorted(recent)) or None)

    @property
    def are_delaying(self) -> bool:
        """Whether the last call of `delay` has returned True."""
        return self._delayed_since is not None

    def delay(self, *, is_due: bool) -> bool:
        """Returns whether an agreement must wait for clients. `is_due` says whether the members are ready for one."""
        digests = self._facts.client_programs().union(*map(self._listed, self._facts.members))
        if not is_due or digests <= {self._own}:
            self._delayed_since = None
            return False
        now = self._facts.clock()
        if self._delayed_since is None:
            self._delayed_since = now
        return now < self._delayed_since + self._facts.config.client_grace
