"""Sends HTTP requests to a service, below and above its highest rate. Prints a table. Needs fastapi and uvicorn.

    python benchmarks/web_peak.py [--only one,two,threads,never]

Three members run FastAPI under uvicorn, and answer with 503 if `node.overloaded` is true. Their commands sleep, so the
highest rate is the same on every machine. Requests come at random times, and their users wait for 2 s. `load` is the
requests, and `goodput` the timely answers, each divided by the highest rate. A row leaves out its first 2 s.
"""

from __future__ import annotations

import argparse
import asyncio
import math
import random
import signal
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from statistics import median
from typing import NamedTuple

import raftfast
from raftfast import blocking
from services import Group, markdown
from workers.service_process import HOST, SECRET, Process


class Handler(NamedTuple):
    """The service's work for a request, and the loads that it gets."""

    title: str
    commands: int = 1
    command_seconds: float = 0.01
    threads: int = 0
    refuses: bool = True
    loads: tuple[float, ...] = (0.7, 2, 10)


HANDLERS = {
    "one": Handler("one command of 10 ms"),
    "two": Handler("two commands of 10 ms", commands=2),
    "threads": Handler("one of 20 ms, in 64 threads", command_seconds=0.02, threads=64),
    "never": Handler("one of 10 ms, never rejected", refuses=False, loads=(2,)),
}
HEAD = ["request", "load", "goodput", "median latency, s", "rejected", "late or failed"]


class Orders(raftfast.State):
    count: int = 0

    @raftfast.command
    def add(self, seconds: float) -> None:
        time.sleep(seconds)
        self.count += 1


class WebMember(Process):
    """A member with an HTTP port."""

    async def start_web(self, handler: Handler) -> None:
        if handler.threads:
            self.node = blocking.Node(self.folder, listen=self.address, peers=self.peers, secret=SECRET, state=Orders())
            await asyncio.to_thread(self.node.start)
        else:
            await self._start_node(state=Orders())

    async def serve_orders(self, handler: Handler) -> int:
        """Starts the application, and returns its port."""
        import fastapi

        node = self.node
        app = fastapi.FastAPI()
        threads = ThreadPoolExecutor(handler.threads or 1)

        async def write() -> int:
            if handler.refuses and node.overloaded:
                return 503
            for _ in range(handler.commands):
                await node.state.add(handler.command_seconds)
            return 200

        def write_in_thread() -> int:
            if handler.refuses and node.overloaded:
                return 503
            for _ in range(handler.commands):
                node.state.add(handler.command_seconds)
            return 200

        @app.post("/", response_model=None)
        async def endpoint() -> object:
            status = asyncio.wrap_future(threads.submit(write_in_thread)) if handler.threads else write()
            return fastapi.Response(status_code=await status)

        return self._serve(app)


class Connections:
    """The connections to one server. As usual HTTP clients do, it reuses idle ones, and closes one at a timeout."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []

    async def post(self, due: float, timeout: float) -> tuple[int, float]:
        """Returns the status of a request, or 0 if none came in time, and the seconds since it was due."""
        writer = None
        try:
            async with asyncio.timeout(due + timeout - time.monotonic()):
                while self._idle and self._idle[-1][0].at_eof():
                    self._idle.pop()[1].close()
                reader, writer = self._idle.pop() if self._idle else await asyncio.open_connection(HOST, self._port)
                writer.write(b"POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n")
                status = int((await reader.readuntil(b"\r\n\r\n")).split()[1])
            if status in (200, 503):  # other answers have a body
                self._idle.append((reader, writer))
                writer = None
        except OSError, EOFError:
            status = 0
        finally:
            if writer is not None:
                writer.close()
        return status, time.monotonic() - due

    def close(self) -> None:
        for _, writer in self._idle:
            writer.close()


async def send(
    ports: list[int], rate: float, seconds: float, warm_up: float, timeout: float
) -> list[tuple[int, float]]:
    """Sends requests whether or not earlier ones have been answered. Returns the outcomes of those after `warm_up`."""
    rng = random.Random(1)
    servers = [Connections(port) for port in ports]
    offsets = [rng.uniform(0, end) for end in (-warm_up, seconds) for _ in range(math.ceil(rate * abs(end)))]
    began = time.monotonic() + warm_up
    counted = []
    async with asyncio.TaskGroup() as requests:
        for offset in sorted(offsets):
            if (pause := began + offset - time.monotonic()) > 0:
                await asyncio.sleep(pause)
            request = requests.create_task(rng.choice(servers).post(began + offset, timeout))
            if offset >= 0:
                counted.append(request)
    for server in servers:
        server.close()
    return [request.result() for request in counted]


def rows(handler: Handler, seconds: float, warm_up: float = 2.0, timeout: float = 2.0) -> Iterator[list[str]]:
    """Starts a cluster, and yields a row for each load."""
    highest_rate = 1 / (handler.commands * handler.command_seconds)
    with Group("web", None, WebMember, handler) as group:
        ports = group.ask_all(range(3), "serve_orders", handler)
        for load in handler.loads:
            outcomes = asyncio.run(send(ports, load * highest_rate, seconds, warm_up, timeout))
            times = [took for status, took in outcomes if status == 200]
            refused = sum(status == 503 for status, _ in outcomes)
            failed = len(outcomes) - len(times) - refused
            yield [
                handler.title,
                f"{load:g}",
                f"{len(times) / seconds / highest_rate:.2f}",
                f"{median(times):.2f}" if times else "",
                *(f"{count / len(outcomes):.0%}" for count in (refused, failed)),
            ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", type=lambda text: text.split(","), default=HANDLERS, help="handlers, with commas")
    parser.add_argument("--seconds", type=float, default=12.0, help="the measured time of each row (12)")
    options = parser.parse_args()
    if not set(options.only) <= set(HANDLERS):
        parser.error(f"the handlers are {','.join(HANDLERS)}")
    if not 0 < options.seconds < math.inf:
        parser.error("--seconds must be positive")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))  # so that the clusters are ended
    print(markdown([HEAD, *(row for name in options.only for row in rows(HANDLERS[name], options.seconds))]))


if __name__ == "__main__":
    main()
