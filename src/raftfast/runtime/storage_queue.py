"""Queues the jobs that change `nodes.conf`, and runs them in the order of the turns that made them."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Protocol

from raftfast.core.calls.pace import LONG_STEP
from raftfast.core.histogram import Histogram
from raftfast.core.member import Member, StoreJob
from raftfast.records import StoredState

from .disk_space import DiskMonitor
from .group_commit import Rewrite, join_jobs
from .jobs import Jobs
from .log_messages import NodeLog
from .storage import Storage
from .world import World

__all__ = ["StorageQueue"]

_SLOW_DISK = "the disk was slow to store log entries"


class _Driver(Protocol):
    """See `Driver`."""

    def on_appended(self, job: StoreJob, nbytes: int, error: BaseException | None) -> None: ...


class StorageQueue:
    """The storage jobs of one member. `complete_image` is that of the `Rewriter`.

    Invariant: only one job runs at a time.
    """

    def __init__(
        self,
        driver: _Driver,
        member: Member,
        storage: Storage,
        world: World,
        jobs: Jobs,
        disk: DiskMonitor,
        node_log: NodeLog,
        complete_image: Callable[[StoredState], StoredState],
    ) -> None:
        self.waiting: deque[StoreJob | Rewrite] = deque()
        self.queued = 0
        """The number of jobs that were ever added. Of these, `_taken` have begun, and `done` have ended."""
        self._taken = 0
        self.done = 0
        self.fsync_times = Histogram()
        """How long the disk took to store log entries."""
        self._storing_since = 0.0
        """When the write in progress began."""
        self._driver = driver
        self._member = member
        self._storage = storage
        self._world = world
        self._jobs = jobs
        self._disk = disk
        self._node_log = node_log
        self._complete_image = complete_image

    def add(self, job: StoreJob | Rewrite | None = None) -> None:
        """Adds a storage job, if one is given, and starts the next job if none is running.

        Jobs that have queued up meanwhile are joined into one write and one sync (group commit).
        """
        if job is not None:
            self.waiting.append(job)
            self.queued += 1
        if not self.waiting or self.done < self._taken:
            return
        first = self.waiting.popleft()
        self._storing_since = self._world.clock()
        if isinstance(first, Rewrite):
            self._member.raft.writes.is_rewriting = True
            self._jobs.run("disk", first.work, partial(self._on_rewritten, first))
        else:
            joined = join_jobs(first, self.waiting) if self.waiting else first
            if joined.image is None and joined.hard_state is None and joined.truncate_from is None:
                self._world.append(joined.first_index, joined.lines, partial(self._driver.on_appended, joined))
            else:
                self._jobs.run("disk", lambda: self._store(joined), lambda _: self._driver.on_appended(joined, 0, None))
        self._taken = self.queued - len(self.waiting)

    def end_write(self, nbytes: int, now: float) -> None:
        """Notes that the running `StoreJob` has ended. The next job waits for a call of `add`."""
        self.done = self._taken
        self.count_writes(nbytes, [now - self._storing_since])

    def count_writes(self, nbytes: int, times: list[float]) -> None:
        """Counts writes to the log. `times` has how many seconds each took."""
        self._disk.unchecked_bytes += nbytes
        for each in times:
            self.fsync_times.add(each)
            if each > LONG_STEP:
                self._node_log.slow(_SLOW_DISK, each, self._world.clock())

    def _store(self, job: StoreJob) -> None:
        hard_state = job.hard_state
        if job.image is not None:
            stored = self._complete_image(job.image)
            self._storage.reclaim()  # unlike a compaction, this job can't wait until a removal of the folder is noticed
            self._storage.rewrite(stored, job.keep_above, hard_state=hard_state, reset=job.reset)
            hard_state = None
        self._storage.append(hard_state, job.truncate_from, job.first_index, job.lines)
        self._disk.space.check()

    def _on_rewritten(self, rewrite: Rewrite, result: int | Exception) -> None:
        self.done = self._taken
        self._member.raft.writes.is_rewriting = False
        rewrite.then(result)
        self._disk.update_limits()
        self.add()
