"""Lets a member wait for its folder while gunicorn reloads.

On HUP, gunicorn starts the new worker while the old one finishes its requests. A worker that fails to start ends the
whole server. gunicorn lets the old worker live for as long as it works, whatever its `graceful_timeout` is.
"""

import asyncio
import logging
import os
from pathlib import Path

from raftfast.runtime.storage import FolderInUse, refuse_if_in_use

_MIN_AGE_SECONDS = 0.5
"""A worker that is not older than this one by so much was started with it, and is not going to end."""

_POLL_SECONDS = 0.05

_log = logging.getLogger("raftfast.node")


async def wait_for_former_worker(directory: str) -> None:
    """Waits while an older worker of the same gunicorn has the folder."""
    if not os.environ.get("SERVER_SOFTWARE", "").startswith("gunicorn/"):
        return
    awaited = 0
    while (pid := _holder(directory)) and _is_older_sibling(pid):
        if pid != awaited:
            _log.warning(
                'waiting for the worker with pid %d to leave %s; with mode="auto" there is no wait', pid, directory
            )
            awaited = pid
        await asyncio.sleep(_POLL_SECONDS)


def _holder(directory: str) -> int:
    """Returns the id of the process that has the folder, or 0."""
    try:
        refuse_if_in_use(directory)
    except FolderInUse as error:
        return error.pid
    return 0


def _is_older_sibling(pid: int) -> bool:
    """Returns whether a process has our parent and began well before us. Without /proc, any other process may."""
    try:
        theirs, ours = (Path(f"/proc/{each}/stat").read_bytes().rpartition(b")")[2].split() for each in (pid, "self"))
    except OSError:
        return pid not in (os.getpid(), os.getppid())
    # Counted after the command's name, these are fields 4 and 22 of proc_pid_stat(5): ppid and starttime.
    return theirs[1] == ours[1] and int(ours[19]) - int(theirs[19]) > _MIN_AGE_SECONDS * os.sysconf("SC_CLK_TCK")
