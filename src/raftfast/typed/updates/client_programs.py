"""Lets clients that run another schema delay the agreement on a new one, for a limited time.

Each member lists the programs of its clients in a table. A program stays listed for a while after its last client has
left, also across a restart of the member. So a client that changes to another member is never missing from the table.
"""

import hashlib

from raftfast.runtime.facts import NodeFacts
from raftfast.typed.containers.tables.tables import Tables

_TABLE = "clients"

_LINGER_SECONDS = 1.0
"""A program stays listed for this long, and for two node timeouts more."""


def digest_of(program_text: str) -> str:
    return hashlib.sha256(program_text.encode()).hexdigest()[:16]


class ClientPrograms:
    """The programs of the cluster's clients, as one member knows them. `own` is the digest of the member's program."""

    def __init__(self, tables: Tables, facts: NodeFacts, own: str) -> None:
        self._tables = tables
        self._facts = facts
        self._own = own
        self._seen_at: dict[str, float] = {}
        self._delayed_since: float | None = None

    def _listed(self, node_id: str) -> set[str]:
        item = self._tables.table(_TABLE).get(node_id)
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
            gone = dict.fromkeys(self._tables.table(_TABLE).keys() - self._facts.members.keys())
            await self._tables.write(_TABLE, {}, {**gone, self._facts.node_id: " ".join(sorted(recent)) or None}, 0.0)

    @property
    def are_delaying(self) -> bool:
        """Whether the last call of `delay` has returned True."""
        return self._delayed_since is not None

    @property
    def would_delay(self) -> bool:
        """Whether an agreement that became due now would have to wait."""
        digests = self._facts.client_programs().union(*map(self._listed, self._facts.members))
        return bool(self._facts.config.client_grace) and not digests <= {self._own}

    def delay(self, *, is_due: bool) -> bool:
        """Returns whether an agreement must wait for clients. `is_due` says whether the members are ready for one."""
        if not (is_due and self.would_delay):
            self._delayed_since = None
            return False
        now = self._facts.clock()
        if self._delayed_since is None:
            self._delayed_since = now
        return now < self._delayed_since + self._facts.config.client_grace
