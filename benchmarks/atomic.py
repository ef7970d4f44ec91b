"""Compares an atomic class with the same class without `atomic`, and an `Outbox` with a command and a `put`.

    python benchmarks/atomic.py [--rounds 9] [--only atomic,jobs] [--baseline PYTHON]

Two single-node clusters take turns in one process. Each figure is the median ratio of their rates, by the CPU time of
the process. `--baseline` is the interpreter of an environment with another release. It adds a table that compares the
class without `atomic` on the two releases, in one process for each.
"""

import argparse
import asyncio
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

import raftfast

ROWS = 1000
WAYS = {"1 caller": (1, 300), "1,024 callers": (1024, 10_240), "`call_many`": (0, 20_480)}
"""The callers and the calls of one round."""

CASES = {"an `int` field": "count", "edit a row": "edit", "insert a row": "insert"}


@dataclass
class Seat:
    owner: str
    price: int


class Plain(raftfast.State):
    total: int = 0
    seats: raftfast.LargeDict[int, Seat]

    @raftfast.command
    def count(self, number: int) -> None:
        self.total += 1

    @raftfast.command
    def edit(self, number: int) -> None:
        self.seats[number % ROWS].price += 1

    @raftfast.command
    def insert(self, number: int) -> None:
        self.seats[number] = Seat("somebody", number)


class Clock:
    """Measures rounds on one node. No number of a call comes twice."""

    def __init__(self, node: raftfast.Node[Any]) -> None:
        self.node = node
        self.first = ROWS

    async def seconds(self, call: Callable[[int], Awaitable[object]], callers: int, calls: int) -> float:
        numbers = iter(range(self.first, self.first + calls))
        self.first += calls

        async def caller() -> None:
            for number in numbers:
                await call(number)

        began = time.process_time()
        await asyncio.gather(*(caller() for _ in range(callers)))
        return time.process_time() - began

    async def of_command(self, verb: str, way: str) -> float:
        callers, calls = WAYS[way]
        if callers:
            return await self.seconds(getattr(self.node.state, verb), callers, calls)
        command = getattr(type(self.node.state), verb)
        self.first += calls
        began = time.process_time()
        await self.node.call_many(map(command.call, range(self.first - calls, self.first)))
        return time.process_time() - began


async def started(kind: type[Plain], folder: str) -> Clock:
    node = raftfast.Node(folder, state=kind())
    await node.start()
    await node.call_many(map(kind.insert.call, range(ROWS)))
    return Clock(node)


async def ratio(rounds: int, usual: Callable[[], Awaitable[float]], other: Callable[[], Awaitable[float]]) -> str:
    """Returns the rate of `other` as a share of that of `usual`. They take turns in going first."""
    ratios = []
    for number in range(rounds):
        seconds = {each: await each() for each in (usual, other)[:: 1 if number % 2 else -1]}
        ratios.append(seconds[usual] / seconds[other])
    return f"{statistics.median(ratios):.2f}"


def show(title: str, rows: dict[str, list[str]]) -> None:
    lines = [[title, *WAYS], ["---"] * (1 + len(WAYS)), *([name, *cells] for name, cells in rows.items())]
    print("\n".join(f"| {' | '.join(line)} |" for line in lines), end="\n\n", flush=True)


async def compare_commands(title: str, rounds: int, usual: Callable[..., Any], other: Callable[..., Any]) -> None:
    rows = {}
    for name, verb in CASES.items():
        rows[name] = [await ratio(rounds, partial(usual, verb, way), partial(other, verb, way)) for way in WAYS]
    show(title, rows)


async def compare_atomic(folder: str, rounds: int) -> None:
    class Atomic(Plain, atomic=True):
        pass

    plain, atomic = await started(Plain, f"{folder}/plain"), await started(Atomic, f"{folder}/atomic")
    await compare_commands("atomic, beside plain", rounds, plain.of_command, atomic.of_command)
    await asyncio.gather(plain.node.abort(), atomic.node.abort())


async def compare_jobs(folder: str, rounds: int) -> None:
    class WithOutbox(Plain, atomic=True):
        payments = raftfast.Outbox("payments", int)

        @raftfast.command
        def pay(self, number: int) -> None:
            self.total += 1
            self.payments.put(number)

    plain, atomic = await started(Plain, f"{folder}/put"), await started(WithOutbox, f"{folder}/outbox")
    plain_queue, atomic_queue = plain.node.queue("payments", int), atomic.node.queue("payments", int)

    async def count_and_put(number: int) -> None:
        await plain.node.state.count(number)
        await plain_queue.put(number)

    async def until_queued(callers: int, calls: int) -> float:
        began, wanted = time.process_time(), len(atomic_queue) + calls
        await atomic.seconds(atomic.node.state.pay, callers, calls)
        await atomic.node.wait_for(lambda: len(atomic_queue) == wanted)
        return time.process_time() - began

    ways = [each for each in WAYS.values() if each[0]]
    cells = [
        await ratio(rounds, partial(plain.seconds, count_and_put, *each), partial(until_queued, *each)) for each in ways
    ]
    show("`Outbox`, beside a command and a `put`", {"until the job is in its queue": [*cells, ""]})
    await asyncio.gather(plain.node.abort(), atomic.node.abort())


async def compare_releases(python: str, rounds: int) -> None:
    async def ask(process: subprocess.Popen[str], verb: str, way: str) -> float:
        print(verb, way, file=process.stdin, flush=True)
        return float(process.stdout.readline())

    start = partial(subprocess.Popen, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    with start([python, __file__, "--serve"]) as old, start([sys.executable, __file__, "--serve"]) as new:
        await compare_commands("plain, beside the baseline", rounds, partial(ask, old), partial(ask, new))


async def serve(folder: str) -> None:
    """Measures the round that each line of the standard input names."""
    clock = await started(Plain, f"{folder}/plain")
    while line := await asyncio.to_thread(sys.stdin.readline):
        print(await clock.of_command(*line.strip().split(" ", 1)), flush=True)
    await clock.node.abort()


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--only", default="atomic,jobs")
    parser.add_argument("--baseline", metavar="PYTHON")
    parser.add_argument("--serve", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        if options.serve:
            return await serve(folder)
        if "atomic" in options.only:
            await compare_atomic(folder, options.rounds)
        if "jobs" in options.only:
            await compare_jobs(folder, options.rounds)
        if options.baseline:
            await compare_releases(options.baseline, options.rounds)


if __name__ == "__main__":
    asyncio.run(main())
