"""Waits without being interrupted by a cancellation, for steps that must complete, such as closing a node's folder.

Use it only for futures that are certain to complete.
"""

from __future__ import annotations

import asyncio
from typing import Any


async def wait_uncancelled(future: asyncio.Future[Any]) -> None:
    """Waits until `future` is done, and ignores its result. A cancellation of the caller is raised only afterwards."""
    cancelled: asyncio.CancelledError | None = None
    while not future.done():
        try:
            await asyncio.wait([future])
        except asyncio.CancelledError as error:
            cancelled = error
    if cancelled is not None:
        raise cancelled
