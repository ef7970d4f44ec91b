"""Queues the jobs that change `nodes.conf`, and runs them in the order of the turns that made them."""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple, Protocol

from raftfast.core.calls.pace import LONG_STEP
from raftfast.core.histogram import Histogram
from raftfast.core.member import Member, StoreJob
from raftfast.records import StoredState

from .disk_space import DiskMonitor
from .jobs import Jobs
from .log_messages import NodeLog
from .storage import Storage
from .world import World

_MAX_JOB_BYTES = 1 << 20
"""Jobs larger than this are not joined with later ones, so that progress stays visible on a slow disk."""


class Rewrite(NamedTuple):
    """A job that replaces the file. `work` runs in the "disk" worker, and `then` gets its result."""

    work: Callable[[], int | Exception]
    then: Callable[[int | Exception], None]


def join_jobs(job: StoreJob, waiting: deque[StoreJob | Rewrite]) -> StoreJob:
    """Joins `job` with the jobs waiting behind it, as far as one write and one sync can store them.

    Removes the joined jobs from `waiting`. The result has the ticket of the last one, which confirms all of them.
    """
    lines = list(job.lines)
    hard_state = job.hard_state
    ticket = job.ticket
    first_index = job.first_index
    nbytes = sum(map(len, lines))
    while waiting:
        following = waiting[0]
        if not isinstance(following, StoreJob) or following.image is not None:
            break
        if following.truncate_from is not None or nbytes > _MAX_JOB_BYTES:
            break
        if following.lines:
            first_index = following.first_index if not lines else first_index
            lines += following.lines
            nbytes += sum(map(len, following.lines))
        hard_state = following.hard_state or hard_state
        ticket = following.ticket
        waiting.popleft()
    return job._replace(lines=lines, hard_state=hard_state, ticket=ticket, first_index=first_index)


class _Driver(Protocol):
    """See `Driver`."""

    def on_appended(self, job: StoreJob, nbytes: int, error: BaseException | None) -> None: ...


@dataclass(eq=False)
class StorageQueue:
    """The storage jobs of one member. Only one job runs at a time."""

    _driver: _Driver
    _member: Member
    _storage: Storage
    _world: World
    _jobs: Jobs
    _disk: DiskMonitor
    _node_log: NodeLog
    _complete_image: Callable[[StoredState], StoredState]
    """That of the `Rewriter`."""

    waiting: deque[StoreJob | Rewrite] = field(default_factory=deque)
    queued: int = 0
    """The number of jobs that were ever added. Of these, `_taken` have begun, and `done` have ended."""
    _taken: int = 0
    done: int = 0
    fsync_times: Histogram = field(default_factory=Histogram)
    """How long the disk took to store log entries."""
    _storing_since: float = 0.0
    """When the write in progress began."""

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
                self._node_log.slow("the disk was slow to store log entries", each, self._world.clock())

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
