"""A member or client that writes and reads all the time. The environment has the settings of its node.

It prints one JSON list for each call: `["wrote", LABEL, POSITION]`, `["read", WRITTEN, READ]` or `["failed", ERROR]`.
It answers each line on standard input with `["status", FACTS]`.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import logging
import secrets
import sys

import raftfast


class Ledger(raftfast.State):
    labels: list[str]

    @raftfast.command
    def add(self, label: str, ballast: str) -> int:
        self.labels.append(label)
        return len(self.labels) - 1


def say(*words: object) -> None:
    print(f"{json.dumps(words)}\n", end="", flush=True)  # one write, so that a kill leaves no half line


async def write(node: raftfast.Node[Ledger]) -> None:
    life = secrets.token_hex(4)
    last = node.dict("last", str)
    for number in itertools.count():
        label = f"{life}-{number}"
        try:
            say("wrote", label, await node.state.add(label, 8000 * "x"))
            await last.set(life, label)
            say("read", label, await last.get(life))
        except raftfast.RaftError as error:
            say("failed", repr(error))
        await asyncio.sleep(0.01)


async def main() -> None:
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    async with raftfast.Node.from_env(state=Ledger()) as node:
        writer = asyncio.create_task(write(node))
        while await lines.readline():
            await node.barrier()
            status = node.status()
            facts = {"leads": node.is_leader, "caught_up_by": status.caught_up_by, "voters": len(status.voters)}
            say("status", {**facts, "labels": node.state.labels})
        writer.cancel()


asyncio.run(main())
