"""Sends and handles notices, by which members tell each other of a slow link, a lag, a missing link or a stop.

A notice is a MODULE message, or a message about reads with the number `NO_READ`. Valkey's nodes get none.
"""

import math

from raftfast import messages as m
from raftfast.core.context import Context
from raftfast.core.replication.links import LinkInfo, Links
from raftfast.core.replication.message_table import BYTES_ARRIVE, LOST_ENTRIES, NO_LINK, overdue_notice
from raftfast.core.snapshots.sender import SnapshotSender
from raftfast.version import since

STOP_NOTICE = m.Module(int.from_bytes(b"raftquit"), 0, b"")
"""The message that a member sends to the others at each heartbeat while it stops gracefully."""


class Notices:
    """Sends this member's notices, and takes those of the others."""

    def __init__(self, context: Context, links: Links, snapshot_sender: SnapshotSender) -> None:
        self._context = context
        self._links = links
        self._snapshot_sender = snapshot_sender
        self._lost_entries_in = ("", 0)
        """This node's id and term when a leader last told it that it has lost entries."""
        self._unlinked_since = math.inf

    @property
    def has_lost_entries(self) -> bool:
        """Whether the leader of this term has said that this node has lost entries."""
        return self._lost_entries_in == (self._context.node_id, self._context.raft.current_term)

    # ------------------------------------------------------------------ sending

    def announce(self, notice: m.Module, now: float) -> None:
        for info in self._links.outbound.values():
            if info.level >= since.CALLS:
                self._links.send(info, notice, now)

    def announce_stop(self, now: float) -> None:
        """Uses each member's own link, so that no notice arrives after that member has reached the next process."""
        for info in self._links.inbound.values():
            if not info.is_valkey:
                self._links.send(info, STOP_NOTICE, now)

    def report_older_clients(self, now: float) -> None:
        """Tells all members of the clients here that hold the next level back. Any of them may lead next."""
        context = self._context
        context.older_clients.drop_outdated(now)
        report = context.older_clients.report(context.own_level) if context.own_level > context.state.level else None
        if report is not None:
            self.announce(report, now)

    def tell_members_that_lag(self, now: float) -> None:
        """Tells members that they lack what this leader committed more than T ago (PROTOCOL 5.7), or have lost entries.

        On a slow link, an AppendEntries may wait for long, and its receiver can't see how old its commit index is. So
        this message takes the member's own link.
        """
        raft = self._context.raft
        if raft.leadership is None:
            return
        overdue = raft.lag.overdue_index
        for peer, progress in raft.leadership.peers.items():
            if progress.match_index < overdue or progress.lost_log:
                info = self._links.inbound.get(peer)
                if info is not None and not info.is_valkey:
                    self._links.send(info, LOST_ENTRIES if progress.lost_log else overdue_notice(overdue), now)

    def report_missing_link(self, now: float) -> None:
        """Tells the leader, on its own link, if this node has been unable to connect to it for 2 T."""
        raft = self._context.raft
        info = self._links.inbound.get(raft.leader_id or "")
        if info is None or info.is_valkey or info.node_id in self._links.outbound:
            self._unlinked_since = math.inf
            return
        self._unlinked_since = min(self._unlinked_since, now)
        if now - self._unlinked_since > 2 * self._context.config.node_timeout and raft.reaches_majority:
            self._links.send(info, NO_LINK, now)

    # ------------------------------------------------------------------ receiving

    def on_ping(self, info: LinkInfo) -> None:
        self._links.send(info, BYTES_ARRIVE, self._context.now)

    def on_bytes_arrive(self, info: LinkInfo) -> None:
        now = self._context.now
        info.restart_waits(now)
        leadership = self._context.raft.leadership
        if leadership is not None:
            leadership.on_receiving(info.node_id or "", now)
            self._snapshot_sender.on_receiving(info.node_id or "", now)

    def on_overdue(self, info: LinkInfo, index: int) -> None:
        if info.node_id == self._context.raft.leader_id:
            self._context.raft.lag.add_overdue(index)

    def on_lost_entries(self) -> None:
        self._lost_entries_in = (self._context.node_id, self._context.raft.current_term)

    def on_no_link(self, info: LinkInfo) -> None:
        leadership = self._context.raft.leadership
        if leadership is not None and info.node_id in leadership.peers:
            leadership.peers[info.node_id].shut_out_at = self._context.now

    def on_stop(self, info: LinkInfo) -> None:
        if info.outbound:
            self._context.raft.stopping_peers.add(info.node_id or "")

    def on_older_clients(self, info: LinkInfo, message: m.Module) -> None:
        context = self._context
        try:
            context.older_clients.on_report(info.node_id or "", message, context.now + 2 * context.config.node_timeout)
        except TypeError, ValueError:
            context.count("messages_ignored_module")
