"""Logs and counts the compactions of a node, and the snapshots that it has sent or installed."""

from collections.abc import Callable
from enum import StrEnum
from typing import NamedTuple

from raftfast.core.histogram import Histogram
from raftfast.core.member import Member
from raftfast.core.orders import Transfer
from raftfast.core.severity import INFO, WARNING
from raftfast.runtime.log_messages import NodeLog

_LINES_PER_MINUTE = 5
"""Lines of one kind that are logged before the others are summed up. A start alone may cause two compactions."""


class LastCompaction(NamedTuple):
    """A compaction that has replaced `log_bytes` of log, up to `last_index`, by a state of `state_bytes`."""

    last_index: int
    log_bytes: int
    state_bytes: int
    seconds: float
    ended_at: float
    pause_seconds: float
    reason: StrEnum
    """A `compaction.Reason`."""


class SnapshotActivity:
    """The figures since the start of the node, for the metrics and for `raftfast status`."""

    def __init__(self, member: Member, node_log: NodeLog, clock: Callable[[], float]) -> None:
        self.last_compaction: LastCompaction | None = None
        self.compaction_times = Histogram()
        self.send_times = Histogram()
        self.install_times = Histogram()
        self._member = member
        self._node_log = node_log
        self._clock = clock

    def on_compacted(
        self, index: int, log_bytes: int, state_bytes: int, began_at: float, pause_seconds: float, reason: StrEnum
    ) -> None:
        """Records a compaction that has just become durable."""
        now = self._clock()
        self.last_compaction = LastCompaction(index, log_bytes, state_bytes, now - began_at, now, pause_seconds, reason)
        self._member.count("compactions")
        self._member.count("compacted_bytes", log_bytes)
        figures = f"index {index}, {log_bytes} bytes of log replaced by a state of {state_bytes} bytes"
        self._record(self.compaction_times, "compacted the log", figures, now - began_at, f", because {reason}")

    def on_stalled(self, written_bytes: int, began_at: float) -> None:
        now = self._clock()
        how = f"{written_bytes} bytes written in {now - began_at:.0f} s; check the disk, and what snapshot() waits for"
        self._node_log.repeated(WARNING, "a compaction makes no progress, so the log keeps growing", how, now)

    def on_generator_read(self, method: str, began_at: float) -> None:
        """Warns once if commands have waited long for a `snapshot` that is not known to read a copy."""
        seconds = self._clock() - began_at
        if seconds > self._member.config.heartbeat_interval:
            self._member.report(
                f"commands waited {seconds:.2f} s for {method}(), because its result may read the state itself. They "
                "need not wait if the class sets `snapshot_is_copy = True`, and the method copies the state, including "
                "mutable values, into a local variable: `items = list(self.items); return map(encode, items)`",
                once="snapshot with yield",
            )

    def on_sent(self, transfer: Transfer) -> None:
        """Records that a member has installed a snapshot of this node, or that a client was sent the last piece."""
        self._on_transfer(self.send_times, "snapshot_sent_bytes", f"sent a snapshot to {transfer.peer}", transfer)

    def on_installed(self, transfer: Transfer) -> None:
        what = f"Installed snapshot from {transfer.peer}"
        self._on_transfer(self.install_times, "snapshot_installed_bytes", what, transfer)

    def _on_transfer(self, times: Histogram, counter: str, what: str, transfer: Transfer) -> None:
        self._member.count(counter, transfer.total)
        figures = f"index {transfer.last_index}, term {transfer.last_term}, {transfer.total} bytes"
        self._record(times, what, figures, self._clock() - transfer.began_at)

    def _record(self, times: Histogram, what: str, figures: str, seconds: float, suffix: str = "") -> None:
        times.add(seconds)
        how = f"{figures}, in {seconds:.3f} s{suffix}"
        self._node_log.repeated(INFO, what, how, self._clock(), lines=_LINES_PER_MINUTE)
