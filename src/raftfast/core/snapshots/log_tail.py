"""How much log a leader keeps in memory, so that the entries after a snapshot outlast its transfer (PROTOCOL 7)."""

import math

from raftfast.core.consensus.leading import Leadership
from raftfast.core.context import Context

from .outgoing import OutgoingSnapshot

_MAX_FACTOR = 64
"""The log in memory grows to at most this multiple of `max_log_bytes`: 16 GiB by default."""

_KEEP_FACTOR_TIMEOUTS = 4
"""Node timeouts for which a raised limit of the log outlasts the need for a snapshot. A link may be down meanwhile."""


class LogTail:
    """Raises the limit of the log while members catch up from snapshots, and lowers it afterwards."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.factor = 1
        """The limit, as a multiple of `max_log_bytes`."""
        self.needed_at = -math.inf
        """When a member last needed a snapshot."""

    def make_room_after(self, snapshot: OutgoingSnapshot) -> None:
        """Raises the limit when a transfer begins, if the entries after its snapshot may already fill the log."""
        if snapshot.index < self._context.raft.last_applied:
            self._scale(max(2, self.factor))

    def lengthen_after(self, snapshot: OutgoingSnapshot, factor: int, peer: str) -> None:
        """Doubles `factor` if the entries after `snapshot` are gone in spite of it, once for all its receivers."""
        context = self._context
        if snapshot.index < context.raft.log.boundary_index and not snapshot.was_too_old:
            snapshot.was_too_old = True
            self._scale(min(max(2 * factor, self.factor), _MAX_FACTOR))
            limit = self.factor * context.config.max_log_bytes
            fault = f"the writes have outrun the snapshot for {context.display_name(peer)}"
            remedy = "if this repeats, write less until that member has caught up, or stop it"
            context.report(f"{fault}, so the log in memory may grow to {limit} bytes: {remedy}")

    def shorten(self, leadership: Leadership | None, now: float) -> None:
        """Returns to `max_log_bytes`, unless a member has just needed a snapshot, or still lacks more than that."""
        config = self._context.config
        if self.factor == 1 or now < self.needed_at + _KEEP_FACTOR_TIMEOUTS * config.node_timeout:
            return
        log = self._context.raft.log
        lacking = 0 if leadership is None else log.last_index - leadership.min_needed_index(now)
        if lacking * log.nbytes <= len(log) * config.max_log_bytes:
            self._scale(1)

    def _scale(self, factor: int) -> None:
        self.factor = factor
        self._context.raft.scale_log_limit(factor)
