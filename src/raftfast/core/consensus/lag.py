"""Tells whether a node keeps up with the commit index of its leader (PROTOCOL 5.7)."""

from collections import deque

from raftfast.config import Config


class Lag:
    """Samples of the leader's commit index, each with the time at which this node learned it.

    A node keeps up if it has applied a commit index that it learned within the last T, and its leader has not told
    it otherwise.
    """

    __slots__ = ("_config", "_samples", "highest_overdue", "next_sample_at", "overdue_index")

    def __init__(self, config: Config) -> None:
        self._config = config
        self._samples: deque[tuple[float, int]] = deque()
        self.next_sample_at = 0.0
        """The caller need not call `add` before this time."""
        self.overdue_index = 0
        """An index that was committed more than T ago. A member that lacks it is too far behind."""
        self.highest_overdue = 0
        """The same, but `clear` keeps it: a new link or leader does not shorten the backlog."""

    def add(self, commit_index: int, now: float) -> None:
        """Records the commit index of a leader that has committed an entry of its own term."""
        samples = self._samples
        samples.append((now, commit_index))
        while now - samples[0][0] > self._config.node_timeout:
            self.add_overdue(samples.popleft()[1])
        self.next_sample_at = now + self._config.heartbeat_interval / 2

    def add_overdue(self, index: int) -> None:
        self.overdue_index = max(self.overdue_index, index)
        self.highest_overdue = max(self.highest_overdue, index)

    def clear(self) -> None:
        """Forgets the samples, so that the node must reach the next commit index that it learns."""
        self._samples.clear()
        self.overdue_index = 0
        self.next_sample_at = 0.0

    @property
    def newest(self) -> tuple[float, int] | None:
        """The time and the commit index of the last sample, if there is one."""
        return self._samples[-1] if self._samples else None

    def committed_by(self, moment: float) -> int:
        """Returns an index that was committed by `moment`, which must be less than T ago."""
        return max((index for at, index in self._samples if at <= moment), default=self.overdue_index)

    def keeps_up(self, last_applied: int, now: float) -> bool:
        if last_applied < self.overdue_index:
            return False
        oldest = now - self._config.node_timeout
        return any(index <= last_applied and at >= oldest for at, index in self._samples)
