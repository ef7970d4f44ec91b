"""A member with pydantic records in a `LargeDict`. The environment has its settings, and `LARGE_RECORDS`.

Each line on standard input names a step of `main`. The member prints `[STEP, RESULT]` when the step is done.
Between the steps `write` and `rest`, it prints `["wrote", LABELS]` or `["failed", ERROR]` for each batch of calls.
With `PASS_SECONDS`, its own handlers block each pass of the event loop for that long, from its start until `rest`.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import logging
import os
import sys
import time
from datetime import UTC, datetime
from decimal import Decimal
from random import Random

from pydantic import BaseModel

import raftfast

RECORDS = int(os.environ["LARGE_RECORDS"])
PASS_SECONDS = float(os.environ.get("PASS_SECONDS", "0"))
BATCH = 500


class Order(BaseModel):
    total: Decimal
    placed: datetime
    labels: list[str]


class Shop(raftfast.State):
    orders: raftfast.LargeDict[str, Order]

    @raftfast.command
    def fill(self, first: int, end: int) -> None:
        for number in range(first, end):
            placed = datetime.fromtimestamp(number, UTC)
            self.orders[f"order-{number}"] = Order(total=Decimal(number) / 100, placed=placed, labels=[])

    @raftfast.command
    def mark(self, key: str, label: str, moves: bool) -> None:
        self.orders[key].labels.append(label)
        if moves:  # so that snapshots also meet deleted and added keys
            self.orders[key] = self.orders.pop(key)


def say(*words: object) -> None:
    print(f"{json.dumps(words)}\n", end="", flush=True)  # one write, so that a kill leaves no half line


async def write(node: raftfast.Node[Shop], resting: asyncio.Event) -> None:
    chance = Random(0)
    labels = (f"{os.getpid()}-{number}" for number in itertools.count())
    while not resting.is_set():
        sent = list(itertools.islice(labels, 20))
        calls = [Shop.mark.call(f"order-{chance.randrange(RECORDS)}", label, chance.random() < 0.2) for label in sent]
        try:
            await node.call_many(calls)
            say("wrote", sent)
        except raftfast.RaftError as error:
            say("failed", repr(error))
        await asyncio.sleep(0.01)


async def read(node: raftfast.Node[Shop]) -> None:
    """Reads all values again and again, and prints `["scanned", COUNT]` each time."""
    while True:
        say("scanned", sum([1 async for _ in node.state.orders.values()]))


async def block_each_pass(resting: asyncio.Event) -> None:
    while PASS_SECONDS and not resting.is_set():
        time.sleep(PASS_SECONDS)
        await asyncio.sleep(0)


async def contents(node: raftfast.Node[Shop]) -> dict[str, object]:
    await node.barrier()
    labels = [label async for order in node.state.orders.values() for label in order.labels]
    return {"records": len(node.state.orders), "labels": labels}


async def main() -> None:
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    resting = asyncio.Event()
    tasks = [asyncio.create_task(block_each_pass(resting))]
    async with raftfast.Node.from_env(state=Shop()) as node:
        while step := (await lines.readline()).decode().strip():
            result: object = None
            match step:
                case "fill":
                    for first in range(len(node.state.orders), RECORDS, BATCH)[:100]:
                        await node.state.fill(first, min(first + BATCH, RECORDS))
                    result = len(node.state.orders)
                case "write":
                    writer = asyncio.create_task(write(node, resting))
                case "read":
                    tasks.append(asyncio.create_task(read(node)))
                case "rest":
                    resting.set()
                    await writer
                case "compact":
                    await node.compact()
                case "contents":
                    result = await contents(node)
                case "digest":
                    result = node.state_digest()
                case "status":
                    status = node.status()
                    result = {
                        "leads": node.is_leader,
                        "caught_up_by": status.caught_up_by,
                        "has_trimmed": status.boundary_index > 0,
                        "voters": len(status.voters),
                    }
            say(step, result)


asyncio.run(main())
