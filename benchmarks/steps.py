"""Measures how long a node blocks its event loop without a break when it has much to do at once.

    python benchmarks/steps.py [--count 100000] [--state-mb 100] [--loop uvloop] [--cases start room]

A probe on the node's loop asks to be woken every millisecond. The table shows the worst value of two figures for each
case. `worked` is the processor time that the loop's thread used between two wake-ups, which other programs do not
affect. `late` is the delay of a wake-up, which includes other programs on the machine and other threads of the
interpreter. The first case has only an ordinary load. Compare the others with it.

This program uses only public calls of `raftfast.Node`.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import raftfast
from cluster import HOST, LOOP, Machine, loop_factory
from raftfast import Config, Node, RaftError, StateMachine, nodesconf
from raftfast.valkey.store import KeyValueStore, encode_command

Maker = Callable[[], StateMachine]

PROBE_SECONDS = 0.001
SLICE = 100  # commands that the callers handle in one step
COMMAND = b"x" * 64
VALUE_BYTES = 1000


@dataclass
class Held:
    """The worst values of a probe, and the total time, in seconds. `failed` counts commands that got an error."""

    worked: float = 0.0
    late: float = 0.0
    took: float = 0.0
    failed: int = 0


async def probe(work: Awaitable[int | None]) -> Held:
    """Probes the running loop every millisecond until `work` is done. Raises the error of `work`."""
    task = asyncio.ensure_future(work)
    held = Held()
    loop = asyncio.get_running_loop()
    began = loop.time()
    worked = time.thread_time()
    while not task.done():
        asked = loop.time() + PROBE_SECONDS
        await asyncio.sleep(PROBE_SECONDS)
        before = worked
        worked = time.thread_time()
        held.late = max(held.late, loop.time() - asked)
        held.worked = max(held.worked, worked - before)
    held.failed = await task or 0
    held.took = loop.time() - began
    return held


@contextlib.asynccontextmanager
async def nodes(folder: Path, size: int, machine: Maker = Machine, **knobs: Any) -> AsyncIterator[list[Node]]:
    """Runs nodes that form one cluster on this loop. The first node has founded it."""
    config = Config(**{"node_timeout": 5.0, "max_pending": 1 << 20, "max_pending_bytes": 1 << 30, **knobs})
    made = [Node(folder / f"{n}", bus_port=0, state_machine=machine(), config=config) for n in range(size)]
    try:
        for node in made:
            await node.start()
        await made[0].propose(encode_command("SET", "a", "b"))
        for other in made[1:]:
            await made[0].meet(HOST, other.port, other.bus_port)
        await until(lambda: all(len(node.status().voters) == size for node in made))
        yield made
    finally:
        for node in made:
            await node.abort()


async def until(condition: Callable[[], bool]) -> None:
    while not condition():
        await asyncio.sleep(0.01)


async def answered(futures: Iterable[Awaitable[object]]) -> int:
    """Waits for all futures in small steps. Returns how many failed."""
    failed = 0
    for number, future in enumerate(futures):
        try:
            await future
        except RaftError:
            failed += 1
        if number % SLICE == 0:
            await asyncio.sleep(0)
    return failed


async def writing(node: Node, seconds: float) -> None:
    """Writes with sixteen clients, each of which waits for an answer before its next write."""
    end = time.monotonic() + seconds

    async def client(number: int) -> None:
        while time.monotonic() < end:
            await node.propose(encode_command("SET", f"key:{number}", "x" * 100))

    await asyncio.gather(*(client(number) for number in range(16)))


# ---------------------------------------------------------------------- the cases


async def load(folder: Path, given: argparse.Namespace) -> Held:
    """16 clients write for a second, and nothing else happens."""
    async with nodes(folder, 1) as (node,):
        return await probe(writing(node, 1.0))


async def complete(folder: Path, given: argparse.Namespace) -> Held:
    """COUNT commands are submitted together and complete together."""
    async with nodes(folder, 1) as (node,):
        return await probe(answered([node.submit(COMMAND) for _ in range(given.count)]))


async def handover(folder: Path, given: argparse.Namespace) -> Held:
    """COUNT commands wait during a transfer of leadership. Half of them were submitted before it, half during it."""
    async with nodes(folder, 3) as (leader, *_):
        waiting = [leader.submit(COMMAND) for _ in range(given.count // 2)]
        transfer = asyncio.ensure_future(leader.transfer_leadership())
        await asyncio.sleep(0)
        waiting += [leader.submit(COMMAND) for _ in range(given.count // 2)]
        return await probe(answered([transfer, *waiting]))


async def room(folder: Path, given: argparse.Namespace) -> Held:
    """COUNT / 10 callers wait for room, because only 100 commands may be pending."""
    async with nodes(folder, 1, max_pending=100) as (node,):

        async def call() -> int:
            callers = []
            for number in range(given.count // 10):
                callers.append(asyncio.ensure_future(node.propose(COMMAND, wait=True)))
                if number % SLICE == 0:
                    await asyncio.sleep(0)
            return await answered(callers)

        return await probe(call())


async def start(folder: Path, given: argparse.Namespace) -> Held:
    """A node starts in a folder with 10 x COUNT log lines."""
    async with nodes(folder, 1, rewrite_min_bytes=1 << 40) as (node,):
        last = node.status().last_index
        term = node.status().term
    with (folder / "0" / "nodes.conf").open("ab") as file:
        file.write(nodesconf.log_lines(last + 1, [b"%d APP - " % term + COMMAND] * (10 * given.count)))
    node = Node(folder / "0", bus_port=0, state_machine=Machine())
    try:
        return await probe(node.start())
    finally:
        await node.abort()


async def state(folder: Path, given: argparse.Namespace) -> Held:
    """The node writes a state of STATE_MB to its file, under the load of the first case."""
    async with nodes(folder, 1, lambda: filled(given.state_mb), rewrite_min_bytes=1 << 16) as (node,):

        async def written() -> None:
            while max(file.stat().st_size for file in (folder / "0").iterdir()) < given.state_mb << 20:
                await writing(node, 0.5)

        return await probe(written())


async def newcomer(folder: Path, given: argparse.Namespace) -> Held:
    """A new member receives a state of STATE_MB. Both nodes run on this loop."""
    async with nodes(folder, 1, lambda: filled(given.state_mb), trim_keep=1, trim_keep_time=0.0) as (node,):
        await writing(node, 1.0)  # so that the beginning of the log is trimmed
        async with Node(folder / "other", bus_port=0, state_machine=KeyValueStore()) as other:

            async def come() -> None:
                await node.meet(HOST, other.port, other.bus_port)
                await until(lambda: other.status().caught_up_by == "snapshot")

            return await probe(come())


def filled(megabytes: int) -> KeyValueStore:
    """Returns a store that already has data before its node starts."""
    store = KeyValueStore()
    for number in range((megabytes << 20) // VALUE_BYTES):
        store.apply(0, encode_command("SET", f"key:{number}", os.urandom(VALUE_BYTES)))
    return store


CASES = {case.__name__: case for case in (load, complete, handover, room, start, state, newcomer)}


def run(name: str, given: argparse.Namespace) -> Held:
    """Runs one case, with its own event loop and folder."""
    with tempfile.TemporaryDirectory() as folder, asyncio.Runner(loop_factory=loop_factory(given.loop)) as runner:
        return runner.run(CASES[name](Path(folder), given))


def parsed(arguments: list[str] | None = None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--count", type=int, default=100_000)
    parser.add_argument("--state-mb", type=int, default=100)
    parser.add_argument("--loop", choices=("uvloop", "asyncio"), default=LOOP)
    parser.add_argument("--cases", nargs="+", choices=CASES, default=list(CASES))
    return parser.parse_args(arguments)


def main() -> None:
    given = parsed()
    print(f"raftfast {'compiled' if raftfast.COMPILED else 'pure'}, {given.loop}, {os.cpu_count()} cores, ", end="")
    print(f"COUNT {given.count:,}, STATE_MB {given.state_mb}\n{'worked ms':>10}{'late ms':>10}{'took s':>10}")
    for name in given.cases:
        held = run(name, given)
        figures = f"{held.worked * 1e3:>10.1f}{held.late * 1e3:>10.1f}{held.took:>10.2f}"
        failed = f" {held.failed:,} failed." if held.failed else ""
        print(f"{figures}  {name}: {CASES[name].__doc__}{failed}", flush=True)


if __name__ == "__main__":
    main()
