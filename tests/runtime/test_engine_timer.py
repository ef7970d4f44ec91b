"""`Engine.wake` replaces the time that was given before, although the timers of the event loop keep running."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from node_cluster import CONFIG
from raftfast import Node


@pytest.mark.parametrize("delays", [(0.01, 0.03), (0.03, 0.01), (0.03, 0.01, 0.03)])
def test_only_the_time_that_was_given_last_causes_a_tick(tmp_path: Path, delays: tuple[float, ...]) -> None:
    asyncio.run(check(tmp_path, delays))


async def check(tmp_path: Path, delays: tuple[float, ...]) -> None:
    async with Node(tmp_path, bus_port=0, config=CONFIG) as node:
        engine = node._running()
        wake = engine.wake
        ticks: list[float] = []
        engine.wake = lambda at: None
        engine.driver.tick = lambda: ticks.append(engine.clock())
        began = engine.clock()
        for delay in delays:
            wake(began + delay)
        await asyncio.sleep(0.05)
        assert len(ticks) == 1
        assert ticks[0] > began + delays[-1] - 0.005
        wake(began + 1000)
        wake(began + 2000)
        timers = list(engine._timers.values())
        await node.abort()
    assert all(timer.cancelled() for timer in timers)
