"""Compares a client with a follower, and measures what clients cost: `python benchmarks/client_mode.py`.

Three members and the clients are processes of their own, with a secret. Each figure is the median of `--rounds`.
"""

from __future__ import annotations

import argparse
import asyncio
import resource
import statistics
import time
from collections.abc import Iterator

from services import Group
from workers.service_process import Process, Service

CLIENTS = 3
"""The number of the process that runs the clients."""


class ClientProcess(Process):
    """The further requests of this benchmark."""

    async def open_clients(self, count: int) -> float:
        """Starts clients in this process. Returns the seconds until all were ready."""
        began = time.perf_counter()
        self.clients = [self._new_node(state=Service()) for _ in range(count)]
        for client in self.clients:
            await client.start()
        return time.perf_counter() - began

    async def close_clients(self) -> None:
        for client in self.clients:
            await client.close()

    async def close_node(self) -> None:
        await self.node.close()

    async def fill(self, keys: int) -> None:
        texts = self.node.dict("texts", str)
        for first in range(0, keys, 1000):
            await texts.set_many((f"user {key}", "x" * 80) for key in range(first, min(keys, first + 1000)))

    async def write_slowly(self, callers: int, seconds: float) -> None:
        """Runs callers that pause for 10 ms after each write. Takes `seconds` also without callers."""
        end = time.perf_counter() + seconds

        async def caller() -> None:
            while time.perf_counter() < end:
                await self.node.state.add(1)
                await asyncio.sleep(0.01)

        await asyncio.gather(asyncio.sleep(seconds), *(caller() for _ in range(callers)))

    async def usage(self) -> tuple[float, float]:
        """Returns the CPU seconds and the peak MiB of this process."""
        return time.process_time(), resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024


def measure(seconds: float, rounds: int, clients: int = 50, keys: int = 100_000) -> Iterator[str]:
    """Yields the lines of the report."""
    with Group("typed", None, ClientProcess) as group:
        leader = group.leader()
        follower = (leader + 1) % 3

        def client_rate(member: int) -> float:
            group.start_clients({CLIENTS: member})
            rate = group.ask(CLIENTS, "rate", "counter", 64, seconds)
            group.ask(CLIENTS, "close_node")
            group.kill(CLIENTS)
            return rate

        def cost(callers: int) -> float:
            before, _ = group.ask(follower, "usage")
            group.ask(leader, "write_slowly", callers, seconds)
            return 100 * (group.ask(follower, "usage")[0] - before) / seconds

        def start_time() -> float:
            took = group.ask(CLIENTS, "open_clients", 1)
            group.ask(CLIENTS, "close_clients")
            return took

        found = [
            (group.ask(follower, "rate", "counter", 64, seconds), client_rate(follower), client_rate(leader))
            for _ in range(rounds)
        ]
        rates = [statistics.median(column) for column in zip(*found, strict=True)]
        for name, rate in zip(("follower", "client of a follower", "client of the leader"), rates, strict=True):
            yield f"64 callers on a {name}: {rate:,.0f} commands per second, {rate / rates[0]:.2f} of a follower"

        group.start_clients({CLIENTS: follower})
        group.ask(CLIENTS, "close_node")
        for count in (0, clients):
            group.ask(CLIENTS, "open_clients", count)
            idle, busy = (statistics.median(cost(callers) for _ in range(rounds)) for callers in (0, 10))
            yield (
                f"a follower with {count} clients: {idle:.1f} % of a core when idle, {busy:.1f} % while 10 callers "
                f"write every 10 ms, at most {group.ask(follower, 'usage')[1]:.0f} MiB"
            )
            group.ask(CLIENTS, "close_clients")

        for count in (0, keys):
            group.ask(leader, "fill", count)
            took = statistics.median(start_time() for _ in range(rounds))
            yield f"start of a client with {count:,} keys of 100 bytes: {1000 * took:.0f} ms"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=1.0, help="length of one measurement")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    for line in measure(options.seconds, options.rounds):
        print(line, flush=True)


if __name__ == "__main__":
    main()
