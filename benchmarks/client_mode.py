"""Compares a client with a follower, and measures what clients cost: `python benchmarks/client_mode.py`.

Three members and the clients are processes of their own, with a secret. Each figure is the median of `--rounds`.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import resource
import statistics
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from multiprocessing.connection import Connection
from typing import Any

import raftfast
from raftfast.cli.node_process import HOST, unused_ports

SECRET = "a-secret-for-a-benchmark"


class Counter(raftfast.State):
    value: int = 0

    @raftfast.command
    def add(self, n: int) -> int:
        self.value += n
        return self.value


class Process:
    """The calls that the benchmark makes in one process."""

    def __init__(self, peers: list[str]) -> None:
        self.peers = peers
        self.nodes: list[raftfast.Node[Counter]] = []

    async def start(self, options: dict[str, Any]) -> float:
        """Starts one more node, and returns the seconds until it was ready."""
        began = time.perf_counter()
        self.nodes.append(raftfast.Node(**{"peers": self.peers, **options}, secret=SECRET, state=Counter()))
        await self.nodes[-1].start()
        return time.perf_counter() - began

    async def close(self) -> None:
        while self.nodes:
            await self.nodes.pop().close()

    async def leads(self) -> bool:
        return self.nodes[0].is_leader

    async def fill(self, keys: int) -> None:
        users = self.nodes[0].dict("users", str)
        for first in range(0, keys, 1000):
            await asyncio.gather(*(users.set(f"user {key}", "x" * 80) for key in range(first, first + 1000)))

    async def write(self, callers: int, seconds: float, pause: float = 0.0) -> float:
        """Returns the commands per second of callers that each wait for their answer."""
        add = self.nodes[0].state.add
        end = time.perf_counter() + seconds

        async def call() -> int:
            count = 0
            while time.perf_counter() < end:
                await add(1)
                count += 1
                if pause:
                    await asyncio.sleep(pause)
            return count

        return sum(await asyncio.gather(*(call() for _ in range(callers)))) / seconds

    async def usage(self) -> tuple[float, float]:
        """Returns the processor seconds and the peak MiB of this process."""
        return time.process_time(), resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024


def serve(pipe: Connection, peers: list[str]) -> None:
    async def main() -> None:
        process = Process(peers)
        while True:
            name, args = await asyncio.to_thread(pipe.recv)
            pipe.send(await getattr(process, name)(*args))

    asyncio.run(main())


@contextmanager
def processes(count: int, peers: list[str]) -> Iterator[list[Connection]]:
    context = multiprocessing.get_context("spawn")
    pipes = [context.Pipe() for _ in range(count)]
    started = [context.Process(target=serve, args=(theirs, peers)) for _, theirs in pipes]
    for process in started:
        process.start()
    try:
        yield [ours for ours, _ in pipes]
    finally:
        for process in started:
            process.kill()
            process.join()


def ask(pipe: Connection, name: str, *args: object) -> Any:
    pipe.send((name, args))
    return pipe.recv()


def measure(pipes: list[Connection], peers: list[str], folder: str, seconds: float, rounds: int) -> None:
    *members, client = pipes
    for number, member in enumerate(members):
        member.send(("start", ({"directory": f"{folder}/{number}", "listen": peers[number]},)))
    for member in members:
        member.recv()
    leading = next(number for number, member in enumerate(members) if ask(member, "leads"))
    following = (leading + 1) % len(members)
    leader, follower = members[leading], members[following]

    def start_client(member: int) -> float:
        return ask(client, "start", {"mode": "client", "peers": [peers[member]]})

    rates: dict[str, list[float]] = {"follower": [], "client of a follower": [], "client of the leader": []}
    for _ in range(rounds):
        rates["follower"].append(ask(follower, "write", 64, seconds))
        for name, member in (("client of a follower", following), ("client of the leader", leading)):
            start_client(member)
            rates[name].append(ask(client, "write", 64, seconds))
            ask(client, "close")
    for name, found in rates.items():
        ratio = statistics.median(found) / statistics.median(rates["follower"])
        print(f"64 callers on a {name}: {statistics.median(found):,.0f} commands per second, {ratio:.2f} of a follower")

    def cost(callers: int) -> float:
        before, _ = ask(follower, "usage")
        ask(leader, "write", callers, seconds, 0.01) if callers else time.sleep(seconds)
        return 100 * (ask(follower, "usage")[0] - before) / seconds

    for count in (0, 50):
        for _ in range(count):
            start_client(following)
        idle, busy = (statistics.median(cost(callers) for _ in range(rounds)) for callers in (0, 10))
        print(
            f"a follower with {count} clients: {idle:.1f} % of a core when idle, {busy:.1f} % while 10 callers write "
            f"every 10 ms, at most {ask(follower, 'usage')[1]:.0f} MiB"
        )
    ask(client, "close")

    for keys in (0, 100_000):
        ask(leader, "fill", keys)
        times = []
        for _ in range(rounds):
            times.append(start_client(following))
            ask(client, "close")
        print(f"start of a client with {keys:,} keys of 100 bytes: {1000 * statistics.median(times):.0f} ms")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=3.0, help="length of one measurement")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    peers = [f"{HOST}:{port}" for port in unused_ports(3)]
    with tempfile.TemporaryDirectory() as folder, processes(4, peers) as pipes:
        measure(pipes, peers, folder, options.seconds, options.rounds)


if __name__ == "__main__":
    main()
