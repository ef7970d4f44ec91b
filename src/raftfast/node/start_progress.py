"""Logs the progress of a start while a thread loads the data directory. `NodeLog` takes over once the member exists."""

import asyncio
import logging
from concurrent.futures import Future

from raftfast.core.snapshots.restore_progress import RestoreProgress
from raftfast.runtime import log_messages
from raftfast.runtime.opening import Opened

_log = logging.getLogger("raftfast.node")


async def until_opened(opening: Future[Opened], progress: RestoreProgress) -> Opened:
    """Returns the result of `opening`, or raises its error. Logs `progress` every few seconds meanwhile."""
    loop = asyncio.get_running_loop()
    began_at = loop.time()
    timer: asyncio.TimerHandle

    def report() -> None:
        nonlocal timer
        timer = loop.call_later(log_messages.PROGRESS_PAUSE, report)
        work = "loading the data directory"
        if progress.total:
            work = f"restoring the stored state of {progress.total} bytes: {progress.percent} % read"
        _log.info("not ready for %.0f s: %s", loop.time() - began_at, work)

    timer = loop.call_later(log_messages.PROGRESS_PAUSE, report)
    try:
        return await asyncio.wrap_future(opening)
    finally:
        timer.cancel()
