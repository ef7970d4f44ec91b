"""The role of this node for the cluster's data (PROTOCOL 10): primary or replica, and the slots that it migrates.

It tells the data plane what the applied entries say, and the other nodes how far the data plane is. How and when a role
changes is decided elsewhere: see `metadata.state`.
"""

from dataclasses import dataclass
from functools import partial

from raftfast.core.consensus.leading import Leadership
from raftfast.core.context import Context
from raftfast.core.metadata.members import ClusterMember
from raftfast.core.phase import Phase
from raftfast.core.replication.cluster_changes import Basis, PendingChanges
from raftfast.core.replication.links import LinkInfo, Links
from raftfast.core.replication.read_barriers import Barriers
from raftfast.messages import FailoverPaused, FailoverPrepare, ReplOffsets
from raftfast.records import OpenSlots

_SHORTEST_PAUSE = 0.001
"""Seconds of the pause that ends a longer one. A data plane need not accept a pause of 0."""


class DataPlane:
    """A node's own keys and their replication. This default implementation has none.

    The methods are called on the event loop and must not block. An exception ends the node.
    """

    def offset(self) -> int:
        """Returns this node's position in its shard's replication stream; 0 if it has no data yet.

        A failover assumes that equal offsets mean equal data. So a primary that restarts with less data must not reuse
        an offset that a replica may still have.
        """
        return 0

    def pause_writes(self, seconds: float) -> None:
        """Called when a replica may soon replace this primary. Accept no writes for `seconds`, or until `follow`.

        It is called again before that time is over if the failover may still take effect. After a restart, it is
        called right after `lead`, and until the node knows that no failover is under way. Each call may replace the
        time of the last one.

        A node that restarts as a joiner, or as forgotten, calls it without `lead`. It only logs an exception then.
        """

    def lead(self, myself: ClusterMember) -> None:
        """Called when this node is a primary, and again when `myself.slots` or its shard changes."""

    def follow(self, primary: ClusterMember) -> None:
        """Called when this node is a replica, and again when `primary`, its address or its shard changes.

        It is also called if `primary` is the same, but may not have been the primary all the time. Its data may have
        been replaced then. A node that catches up by a snapshot assumes that after any change of its shard.

        Begin a copy only if `primary` leads the shard `primary.shard_id`, and both nodes know the same epoch of that
        shard. This node may hear late that it has been promoted, and its former primary may have other data by then.
        """


@dataclass(slots=True, eq=False)
class WritePause:
    """A pause of this primary's writes, and the future of its read (PROTOCOL 10).

    - `until` is when the data plane's pause runs out, unless it is renewed.
    - `marks_at` is when the replica has had its time, and the marker is due.
    - `is_promised` is False for the pause after a start, which no replica has asked for.
    - `read_index` is the result of the read. `is_waiting` is whether the read or the marker is under way.
    """

    until: float
    marks_at: float = 0.0
    is_promised: bool = True
    read_index: int | None = None
    is_waiting: bool = False

    def done(self) -> bool:
        return False

    def set_result(self, index: int) -> None:
        self.read_index = index
        self.is_waiting = False

    def set_exception(self, _: Exception) -> None:
        self.is_waiting = False  # no leader has answered in time, so the next turn asks again


