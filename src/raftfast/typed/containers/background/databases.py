"""Drops Django's broken and old database connections around background work, as Django does around each request.

Django is used only if the program has imported and configured it.
"""

from __future__ import annotations

import logging
import sys
from typing import Any

__all__ = ["drop_broken_connections", "drop_old_connections"]

_log = logging.getLogger("raftfast.node")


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
    except Exception:  # the function has not failed, and the next one may need no database
        _log.exception("can't close Django's old database connections")


async def drop_broken_connections() -> None:
    """Does that in the one thread in which Django's async calls run, but only after an error: all tasks share it."""
    if _django_db() is not None:
        await sys.modules["asgiref.sync"].sync_to_async(drop_old_connections)(only_after_errors=True)
