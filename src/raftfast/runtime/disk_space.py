"""Watches the free disk space, so that commands are refused before the disk is full.

`DiskSpace` measures it. `DiskMonitor` decides when to measure, and tells the member. What follows from a shortage is
decided in `core/membership/shortage.py` and `compaction.py`.
"""

from __future__ import annotations

from collections.abc import Callable

from raftfast.core.member import Member
from raftfast.core.severity import WARNING
from raftfast.errors import StorageError

from .storage import Storage
from .world import Jobs, World

__all__ = ["DiskMonitor", "DiskSpace"]


_CHECK_INTERVAL = 1.0
"""Seconds between two checks of a disk to which the node writes nothing."""


class DiskSpace:
    """The free space of a folder's file system, compared with the reserve.

    There is a shortage while fewer than `reserve_bytes` would be left after the next rewrite, so that the rewrite that
    frees space always has enough space itself.

    `check` runs in a worker thread. The attributes may be read in any thread.
    """

    def __init__(self, storage: Storage, reserve_bytes: int) -> None:
        self._storage = storage
        self.reserve_bytes = reserve_bytes
        self.free: int | None = None
        """Free bytes by the last check, less those appended since. None if checks are disabled."""
        self.rewritten_bytes = 0
        """Bytes that the compaction in progress has written. They are part of what its rewrite needs."""
        self.shortage = ""
        """Describes the shortage for people. Empty if there is enough space."""
        self.is_lost = False
        """Whether files of the node were removed while it was running."""

    def check(self) -> None:
        """Checks the free space.

        If the file system does not report it, nothing changes. Blocking; for any worker thread.
        """
        if not self.reserve_bytes:
            return
        try:
            self.is_lost = not self._storage.is_in_place
            free = self.free = self._storage.free_bytes()
        except StorageError:
            return
        rewrite = self._storage.rewrite_bytes
        if free + min(self.rewritten_bytes, rewrite) >= self.reserve_bytes + rewrite:
            self.shortage = ""
        elif not self.shortage:
            self.shortage = (
                f"{self._storage.path}: {free} bytes are free on the disk, but {self.reserve_bytes} "
                f"(disk_reserve_bytes) and {rewrite} for the next rewrite are needed"
            )

    def subtract(self, nbytes: int) -> None:
        """Subtracts bytes that were written since the last check."""
        if self.free is not None:
            self.free -= nbytes

    @property
    def spare_bytes(self) -> float:
        """Bytes that may be written before the next check is due. Infinite if checks are disabled.

        This is half of the free space, because the written bytes also make the next rewrite larger.
        """
        if self.free is None:
            return float("inf")
        return (self.free - self.reserve_bytes - self._storage.rewrite_bytes) / 2

    @property
    def min_free_bytes(self) -> int:
        """The last quarter of the reserve, which is kept for what the node must write."""
        return self.reserve_bytes // 4

    @property
    def is_full(self) -> bool:
        """Whether less than `min_free_bytes` is left."""
        return self.free is not None and self.free < self.min_free_bytes

    def fits(self, size: int) -> bool:
        """Returns whether `size` bytes fit on the disk, according to the last check. True if checks are disabled."""
        return self.free is None or self.free >= size


class DiskMonitor:
    """Schedules the checks of `space`: once a second, and whenever the node has written its spare bytes.

    The driver adds to `unchecked_bytes` after each write. It must call `on_stored` if they exceed
    `max_unchecked_bytes`, and `start_check` at the time `check_at`. `on_checked` is called after each such check.
    """

    def __init__(
        self, jobs: Jobs, member: Member, space: DiskSpace, world: World, on_checked: Callable[[], None]
    ) -> None:
        self.space = space
        self.unchecked_bytes = 0
        """Bytes stored since the free disk space and the size of the file were last checked."""
        self.max_unchecked_bytes = 0.0
        self.check_at = world.clock() + _CHECK_INTERVAL if member.config.disk_reserve_bytes else float("inf")
        """Infinite while a check is in progress, and if checks are disabled."""
        self._jobs = jobs
        self._member = member
        self._world = world
        self._on_checked = on_checked
        member.shortage.on_news = self.start_check
        self.update_limits()

    def on_stored(self) -> None:
        """Subtracts `unchecked_bytes` from the free space, and starts a check if no spare bytes are left."""
        self.space.subtract(self.unchecked_bytes)
        self.unchecked_bytes = 0
        if self.space.spare_bytes < 0:
            self.start_check()
        self.update_limits()

    def start_check(self) -> None:
        """Has the disk's worker measure the free space, unless it does so already."""
        if self.check_at != float("inf"):
            self.check_at = float("inf")
            self._jobs.run("disk", self.space.check, self._end_check)

    def _end_check(self, _: None) -> None:
        self.check_at = self._world.clock() + _CHECK_INTERVAL
        self.update_limits()
        snapshot = self._member.outgoing_snapshots.newest
        if self.space.shortage and snapshot is not None:  # it is removed as soon as no transfer uses it
            snapshot.kept_until = min(snapshot.kept_until, self._world.clock() + self._member.config.node_timeout)
        self._on_checked()

    def update_limits(self) -> None:
        """Tells the member the result of the last measurement, and derives `max_unchecked_bytes` from it."""
        space = self.space
        proposals = self._member.proposals
        proposals.is_disk_full = space.is_full
        # Only a part of the spare bytes, so that a compaction can begin before they are used up.
        self.max_unchecked_bytes = min(self._member.config.rewrite_min_bytes / 8, space.spare_bytes / 4)
        if proposals.low_disk_reason != space.shortage:
            proposals.low_disk_reason = space.shortage
            self._world.log(WARNING, space.shortage or "the disk has enough space again")
