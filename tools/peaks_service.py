"""A member for `peaks.py`: `peaks_service.py FOLDER LISTEN PEER...`. It holds a lock and writes at a given rate.

Each line on standard input is the number of commands a second. The member prints `sample` and a JSON object once a
second, and `lost` if it loses its lock. FOLDER.journal gets a line for each applied command and each answer.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import logging
import os
import sys
import time
import zlib
from collections import Counter
from contextlib import suppress
from pathlib import Path

import raftfast

WORK = 0.002
"""Seconds for which each command sleeps."""


class Ledger(raftfast.State):
    """A state that does not grow, and yet shows whether a command is missing."""

    count: int
    checksum: int

    @raftfast.command
    def write(self, command: str) -> None:
        time.sleep(WORK)
        self.count += 1
        self.checksum += zlib.crc32(command.encode())
        note(f"applied {command} {self.count}")


def note(line: str) -> None:
    with Path(f"{sys.argv[1]}.journal").open("a") as journal:
        journal.write(f"{line}\n")


class Service:
    def __init__(self, node: raftfast.Node[Ledger], folder: Path) -> None:
        self.rate = 0.0
        self._node = node
        self._folder = folder
        self._calls: set[asyncio.Task[None]] = set()
        self._counts = Counter(done=0, refused=0, unknown=0, unready=0)

    async def offer(self) -> None:
        """Starts calls at the rate, however long the earlier ones take."""
        commands = (f"{os.getpid()}-{number}" for number in itertools.count(time.time_ns() // 1000))
        due = 0.0
        while True:
            before = time.monotonic()
            await asyncio.sleep(0.02)
            self._counts["unready"] += not self._node.ready
            count, due = divmod(due + self.rate * (time.monotonic() - before), 1)
            for command in itertools.islice(commands, int(count)):
                self._calls.add(call := asyncio.create_task(self._write(command)))
                call.add_done_callback(self._calls.discard)

    async def _write(self, command: str) -> None:
        outcome = "done"
        try:
            await self._node.state.write(command)
        except raftfast.RaftError as error:
            outcome = "unknown" if error.may_take_effect else "refused"
        self._counts[outcome] += 1
        note(f"{outcome} {command}")

    async def hold_lock(self) -> None:
        while True:
            try:
                async with self._node.lock(str(os.getpid())):
                    print("locked", flush=True)
                    await asyncio.Event().wait()
            except raftfast.LeaseLost:
                print("lost", flush=True)
            except raftfast.RaftError:  # it did not get the lock
                await asyncio.sleep(0.1)

    async def report(self) -> None:
        while True:
            status = self._node.status()
            with suppress(FileNotFoundError):  # a compaction has removed the file meanwhile
                sizes = {file.name: file.stat().st_size for file in self._folder.iterdir()}
                sample = {
                    **self._counts,
                    "time": time.monotonic(),
                    "open": len(self._calls),
                    "term": status.term,
                    "caught_up_by": status.caught_up_by,
                    "state": [self._node.state.count, self._node.state.checksum],
                    "memory": int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE"),
                    "log": status.log_bytes + sizes.pop("nodes.conf"),
                    "snapshot": max(sizes.values(), default=0),
                }
                print("sample", json.dumps(sample), flush=True)
            await asyncio.sleep(1)


async def main(folder: str, listen: str, *peers: str) -> None:
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    node = raftfast.Node.from_env(folder, peers=peers, listen=listen, state=Ledger())
    async with node, asyncio.TaskGroup() as group:
        service = Service(node, Path(folder))
        tasks = [group.create_task(work()) for work in (service.hold_lock, service.offer, service.report)]
        while line := await lines.readline():
            service.rate = float(line)
        for task in tasks:
            task.cancel()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
