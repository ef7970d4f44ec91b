"""A user's `Session` on a host of `Wiring`, in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from types import SimpleNamespace
from typing import Any

from raftfast import Session
from wiring import Host, Wiring

LONG_LOG = {"trim_keep": 1000}
SHORT_LOG = {"trim_keep": 1, "trim_keep_time": 0.0, "max_log_bytes": 400}


def session_of(host: Host, window: int = 8) -> Session:
    loop = SimpleNamespace(create_future=asyncio.get_running_loop().create_future, time=host.clock)
    engine: Any = SimpleNamespace(member=host.member, loop=loop, schedule=host.driver.schedule, check_loop=int)
    engine.new_future = loop.create_future
    return Session(lambda: engine, window, host.member.new_session_id())


async def run(world: Wiring, seconds: float) -> None:
    for _ in range(round(seconds * 10)):
        await asyncio.sleep(0)
        world.run(0.1)


async def result_of(world: Wiring, call: Awaitable[Any]) -> Any:
    task = asyncio.ensure_future(call)
    for _ in range(100):
        if not task.done():
            await run(world, 0.1)
    return task.result()


class Prices:
    """A session that proposes rising numbers, and does not wait for the answers."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self.session = session_of(host, 1024)
        self.calls: list[asyncio.Task[Any]] = []

    async def propose_for(self, seconds: float) -> None:
        for _ in range(round(seconds * 10)):
            self.calls.append(asyncio.create_task(self.session.propose(b"%d" % len(self.calls), wait=True)))
            await run(self.host.wiring, 0.1)

    async def assert_order(self) -> None:
        for call in self.calls:
            assert await result_of(self.host.wiring, call)
        assert [int(each) for each in self.host.machine.applied if each.isdigit()] == list(range(len(self.calls)))
        assert self.host.member.proposals.intake.count == 0
