"""What a member sends to one client: committed entries, and a snapshot if the log lacks some (PROTOCOL 17.2).

Members and clients get the same snapshots (`OutgoingSnapshots`), but in different frames. A member asks for each offset
and relies on its leader to keep the log meanwhile. A client gets the later entries along with the pieces. So its member
keeps nothing for it but one window of unsent bytes.
"""

from collections.abc import Callable
from functools import partial
from typing import Protocol

from raftfast.core.member import Member
from raftfast.core.orders import SnapshotOrder, Transfer
from raftfast.core.replication.feed_messages import BEGIN, WINDOW_BYTES, module
from raftfast.core.replication.links import PIECE
from raftfast.core.snapshots.link_speed import LinkSpeed
from raftfast.core.snapshots.outgoing import OutgoingSnapshot
from raftfast.messages import AppendEntries
from raftfast.runtime.snapshots.transfers import SnapshotIO
from raftfast.runtime.storage import SnapshotCheck
from raftfast.runtime.world import Link, World

_PART_BYTES = WINDOW_BYTES // 4
"""Bytes of entries in one message, and of the smallest piece of a snapshot."""

_MAX_WINDOW_BYTES = 3 * WINDOW_BYTES
"""The window during a snapshot on a fast link. A client may read all of it in one pass of its event loop."""


class Owner(Protocol):
    """The parts and calls of the driver that this package uses."""

    member: Member
    transfers: SnapshotIO
    world: World

    def schedule(self) -> None: ...
    def request_turn(self) -> None: ...
    def request_reads(self) -> None: ...


class Stream:
    """The entries and pieces on the link of one client."""

    def __init__(self, driver: Owner, link: Link, refuse: Callable[[str], None], is_held: bool) -> None:
        """`refuse` is called with the reason if the client needs a snapshot that this member can't make."""
        self.is_held = is_held
        """See `Feeds.hold`."""
        self.awaits_offer = False
        """See `Feeds.on_edit_notice`."""
        self.after: int | None = None
        """The last entry that the client has or was sent. None while it does not follow this member."""
        self.needs_state = False
        """Whether the client waits for a snapshot to begin."""
        self.sent = 0
        self.acknowledged = 0
        """Bytes of entries and pieces, like `sent`."""
        self.snapshot: OutgoingSnapshot | None = None
        self._driver = driver
        self._member = driver.member
        self._link = link
        self._refuse = refuse
        self._check = SnapshotCheck()
        self._offset = 0
        self._is_reading = False
        self._began_at = 0.0
        self._speed = LinkSpeed()
        self._window = WINDOW_BYTES

    def stop(self) -> None:
        self.after = self.snapshot = None

    def acknowledge(self, received: int, now: float) -> None:
        """Notes how many bytes the client has taken. During a snapshot, the window follows the speed of the link."""
        self._window = WINDOW_BYTES
        if self.snapshot is not None:
            self._speed.on_acknowledged(received - self.acknowledged, now)
            config = self._member.config
            recent_bytes = self._speed.recent_bytes(now, config.node_timeout)
            room = config.max_link_buffer // 4  # a last piece and published messages wait there too
            self._window = max(WINDOW_BYTES, min(recent_bytes, room, _MAX_WINDOW_BYTES))
        self.acknowledged = received

    @property
    def _has_window_space(self) -> bool:
        return self.sent - self.acknowledged < self._window

    def send(self) -> bool:
        """Sends what the client lacks, as far as its window allows. Returns whether there were entries."""
        member = self._member
        raft = member.raft
        log = raft.log
        if self.after is None or not self._has_window_space or self.is_held or self.awaits_offer:
            return False
        if self.snapshot is not None and self.snapshot.has_failed:
            self.after = self.snapshot.index  # the client has applied nothing after it
            self.needs_state = True
        if self.needs_state or self.after < log.boundary_index:
            self._begin_snapshot(max(self.after, log.boundary_index))
        if self.needs_state:
            return False
        self._read_piece()
        before = self.after
        while self.after < raft.commit_index and self._has_window_space:
            terms, lines = log.entries(self.after + 1, raft.commit_index + 1, _PART_BYTES)
            previous = (self.after, log.term_at(self.after))
            self.after += len(lines)
            self.sent += sum(map(len, lines))
            self._link.send(AppendEntries(member.node_id, raft.current_term, *previous, self.after, terms, lines))
        return self.after > before

    def _begin_snapshot(self, least_index: int) -> None:
        """Begins a snapshot if there is one. Otherwise orders one, unless this member must catch up first."""
        member = self._member
        snapshots = member.outgoing_snapshots
        now = self._driver.world.clock()
        snapshot = self.snapshot = snapshots.share_with_client(least_index, now)
        self.needs_state = snapshot is None
        if snapshot is not None:
            self.after = snapshot.index
            self._offset = 0
            self._began_at = now
            self._link.send(module(BEGIN, b"%d %d" % (snapshot.index, snapshot.term)))
        elif reason := snapshots.recent_failure(now):  # each attempt may pause this member
            self._refuse(reason)
        elif member.raft.last_applied >= max(least_index, member.ahead.index) and not member.installing:
            snapshots.order(SnapshotOrder(least_index, is_for_member=False))
            self._driver.schedule()

    def _read_piece(self) -> None:
        snapshot = self.snapshot
        if snapshot is not None and snapshot.handle is not None and not self._is_reading:
            self._is_reading = True
            then = partial(self._on_piece, snapshot)
            transfers = self._driver.transfers
            # Large pieces for many clients at once would block the event loop.
            size = _PART_BYTES if transfers.reads_running else self._window // 4
            transfers.read(snapshot, self._check, self._offset, size, then)

    def _on_piece(self, snapshot: OutgoingSnapshot, data: bytes | None) -> None:
        self._is_reading = False
        if data is not None and snapshot is self.snapshot:
            self._offset += len(data)
            self.sent += len(data)
            self._link.send(module(PIECE, data))
            if self._offset == snapshot.total:
                self.snapshot = None
                self._link.send(module(PIECE))
                client = f"a client at {self._link.peer_ip}"
                sent = Transfer(client, snapshot.index, snapshot.term, snapshot.total, self._began_at)
                self._member.orders.snapshots_sent.append(sent)
        self.send()
