"""The snapshots that this node can send, to members and clients alike (PROTOCOL 7).

A snapshot is written completely before it is sent. The node writes or opens the one that this file orders, and removes
those that it releases.
"""

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any

from raftfast.core.context import Context
from raftfast.core.orders import Capture, SnapshotOrder
from raftfast.errors import InvariantViolation
from raftfast.records import AppFile

_KEEP_TIMEOUTS = 10
"""Node timeouts for which a snapshot is kept after the last client has begun with it."""

_RETRY_TIMEOUTS = 4
"""Node timeouts for which a failure counts as recent."""


@dataclass(slots=True, eq=False)
class OutgoingSnapshot:
    """One snapshot. `members` are the ids of the nodes that it names.

    Once it is written, its `total` bytes can be read through `handle`, which is opaque here. `stored` is set if they
    are those of the stored state. Such a snapshot also serves members that have joined after it.
    """

    index: int
    term: int
    members: frozenset[str]
    total: int = 0
    handle: Any = None
    stored: AppFile | None = None
    kept_until: float = math.inf
    has_failed: bool = False
    was_offered: bool = False
    """Whether a transfer of it to a member has begun."""
    was_too_old: bool = False
    """Whether it was of no use to a member, because the log no longer had the entries after it."""
    began_at: dict[str, float] = field(default_factory=dict)
    """When the unfinished transfer to each member began. It may have resumed on other links since."""


class OutgoingSnapshots:
    """The newest snapshot, the one that is being written, and older ones that transfers still use.

    New transfers may start from the newest snapshot as long as the log has the entries after it. It also outlasts a
    leadership: if writing takes so long that leaders lose their term over it, starting again would never finish.

    Invariant: one snapshot is written at a time, and only that one becomes the newest.
    """

    def __init__(self, context: Context) -> None:
        self.newest: OutgoingSnapshot | None = None
        self.building: OutgoingSnapshot | None = None
        self.failed_app: AppFile | None = None
        """The stored state that could not be sent. It is not tried again."""
        self.senders: list[Callable[[], Iterable[OutgoingSnapshot | None]]] = []
        """Each returns the snapshots that its transfers use."""
        self._context = context
        self._order: SnapshotOrder | None = None
        self._retired: list[OutgoingSnapshot] = []
        self._failure = ("", -math.inf)

    # ------------------------------------------------------------------ for the senders

    def order(self, order: SnapshotOrder) -> None:
        """Orders a snapshot, unless one is on its way. Ask again if that one does not fit."""
        if self._order is None and not self._context.raft.doubt:
            self._order = self._context.orders.build_snapshot = order

    def share_with_client(self, least_index: int, now: float) -> OutgoingSnapshot | None:
        """Returns a snapshot of `least_index` or later, if there is one. It may not be written yet."""
        for snapshot in (self.newest, self.building):
            if snapshot is not None and snapshot.index >= least_index and not snapshot.has_failed:
                keep = _KEEP_TIMEOUTS * self._context.config.node_timeout
                snapshot.kept_until = max(snapshot.kept_until, now + keep)
                return snapshot
        return None

    def recent_failure(self, now: float) -> str:
        """Returns why a new snapshot has failed lately, or an empty text."""
        reason, until = self._failure
        return reason if now < until else ""

    def give_up(self, snapshot: OutgoingSnapshot, reason: str, now: float) -> None:
        """Starts no more transfers from a snapshot that can't be written or read, or that receivers refuse."""
        snapshot.has_failed = True
        if snapshot.stored is not None:
            self.failed_app = snapshot.stored
        else:
            self._note_failure(reason, now)
        if snapshot is self.newest:
            self._replace(None)

    def _note_failure(self, reason: str, now: float) -> None:
        self._failure = (reason, now + _RETRY_TIMEOUTS * self._context.config.node_timeout)

    # ------------------------------------------------------------------ the outcome of an order

    def on_begun(self, capture: Capture, order: SnapshotOrder, stored: AppFile | None = None) -> OutgoingSnapshot:
        """Notes that the state is captured and being written, or that the `stored` one is being opened."""
        if self.building is not None:
            raise InvariantViolation(f"a snapshot has begun while that of index {self.building.index} is being written")
        members = frozenset(record.id for record in capture.image.nodes)
        kept_until = math.inf if order.is_for_member else self._context.now
        self.building = OutgoingSnapshot(capture.index, capture.term, members, stored=stored, kept_until=kept_until)
        return self.building

    def on_built(self, snapshot: OutgoingSnapshot, total: int, handle: Any) -> None:
        """Makes it the newest snapshot. Transfers of the previous one continue, or a slow one would never end."""
        if snapshot is not self.building:
            raise InvariantViolation(f"the snapshot of index {snapshot.index} is written, but was not being written")
        self._order = self.building = None
        self._failure = ("", -math.inf)
        snapshot.total = total
        snapshot.handle = handle
        if snapshot.has_failed:
            self._retired.append(snapshot)
        else:
            self._replace(snapshot)

    def on_build_failed(self, reason: str, now: float) -> None:
        """Ends an order without a snapshot. An empty `reason` means that it only came at the wrong moment."""
        if self.building is not None:
            self.give_up(self.building, reason, now)
        elif reason:
            self._note_failure(reason, now)
        self._order = self.building = None

    # ------------------------------------------------------------------ removing

    def release_unused(self, now: float, useful_from: float = math.inf) -> None:
        """Releases the snapshots that no transfer uses or will use. Called in each turn.

        From the index `useful_from` on, a snapshot serves a member that has the later entries itself.
        """
        newest = self.newest
        if newest is not None and (
            newest.index < min(useful_from, self._context.raft.log.boundary_index)
            or (now > newest.kept_until and newest not in self._used())
        ):
            self._replace(None)
        if self._retired:
            used = self._used()
            self._context.orders.release += [snapshot.handle for snapshot in self._retired if snapshot not in used]
            self._retired = [snapshot for snapshot in self._retired if snapshot in used]

    def reset(self) -> None:
        """Drops all snapshots, because the log was replaced or the state is wrong."""
        self._replace(None)
        if self.building is not None:
            self.building.has_failed = True

    def _used(self) -> set[OutgoingSnapshot | None]:
        return {snapshot for sender in self.senders for snapshot in sender()}

    def _replace(self, snapshot: OutgoingSnapshot | None) -> None:
        if self.newest is not None:
            self._retired.append(self.newest)
        self.newest = snapshot
