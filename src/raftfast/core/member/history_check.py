"""Keeps a client from mixing its copy of the state with another history (PROTOCOL 18)."""

import math
from collections.abc import Iterable
from contextlib import suppress

from raftfast.core.context import Context
from raftfast.core.inherited_state import restored
from raftfast.core.metadata.entries import parse_entry
from raftfast.core.metadata.lineage import Lineage
from raftfast.core.replication.feed_messages import FeedOffer
from raftfast.errors import EntryError
from raftfast.version import since

_PATIENCE_TIMEOUTS = 5
"""Node timeouts for which a client looks for a member of its own history. Those may be electing a leader."""


class HistoryCheck:
    """Compares what a client has received with what members offer."""

    def __init__(self, client: Context) -> None:
        self._client = client
        self._strange_since = math.inf
        """Since when only members of another history are ready to serve."""
        self._applied_at_read: dict[int, int] = {}
        """The index that the client had applied when it sent a READ_INDEX, by the number of that request."""

    def refusal(self, name: str, offer: FeedOffer, is_served: bool) -> str:
        """Returns why the client must not follow a member that is ready; an empty text if it may.

        Raises ClusterRestored if it has found only such members for some time. `is_served` says whether another member
        serves the client now. Must not be called while the client installs a snapshot.
        """
        reason = self._difference(offer)
        if reason and not is_served:
            now = self._client.now
            self._strange_since = min(self._strange_since, now)
            if now - self._strange_since > _PATIENCE_TIMEOUTS * self._client.config.node_timeout:
                raise restored(f"this client can't follow {name}, because {reason}")
        return reason

    def _difference(self, offer: FeedOffer) -> str:
        """A ready member has applied the first entry of its leader, so its stamps show a restore at once."""
        if self._client.cluster_id not in (None, offer.cluster_id):
            return "it belongs to another cluster than this client's copy"
        index, own = self._received()
        if own.stamps and (offer.stamps == "" or offer.level < since.STAMPS):
            return "its state is from before the level of this client's copy"
        if offer.stamps and own.contradicts(Lineage.parse(offer.stamps), min(index, offer.applied)):
            return "it has another history than this client's copy"
        return ""

    def can_compare(self, offer: FeedOffer) -> bool:
        """Returns False if so many leaders have come and gone that only a snapshot is safe."""
        index, own = self._received()
        index = min(index, offer.applied)
        return own.covers(index) and Lineage.parse(offer.stamps or "").covers(index)

    def _received(self) -> tuple[int, Lineage]:
        """Returns the last index and the lineage of the client's copy, with the entries that wait to be applied."""
        raft = self._client.raft
        state = self._client.state
        if raft.log.boundary_index > raft.last_applied:  # its log follows a snapshot that has not arrived
            return raft.last_applied, state.lineage
        state = state.copy()
        for index, line in raft.log.cluster_lines(raft.last_applied + 1, raft.log.last_index + 1):
            with suppress(EntryError):  # a malformed entry has no effect when it is applied either
                state.apply(index, parse_entry(line.partition(b" ")[2]))
        return raft.log.last_index, state.lineage

    def on_served(self) -> None:
        """Notes that a member of the client's own history serves it."""
        self._strange_since = math.inf

    def on_read_asked(self, outstanding: Iterable[int]) -> None:
        """Notes a new request. `outstanding` has its number, and those of all others that still need an answer."""
        applied = self._client.raft.last_applied
        self._applied_at_read = {number: self._applied_at_read.get(number, applied) for number in outstanding}

    def on_read_confirmed(self, number: int, index: int) -> None:
        """Raises ClusterRestored if the cluster has committed less than the client had applied when it asked.

        This shows a restore at the levels that have no stamps.
        """
        applied = self._applied_at_read.get(number, 0)
        if index < applied:
            raise restored(f"this client has applied entry {applied}, but the cluster's log ends at {index}")
