"""Group commit: joins waiting storage jobs, so that they need only one write and one sync."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from raftfast.core.member import StoreJob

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
