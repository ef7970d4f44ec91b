"""Calls that other threads pass to an event loop."""

from __future__ import annotations

import asyncio
import inspect

import pytest

from raftfast.node.threads.inbox import Inbox, ThreadCall


def test_calls_start_in_order_after_one_wake_up_even_if_a_thread_never_resumes(monkeypatch) -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        wake = loop.call_soon_threadsafe
        wakes = []
        monkeypatch.setattr(loop, "call_soon_threadsafe", lambda call: (wakes.append(call), wake(call)))
        inbox = Inbox(loop)
        ended = asyncio.Queue[int]()
        for rounds in (1, 2):
            calls = [
                ThreadCall(asyncio.sleep(0, n), lambda n=n: ended.put_nowait(n), is_awaited=True) for n in range(8)
            ]
            for call in calls:
                inbox.put(call)
            assert [await ended.get() for _ in calls] == [call.result() for call in calls] == list(range(8))
            assert len(wakes) == rounds

    asyncio.run(asyncio.wait_for(main(), 60))


@pytest.mark.parametrize("steps", [0, 1, 3])
async def test_cancelled_call_ends_once_and_its_task_is_cancelled(steps: int) -> None:
    inbox = Inbox(asyncio.get_running_loop())
    ends = []
    work = asyncio.sleep(60)
    call = ThreadCall(work, lambda: ends.append(1), is_awaited=False)
    inbox.put(call)
    for _ in range(steps):
        await asyncio.sleep(0)
    inbox.cancel_all()
    assert ends == [1]
    for _ in range(5):
        await asyncio.sleep(0)
    assert inspect.getcoroutinestate(work) == inspect.CORO_CLOSED
    assert ends == [1]
