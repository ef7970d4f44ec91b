"""Failed attempts to write the state, for a compaction or for a snapshot to send.

Such a failure ends no member, because the log still has everything. The next attempt only has to wait.
"""

import math
import traceback
from collections.abc import Callable
from dataclasses import dataclass

from raftfast.core.member import Member
from raftfast.core.severity import WARNING
from raftfast.errors import InvariantViolation, RaftError, describe
from raftfast.runtime.disk_space import DiskSpace
from raftfast.runtime.log_messages import NodeLog
from raftfast.runtime.storage import Storage

_MIN_DELAY = 1.0


def result_or_error[T](storage: Storage, work: Callable[[], T]) -> T | Exception:
    """Returns the result of `work`, or its error if the node can go on. That includes any error of `snapshot()`."""
    try:
        return work()
    except Exception as error:
        if storage.failed is not None or isinstance(error, InvariantViolation):
            raise
        traceback.clear_frames(error.__traceback__)  # their variables may hold a copy of the whole state
        return error


def delay_after(seconds: float) -> float:
    """Returns how long to wait after an attempt that took `seconds`, and has failed or freed little."""
    return max(_MIN_DELAY, 10 * seconds)


@dataclass(eq=False)
class Backoff:
    """The delay after the last failed attempt."""

    _member: Member
    _space: DiskSpace
    _node_log: NodeLog
    _clock: Callable[[], float]
    _retry_at: float = -math.inf
    _shortage_counts_at: float = math.inf
    """If a check sees a shortage from this time on, the delay ends with that shortage."""
    _has_failed: bool = False
    """Whether an attempt has failed since the last compaction."""
    _waits_for_space: bool = False
    """Whether the delay ends with the present shortage."""

    @property
    def is_waiting(self) -> bool:
        return self._clock() < self._retry_at

    def may_write(self, size: int) -> bool:
        """Returns whether the delay is over, and a state of `size` bytes fits on the disk."""
        return not self.is_waiting and self._space.fits(size)

    def on_failure(self, error: Exception, began_at: float) -> None:
        """Begins the delay, and logs the error. An unexpected kind of error gets its traceback once."""
        now = self._clock()
        self._retry_at = now + delay_after(now - began_at)
        # The attempt's own file may have caused the shortage. An early attempt would then fail again. So after a
        # repeated failure, only a shortage that lasts counts.
        self._shortage_counts_at = now + _MIN_DELAY if self._has_failed else now
        self._waits_for_space = bool(self._space.shortage) and not self._has_failed
        self._has_failed = True
        cause = str(error) if isinstance(error, RaftError) else describe(error)
        self._node_log.repeated(WARNING, "the state can't be stored now, so the log keeps growing", cause, now)
        if not isinstance(error, RaftError | MemoryError):
            lines = "".join(traceback.format_exception(error)).rstrip()
            self._member.report(f"snapshot() has failed:\n{lines}", once=f"snapshot {type(error).__name__}")

    def on_compacted(self) -> None:
        """Notes that the state was stored, so that the next failure is a first one."""
        self._has_failed = False

    def on_disk_checked(self) -> None:
        """Ends the delay when a shortage ends, because a member may wait for a snapshot."""
        if self._space.shortage:
            self._waits_for_space = self._clock() >= self._shortage_counts_at
        elif self._waits_for_space:
            self.clear()

    def clear(self) -> None:
        self._waits_for_space = False
        self._retry_at = -math.inf
