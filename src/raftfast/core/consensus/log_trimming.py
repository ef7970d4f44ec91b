"""Decides how far the log in memory may be trimmed: only applied entries that no member needs (PROTOCOL 7).

Storage is not affected: the file keeps all entries above its own stored state.
"""

from collections import deque
from collections.abc import Callable

from raftfast.config import Config
from raftfast.hot import RaftLog

_MAX_BYTES_PER_KEPT_ENTRY = 256 << 10
"""If entries are larger on average, fewer than `trim_keep` stay, so that an idle member holds little memory."""


class Trimming:
    """Samples of when entries were applied, and the trimming limit that follows from them.

    Invariant: the samples are in ascending order of time and index.
    """

    __slots__ = ("_applied_at", "_config", "max_bytes", "next_sample_at", "stored_index", "stored_tail_bytes")

    def __init__(self, config: Config) -> None:
        self._config = config
        self.next_sample_at = 0.0
        """When to sample next: often enough for `trim_keep_time`, but not after every entry."""
        self.max_bytes = config.max_log_bytes
        """Above this size applied entries are trimmed even if a member needs them.

        It exceeds `max_log_bytes` while a member needs the entries after a snapshot.
        """
        self.stored_index = 0
        self.stored_tail_bytes = 0
        """Up to this size of the log, the entries above `stored_index` stay, so that the stored state can be sent."""
        self._applied_at: deque[tuple[float, int]] = deque()

    def clear(self) -> None:
        """Forgets the samples, because the log was dropped or replaced."""
        self._applied_at.clear()

    def target(
        self, log: RaftLog, last_applied: int, min_needed_index: Callable[[float], int], now: float, spared: int = 0
    ) -> int:
        """Returns the index to trim to, or the boundary if nothing can be dropped.

        Entries above `min_needed_index(now)` are kept, unless the log has outgrown its size limit by more than `spared`
        bytes.
        """
        config = self._config
        boundary = log.boundary_index
        target = boundary
        if now >= self.next_sample_at:
            self.next_sample_at = now + config.trim_keep_time / 8
            if not self._applied_at or self._applied_at[-1][1] != last_applied:
                self._applied_at.append((now, last_applied))
        keep = config.trim_keep
        if log.nbytes > len(log) * _MAX_BYTES_PER_KEPT_ENTRY:
            keep = keep * len(log) * _MAX_BYTES_PER_KEPT_ENTRY // log.nbytes
        if last_applied - boundary > 2 * keep:
            target = min(last_applied - keep, min_needed_index(now), self._applied_long_ago(boundary, now))
            if self.stored_index >= boundary and log.nbytes <= self.stored_tail_bytes:
                target = min(target, self.stored_index)
        if (excess := log.nbytes - spared - self.max_bytes) > 0:
            target = max(target, self._oversize(log, last_applied, excess))
        return target if target > boundary else boundary

    def _applied_long_ago(self, boundary: int, now: float) -> int:
        samples = self._applied_at
        limit = now - self._config.trim_keep_time
        while len(samples) > 1 and samples[1][0] <= limit:
            samples.popleft()
        return samples[0][1] if samples and samples[0][0] <= limit else boundary

    def _oversize(self, log: RaftLog, last_applied: int, excess: int) -> int:
        """Returns how far to trim so that the log fits its size limit again."""
        index = log.boundary_index
        while excess > 0 and index < last_applied:
            index += 1
            excess -= len(log.line(index))
        return index
