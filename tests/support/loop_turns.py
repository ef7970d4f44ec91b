"""Helpers that let an event loop run for some turns, and that cancel a call at each of its awaits."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any


async def turns(count: int = 20) -> None:
    """Lets the loop run for some turns, which is enough for everything that is due."""
    for _ in range(count):
        await asyncio.sleep(0)


async def cancelled_after(count: int, call: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
    """Starts `call`, cancels it after some turns, and returns its finished task. `cancelled()` says how it ended."""
    task = asyncio.ensure_future(call)
    await turns(count)
    task.cancel()
    await asyncio.wait([task])
    return task