class Roles:
    """The connection between a member and its data plane."""

    def __init__(self, context: Context, links: Links, changes: PendingChanges, barriers: Barriers) -> None:
        self._context = context
        self._changes = changes
        self._barriers = barriers
        self.pause: WritePause | None = None
        """The newest pause of this node, while a failover may rely on it."""
        self._links = links
        self.data_plane = DataPlane()
        self._notified_role: object = None
        """The role that the data plane was last told."""
        self._is_told_to_lead = False
        self._sent_offsets: dict[int, dict[str, int]] = {}
        """The offsets that were last sent on each link."""
        self._stored_slots = self._seen_slots = context.open_slots
        self.paused_at: int | None = None
        """The offset at which the primary paused its writes, after `ask_for_pause`."""
        self._asked_at = 0
        """This replica's own offset at the last `ask_for_pause`."""

    def start(self, data_plane: DataPlane, now: float) -> None:
        """Connects the data plane. A node that restarts pauses it, because it may have promised a pause before."""
        context = self._context
        self.data_plane = data_plane
        if type(data_plane) is not DataPlane and context.phase not in (Phase.ALONE, Phase.FREE):
            self.pause = WritePause(now, is_promised=False)
            self._renew_pause(self.pause, now)

    def notify_data_plane(self) -> None:
        """Tells the data plane if its role has changed. Called once per turn."""
        context = self._context
        if self.pause is not None and context.phase.is_inside:
            self._check_pause(self.pause)
        mine = context.state.nodes.get(context.node_id)
        if mine is None:
            return
        primary = context.state.nodes.get(mine.primary_id or "")
        # The primary may have been replaced and have come back within one turn, which only `role_index` shows.
        place = mine.slot_bits if primary is None else (context.role_index, primary.address.ip, primary.address.port)
        role = (mine.shard_id, place)
        if role != self._notified_role and context.phase.is_inside:
            self._notified_role = role
            self._is_told_to_lead = primary is None
            if primary is None:
                context.open_slots = context.open_slots.of_owner(mine.slot_bits)
                self.data_plane.lead(mine)
                if self.pause is not None:  # while it lagged, it may have promised the pause for this time as primary
                    self._renew_pause(self.pause, context.now)
            else:
                context.open_slots = OpenSlots()
                self.data_plane.follow(primary)
        context.raft.repl_offset = self.data_plane.offset()

    # ------------------------------------------------------------------ offsets

    def tick(self, now: float) -> None:
        """Extends a pause, stores migrating slots that stay open for a while, and shares the offsets as a leader.

        Thousands of slots may be migrated one by one, so not each change is stored.
        """
        context = self._context
        if self.pause is not None:
            self._extend_pause(self.pause, now)
        stays = context.open_slots == self._seen_slots
        self._seen_slots = context.open_slots
        if stays and context.open_slots != self._stored_slots:
            self._stored_slots = context.open_slots
            context.orders.wants_rewrite = True
        if context.raft.leadership is not None:
            self._share_offsets(context.raft.leadership, now)
        else:
            self._sent_offsets = {}  # another leader may send other offsets meanwhile

    def _share_offsets(self, leadership: Leadership, now: float) -> None:
        """Sends all known replication offsets to every member when they have changed.

        For members that this leader has not heard, it keeps what the previous leader told: one of them may be a failed
        primary. An offset of 0 is only shared for members that had data and for primaries with replicas, because these
        may take over without data.
        """
        context = self._context
        previous = context.repl_offsets
        heard = leadership.repl_offsets(context.shard_change_index) | {context.node_id: context.raft.repl_offset}
        relevant = previous.keys() | {node.primary_id for node in context.state.nodes.values()}
        known = previous | {node_id: offset for node_id, offset in heard.items() if offset or node_id in relevant}
        offsets = {node_id: known[node_id] for node_id in known if node_id in context.state.nodes}
        if offsets != previous:  # otherwise keep the same object, because `_sent_offsets` compares by identity
            context.repl_offsets = offsets
        offsets = context.repl_offsets
        before = self._sent_offsets
        self._sent_offsets = {}
        message = ReplOffsets(tuple(offsets.items()))
        for peer, info in self._links.outbound.items():
            if offsets and peer in leadership.peers:
                self._sent_offsets[info.link] = offsets
                if before.get(info.link) is not offsets:
                    self._links.send(info, message, now)

    # ------------------------------------------------------------------ failover without data loss

    @property
    def awaits_pause(self) -> bool:
        """Whether the primary still owes the answer to a request. No later caller may use it: that pause may end."""
        info = self._links.outbound.get(self._context.state.primary_of(self._context.node_id) or "")
        return info is not None and "pause" in info.waits

    def ask_for_pause(self, now: float) -> Basis | None:
        """Asks this replica's primary to pause its writes; `paused_at` is set when it answers.

        Returns the basis for the FAILOVER: the marker that ends this pause comes after it in the log. Returns None if
        there is no link to the primary, or while `awaits_pause`.
        """
        raft = self._context.raft
        primary_id = self._context.state.primary_of(self._context.node_id) or ""
        self.paused_at = None
        self._asked_at = self.data_plane.offset()
        if self.awaits_pause or not self._links.send_to(primary_id, FailoverPrepare(), now):
            return None
        return Basis(raft.log.term_at(raft.last_applied), raft.last_applied)

    @property
    def has_all_writes(self) -> bool:
        """Whether the primary has answered `ask_for_pause`, and this replica has reached its offset."""
        # A primary may restart with less data. A higher offset of this replica then belongs to the old stream, and the
        # replica must copy the data again.
        offset = self.data_plane.offset()
        return self.paused_at is not None and (offset == self.paused_at or self._asked_at <= self.paused_at < offset)

    def drop_pause(self) -> None:
        """Forgets the pause, because this node has left its cluster."""
        self.pause = None

    def on_failover_prepare(self, info: LinkInfo) -> None:
        """Pauses writes for a replica that is about to take over, and tells it the final offset."""
        context = self._context
        if context.state.primary_of(info.node_id or "") == context.node_id:
            timeout = context.config.node_timeout
            self.pause = WritePause(context.now + 2 * timeout, context.now + 1.25 * timeout)
            self.data_plane.pause_writes(2 * timeout)
            self._links.send(info, FailoverPaused(self.data_plane.offset()), context.now)

    def _check_pause(self, pause: WritePause) -> None:
        """Begins the read of a pause. Ends the pause if this node has applied the read, and has no replica.

        A FAILOVER that relies on the pause then has an old epoch, or is applied.
        """
        context = self._context
        if pause.read_index is None and not pause.is_waiting:
            pause.is_waiting = True
            self._barriers.add_forwarded(pause, context.now)
        elif self._has_read(pause) and not context.state.replicas_of(context.node_id):
            self._end_pause(pause)

    def _has_read(self, pause: WritePause) -> bool:
        return pause.read_index is not None and pause.read_index <= self._context.raft.last_applied

    def _extend_pause(self, pause: WritePause, now: float) -> None:
        """Keeps writes paused until the replica's FAILOVER can't take effect any more (PROTOCOL 10). **(stricter)**

        The FAILOVER may come at any time. So this node puts a marker into the log: the FAILOVER is applied before the
        marker, or the leader refuses it. The read comes first, because an old marker has the same bytes, and a node
        that lags would take it for the new one.

        A forgotten node never learns the outcome, so its pause lasts until it is reset.
        """
        is_due = now >= pause.marks_at and self._has_read(pause) and not pause.is_waiting
        if is_due and self._context.phase.is_inside and self._changes.may_mark:
            pause.is_waiting = True
            self._changes.add_marker(partial(self._on_marker, pause), now)
        if now >= pause.until - self._context.config.node_timeout / 2:
            self._renew_pause(pause, now)

    def _renew_pause(self, pause: WritePause, now: float) -> None:
        seconds = max(pause.until - now, self._context.config.node_timeout)
        pause.until = now + seconds
        self._pause_if_primary(seconds)

    def _pause_if_primary(self, seconds: float) -> None:
        """A data plane may be unable to pause before `lead`. `notify_data_plane` pauses it right after that call."""
        context = self._context
        if context.state.primary_of(context.node_id) is not None:
            return
        if self._is_told_to_lead:
            self.data_plane.pause_writes(seconds)
        elif not context.phase.is_inside:  # no role is in sight, and the data plane may serve by its own records
            try:
                self.data_plane.pause_writes(seconds)
            except Exception as error:
                context.log(f"the data plane has no role yet, and can't pause its writes: {error!r}")

    def _on_marker(self, pause: WritePause, error: Exception | None) -> None:
        pause.is_waiting = False
        if error is None and self.pause is pause:
            self._end_pause(pause)

    def _end_pause(self, pause: WritePause) -> None:
        """Stops renewing a pause. A promised one runs out by itself, because a Valkey leader ignores markers."""
        self.pause = None
        if not pause.is_promised:
            self._pause_if_primary(_SHORTEST_PAUSE)

    def on_paused(self, info: LinkInfo, offset: int) -> None:
        if info.is_valkey and not offset:
            return  # it may have keys: a server counts its writes only once a replica has connected
        if info.node_id == self._context.state.primary_of(self._context.node_id):
            self.paused_at = offset
