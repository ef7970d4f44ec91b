"""Tells whether a node keeps up with the commit index of its leader (PROTOCOL 5.7)."""

from __future__ import annotations

from collections import deque

from ..config import Config

__all__ = ["Lag"]


class Lag:
    """Samples of the leader's commit index, each with the time at which this node learned it.

    A node keeps up if it has applied a commit index that it learned within the last T.
    """

    __slots__ = ("_config", "_samples", "next_sample_at")

    def __init__(self, config: Config) -> None:
        self._config = config
        self._samples: deque[tuple[float, int]] = deque()
        self.next_sample_at = 0.0
        """The caller need not call `add` before this time."""

    def add(self, commit_index: int, now: float) -> None:
        """Records the commit index of a leader that has committed an entry of its own term."""
        samples = self._samples
        samples.append((now, commit_index))
        while now - samples[0][0] > self._config.node_timeout:
            samples.popleft()
        self.next_sample_at = now + self._config.heartbeat_interval / 2

    def clear(self) -> None:
        """Forgets the samples, so that the node must reach the next commit index that it learns."""
        self._samples.clear()
        self.next_sample_at = 0.0

    def keeps_up(self, last_applied: int, now: float) -> bool:
        """Returns whether a node that has applied `last_applied` is at most T behind."""
        oldest = now - self._config.node_timeout
        return any(index <= last_applied and at >= oldest for at, index in self._samples)
