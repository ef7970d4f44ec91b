"""A member or client that uses a `State` and each shared container all the time. It runs on raftfast 0.19 too.

The environment has the settings of its node, and the module `program` has its class. It prints `["wrote", KIND, LABEL]`
for each acknowledged write, and `["failed", ERROR]` for any other. A line on standard input names a function of
`QUESTIONS`, whose answer follows that name. It stops gracefully at the end of its input.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import logging
import secrets
import sys
from collections.abc import Awaitable, Callable
from datetime import timedelta
from decimal import Decimal
from typing import Any

from program import Ledger

import raftfast
from raftfast.node import divergence

divergence.PACE = divergence.PACE._replace(factor=5, hurried_factor=5)  # or a comparison can be minutes away

DAY = timedelta(days=1)
LIFE = secrets.randbits(30) * 10**6
"""The first label of this process."""

node = raftfast.Node.from_env(state=Ledger())
expiring = node.dict("expiring", int)
brief = node.dict("brief", int)
turns = node.dict("turns", int)
amounts = node.set("amounts", Decimal)
jobs = node.queue("jobs", int)
later = node.queue("later", int)
done = node.set("done", int)
kept: list[raftfast.Lease] = []


def say(*words: object) -> None:
    print(f"{json.dumps(words)}\n", end="", flush=True)  # one write, so that a kill leaves no half line


async def retried(call: Callable[[], Awaitable[Any]]) -> Any:
    while True:
        try:
            return await call()
        except raftfast.RaftError as error:
            say("failed", repr(error))
            await asyncio.sleep(0.1)


@jobs.worker(concurrency=4, ttl=3, max_attempts=1000, pause=0.1)
async def work(job: raftfast.Job[int]) -> None:
    await done.add(job.item)


async def take_turn(label: int) -> None:
    async with node.lock("turn", ttl=3) as lease:
        await turns.set(str(label), lease.token)


async def put_keys(label: int) -> None:
    await brief.set(str(label), label, ttl=0.5)
    await expiring.set(str(label), label, ttl=DAY)


WRITES: dict[str, Callable[[int], Awaitable[object]]] = {
    "command": lambda label: node.state.add(label),
    "key": put_keys,
    "amount": lambda label: amounts.add(Decimal(f"{label}.0")),
    "job": jobs.put,
    "delayed job": lambda label: later.put(label, delay=DAY),
    "turn": take_turn,
}
writing = asyncio.Event()
idle = {kind: asyncio.Event() for kind in WRITES}


async def write(kind: str) -> None:
    for label in itertools.count(LIFE):
        idle[kind].set()
        await writing.wait()
        idle[kind].clear()
        try:
            await WRITES[kind](label)
            say("wrote", kind, label)
        except raftfast.RaftError as error:
            say("failed", repr(error))
        await asyncio.sleep(0.2)


async def write_all() -> None:
    """Holds a lock through all that happens to the other processes."""
    async with await retried(node.lock(f"life {LIFE}", ttl=DAY).acquire), asyncio.TaskGroup() as writers:
        for kind in WRITES:
            writers.create_task(write(kind))


async def status() -> dict[str, Any]:
    now = node.status()
    return {
        "package": raftfast.__file__,
        "id": now.node_id,
        "leads": node.is_leader,
        "voters": sorted(now.voters),
        "level": now.level,
        "is_agreed": now.program == now.agreed_program,
        "comparisons": now.counters.get("states_compared", 0),
    }


async def pause() -> None:
    writing.clear()
    for event in idle.values():
        await event.wait()


async def resume() -> None:
    writing.set()


async def contents() -> dict[str, Any]:
    await node.barrier()
    state = node.state
    return {
        "command": state.labels,
        "brief key": sorted(brief.values()),
        "key": sorted(expiring.values()),
        "amount": sorted(int(amount) for amount in amounts if Decimal(int(amount)) in amounts),
        "job": sorted(done),
        "delayed job": sorted(later),
        "turn": sorted(map(int, turns)),
        "linked": [label for label, link in state.links.items() if link.back.back is link],
        "in order": list(state.in_order.keys(limit=10**6)) if hasattr(Ledger, "in_order") else None,
        "tips": sorted(state.tips.items()),
        "marked": [label for label in state.labels if state.by_label[label].is_marked],
        "marked rows": [label for label in state.labels if state.rows[label].is_marked],
    }


async def mark() -> None:
    await node.state.mark()


async def tip() -> list[int] | None:
    """Returns a label with the answer for it, or None if the call fails."""
    label = secrets.randbits(50)
    try:
        return [label, await node.state.tip(label)]
    except raftfast.RaftError as error:
        say("failed", repr(error))
        return None


async def add_equal_amounts() -> list[bool]:
    return [await amounts.add(Decimal(int(amount))) for amount in list(amounts)[::50]]


async def migrate() -> bool:
    """Returns whether the migration has run in this call."""
    runs = []

    async def run(lease: raftfast.Lease) -> None:
        runs.append(lease.token)

    await node.singleton("migration", run, ttl=DAY, once="first")
    return bool(runs)


async def abandon_lock() -> None:
    """Takes a lock that nobody releases, if this process is killed."""
    kept.append(await node.lock("abandoned", ttl=DAY).acquire())


async def is_lock_free() -> bool:
    return await node.lock("abandoned").try_acquire() is not None


QUESTIONS = {
    each.__name__: each
    for each in (status, pause, resume, contents, mark, tip, add_equal_amounts, migrate, abandon_lock, is_lock_free)
}


async def answer(lines: asyncio.StreamReader) -> None:
    while word := (await lines.readline()).decode().strip():
        say(word, await retried(QUESTIONS[word]))


async def main() -> None:
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    writing.set()
    async with node, asyncio.TaskGroup() as tasks:
        writer = tasks.create_task(write_all())
        await answer(lines)
        writer.cancel()


asyncio.run(main())
