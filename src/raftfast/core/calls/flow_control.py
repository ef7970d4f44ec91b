"""Tells `Pace`, `CatchUp` and the waiting calls how this process and its cluster are doing (PROTOCOL 6.8)."""

import math

from raftfast.core.context import Context
from raftfast.core.metadata.session_table import owner_of

from .catch_up import NOTICE_TIME, CatchUp
from .proposals import NO_LEADER, Proposals
from .unused_sessions import UnusedSessions


class FlowControl:
    """The timers of a process's calls, and its answer to a process that is late.

    A process `is_far_behind` if it would see the outcome of a new command too late. A member and a client each have
    their own way to tell that.
    """

    def __init__(self, context: Context, proposals: Proposals, catch_up: CatchUp) -> None:
        self._context = context
        self._proposals = proposals
        self._catch_up = catch_up
        self.unused_sessions = UnusedSessions(context, proposals)
        self._client_asks_until = -math.inf

    def tick(self, leader_commit: int, now: float, *, is_far_behind: bool) -> None:
        """Call it at each heartbeat. `leader_commit` is the highest commit index that this process knows."""
        context = self._context
        raft = context.raft
        proposals = self._proposals
        catch_up = self._catch_up
        proposals.pace.proposers = max(len(set(map(owner_of, context.sessions))), len(raft.voters), 1)
        proposals.pace.tick(raft.last_applied, raft.log.last_index, now)
        self.unused_sessions.tick(now)
        keeps_up = context.keeps_up(now)
        if context.installing or context.pause.readers:
            catch_up.suspend(is_installing=context.installing)
        else:
            catch_up.tick(raft.last_applied, raft.commit_index, leader_commit, now, keeps_up=keeps_up)
        if catch_up.asks and not keeps_up:
            proposals.pending.expect_answers(now)
        proposals.calls.check_wait(now)
        if not context.pause_holds_calls:
            reason = "this node is too far behind" if is_far_behind else "the cluster has not answered in time"
            proposals.expire(now, raft.log.last_index, reason if raft.leader_id else NO_LEADER)

    def on_lag_notice(self, now: float, *, is_from_client: bool = False) -> None:
        """Leaves time for a process that is late. The request of a client is passed on to the other members."""
        until = now + NOTICE_TIME * self._context.config.node_timeout
        self._proposals.pace.yields_until = until
        if is_from_client:
            self._client_asks_until = until

    def asks_for_time(self, now: float) -> bool:
        """Returns whether this member, or one of its clients, asks the other proposers for time to catch up."""
        return self._catch_up.asks or now < self._client_asks_until

    def may_send(self, now: float, *, is_far_behind: bool) -> bool:
        """Returns whether any entry may leave.

        If the process is far behind, this closes its window. It then sends only renewals, and only while it catches up.
        """
        self._proposals.pace.is_far_behind = is_far_behind
        return not is_far_behind or now < self._catch_up.renews_until
