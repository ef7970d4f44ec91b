"""The part `busy` of `fixed_rate.py`: writes at a fixed rate beside the service's own requests. Needs FastAPI.

    none    no process has other work
    web     FastAPI under uvicorn answers 64 connections. Each request reads 20 orders from the local state
    passes  one request blocks each pass of the event loop for 25 ms. It sleeps, and so needs no core
    join    the same on the leader, while a new member catches up by InstallSnapshot

Three processes each send a third of the writes: the members, or two members and the busy client. The other work ends
with the load, so the max latency shows how far the busy process has fallen behind by then.
"""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Collection, Iterator

from cluster import HOST, LOOP, loop_factory
from fixed_load import MEMBERS, NEW_MEMBER, Measurement, add_member, begin_load, fill_and_age, measure_step
from services import Group
from workers.fixed_rate_process import LoadedLargeDictMember
from workers.large_state_process import Order, Setup, order, order_key

CLIENT = NEW_MEMBER + 1
CONNECTIONS = 64
ORDERS_PER_PAGE = 20
PASS_SECONDS = 0.025
SMALL_RECORDS = 20_000
"""The size of the state in the rows without a new member."""

WORK = {
    "none": "none",
    "web": f"FastAPI, {CONNECTIONS} connections",
    "passes": f"passes of {1e3 * PASS_SECONDS:.0f} ms",
    "join": f"passes of {1e3 * PASS_SECONDS:.0f} ms, and a new member joins",
}
ROLES = {"follower": "a follower", "leader": "the leader", "client": "a client"}


class BusyProcess(LoadedLargeDictMember):
    """A member or client whose event loop also serves requests."""

    async def serve_orders(self) -> int:
        """Starts the web application, and returns its port."""
        import fastapi

        app = fastapi.FastAPI()

        @app.get("/")
        async def page() -> list[Order]:
            return [self.node.state.users[order_key(number % self.size())] for number in range(ORDERS_PER_PAGE)]

        return self._serve(app)

    async def write_until_trimmed(self) -> None:
        """Makes sure that a new member needs a snapshot. A small state may have too few entries for that."""
        while not self.node.status().boundary_index:
            await self.put(0)

    async def begin_passes(self, seconds: float) -> None:
        """Blocks each pass of the event loop for that long, or until the load stops."""

        async def block() -> float:
            began = time.monotonic()
            count = 0
            while not count or (self._is_sending and time.monotonic() < began + seconds):
                time.sleep(PASS_SECONDS)
                count += 1
                await asyncio.sleep(0)
            return count / (time.monotonic() - began)

        self._is_sending = True
        self._passes = asyncio.create_task(block())

    async def end_passes(self) -> float:
        """Waits for the last blocked pass. Returns the passes a second."""
        return await self._passes


async def get_pages(port: int, seconds: float) -> float:
    """Sends one request after the other on each connection. Returns the answers a second."""

    async def connection() -> int:
        reader, writer = await asyncio.open_connection(HOST, port)
        count = 0
        while not count or time.monotonic() < began + seconds:
            writer.write(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
            head = await reader.readuntil(b"\r\n\r\n")
            if not (found := re.match(rb"HTTP/1.1 200 .*content-length: (\d+)", head, re.DOTALL)):
                raise RuntimeError(f"the service has answered with {head!r}")
            await reader.readexactly(int(found[1]))
            count += 1
        writer.close()
        await writer.wait_closed()
        return count

    began = time.monotonic()
    counts = await asyncio.gather(*[connection() for _ in range(CONNECTIONS)])
    return sum(counts) / (time.monotonic() - began)


def cells(measured: list[str], requests: float) -> list[str]:
    """Takes the cells of `Measurement.end`, and the rate of the service's own requests."""
    *times, _, failed, elections = measured
    return [*times, failed, elections, f"{requests:,.0f}"]


def measure(group: Group, work: str, role: str, rate: int, seconds: float, records: int) -> list[str]:
    leader = group.leader()
    follower, other = (number for number in MEMBERS if number != leader)
    busy = {"follower": follower, "leader": leader, "client": CLIENT}[role]
    senders = [leader, other, CLIENT if busy == CLIENT else follower]
    if busy == CLIENT:
        group.start_clients({CLIENT: follower})
    port = group.ask(busy, "serve_orders") if work == "web" else 0
    group.ask_all(senders, "catch_up", records)
    measurement = Measurement(group, senders)
    begin_load(group, rate, seconds, range(records // 2, records), senders)
    requests = 0.0
    if work == "web":
        with asyncio.Runner(loop_factory=loop_factory(LOOP)) as runner:
            requests = runner.run(get_pages(port, seconds))
    elif work == "passes":
        group.ask(busy, "begin_passes", seconds)
        time.sleep(seconds)
        requests = group.ask(busy, "end_passes")
    else:
        time.sleep(seconds)
    measured = measurement.end()
    if busy == CLIENT:
        group.kill(CLIENT)
    return cells(measured, requests)


def measure_join(group: Group, rate: int, records: int) -> list[str]:
    leader = group.leader()
    group.ask(leader, "write_until_trimmed")
    group.ask(leader, "begin_passes", 3600)
    measured = measure_step(group, add_member, rate, records)
    return cells(measured, group.ask(leader, "end_passes"))


def table(
    work: Collection[str], roles: Collection[str], rate: int, seconds: float, records: int
) -> Iterator[list[str]]:
    """Yields the head, and a row for each kind of work in each role. The new member gets so many `records`."""
    times = ["median, ms", "p99, ms", "max latency, ms"]
    yield ["other work", "on", "seconds", *times, "failed calls", "elections", "own requests a second"]
    setup = Setup(record=Order, make=order)
    if set(work) - {"join"}:
        small = min(records, SMALL_RECORDS)
        with Group("replica", None, BusyProcess, setup) as group:
            fill_and_age(group, small)
            if "none" in work:
                yield [WORK["none"], "", *measure(group, "none", "follower", rate, seconds, small)[:-1], ""]
            for kind in ("web", "passes"):
                for role in roles if kind in work else ():
                    yield [WORK[kind], ROLES[role], *measure(group, kind, role, rate, seconds, small)]
    if "join" in work:
        with Group("replica", None, BusyProcess, setup) as group:
            fill_and_age(group, records)
            yield [WORK["join"], ROLES["leader"], *measure_join(group, rate, records)]
