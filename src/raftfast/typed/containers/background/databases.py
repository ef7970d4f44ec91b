"""Drops Django's broken and old database connections around background work, as Django does around each request.

Django is used only if the program has imported and configured it.
"""

import asyncio
import logging
import math
import sys
import time
from typing import Any

from raftfast.runtime.tasks import start_task

_CHECK_INTERVAL = 1.0
"""Seconds for which a connection counts as working. A check costs a round trip to the database."""

_SILENCE = 60.0
"""Seconds for which further errors are only counted."""

_log = logging.getLogger("raftfast.node")

_logged_at = -math.inf
_unlogged = 0


def _django_db() -> Any:
    db = sys.modules.get("django.db")
    if hasattr(db, "close_old_connections") and sys.modules["django.conf"].settings.configured:
        return db
    return None


def drop_old_connections(*, only_after_errors: bool = False) -> None:
    """Closes the connections of this thread that are broken, or older than `CONN_MAX_AGE`."""
    if (db := _django_db()) is None:
        return
    try:
        if not only_after_errors or any(each.errors_occurred for each in db.connections.all()):
            db.close_old_connections()
    except Exception as error:  # the function has not failed, and the next one may need no database
        _log_seldom(error)


def _log_seldom(error: Exception) -> None:
    """Logs at most one error a minute, because it may occur twice for each job."""
    global _logged_at, _unlogged
    if time.monotonic() < _logged_at + _SILENCE:
        _unlogged += 1
        return
    more = f" ({_unlogged} times more since the last line)" if _unlogged else ""
    _logged_at = time.monotonic()
    _unlogged = 0
    _log.error("can't close Django's old database connections%s", more, exc_info=error)


async def drop_broken_connections() -> None:
    """Does that in the one thread in which Django's async calls run, but only after an error: all tasks share it."""
    if _django_db() is not None:
        await sys.modules["asgiref.sync"].sync_to_async(drop_old_connections)(only_after_errors=True)


class ConnectionCheck:
    """Closes the connections of one thread that no longer work, because the database has ended them while idle."""

    def __init__(self) -> None:
        self._due_at = -math.inf
        self._task: asyncio.Task[None] | None = None

    def is_due(self, work_is_periodic: bool) -> bool:
        """A periodic run always gets a check, because it is not repeated if it fails."""
        return _django_db() is not None and (work_is_periodic or time.monotonic() >= self._due_at)

    def run(self) -> None:
        """Checks the connections of this thread. One inside a transaction stays, so that its user gets the error."""
        self._due_at = time.monotonic() + _CHECK_INTERVAL
        try:
            for each in _django_db().connections.all():
                if each.connection is not None and each.autocommit and not _works(each):
                    each.close()
        except Exception as error:  # the function may need no database
            _log_seldom(error)

    async def enqueue(self) -> None:
        """Puts the check ahead of Django's later async calls. It does not wait, because their thread may be busy."""
        if self._task is None or self._task.done():
            self._task = start_task(sys.modules["asgiref.sync"].sync_to_async(self.run)())
        await asyncio.sleep(0)


def _works(connection: Any) -> bool:
    try:
        if connection.vendor == "sqlite":  # its `is_usable` is always true
            connection.connection.cursor().close()
    except connection.Database.Error:
        return False
    return bool(connection.is_usable())
