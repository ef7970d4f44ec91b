"""Decides whether a process that is late asks the proposers for time to catch up (PROTOCOL 6.8).

At full load all processes apply all the time, so a backlog shrinks only if the proposers leave some time unused.
"""

import math
from collections import deque

from raftfast.config import Config
from raftfast.messages import Module

LAG_NOTICE = Module(int.from_bytes(b"raftslow"), 0, b"")
"""The message that a member sends to the others at each heartbeat while it or one of its clients asks for time."""

# Times, in node timeouts.
NOTICE_TIME = 1 / 4  # for which a notice holds
_LATE_TIME = 1 / 6  # for which a committed entry may wait to be applied
_TRIAL_TIME = 2  # after which a process that does not keep up compares its rate with that of the cluster

_RATE_TO_ASK_AGAIN = 0.8
"""A process that has this share of the cluster's rate without asking would gain if it asked."""


class CatchUp:
    """Asks for time while this process is late, unless it is too slow to gain from that."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self.applied_entries = 0
        """How many entries this process has applied. Those that a snapshot skips say nothing about its speed."""
        self.asks = False
        self.renews_until = -math.inf
        """Until when this process renews its leases even if it is far behind."""
        self._commits: deque[tuple[float, int]] = deque()
        self._due_index = 0
        self._gains = True
        self._trial: tuple[float, int, int] | None = None
        """A *trial* compares this process's rate with the cluster's. This is the end of the present one, and
        `applied_entries` and the leader's commit index at its start."""

    def suspend(self, *, is_installing: bool) -> None:
        """Call it in place of `tick` while the process may not apply: time would not help it.

        A pause ends the present trial. The install of a snapshot counts toward it, because a process that is too slow
        needs one again and again.
        """
        self.asks = False
        if not is_installing:
            self._trial = None

    def tick(self, applied: int, committed: int, leader_commit: int, now: float, *, keeps_up: bool) -> None:
        """Call it at each heartbeat, with the index of the last applied entry.

        `committed` is the last entry that it could apply. `leader_commit` is the highest commit index that it knows.
        """
        timeout = self._config.node_timeout
        self._commits.append((now, committed))
        while self._commits[0][0] <= now - _LATE_TIME * timeout:
            self._due_index = self._commits.popleft()[1]
        is_late = applied < min(committed, self._due_index)
        if self._trial is not None and now >= self._trial[0]:
            _, applied_before, commit_before = self._trial
            needed = (leader_commit - commit_before) * (1.0 if self._gains else _RATE_TO_ASK_AGAIN)
            self._gains = self.applied_entries - applied_before >= max(needed, 1 if is_late else 0)
            self._trial = None
        if self._trial is None and (not self._gains or (is_late and not keeps_up)):
            self._trial = (now + _TRIAL_TIME * timeout, self.applied_entries, leader_commit)
        self.asks = is_late and self._gains
        if self.asks or keeps_up:  # after a stall, renewals must leave before the backlog has even arrived
            self.renews_until = now + self._config.proposal_timeout
