"""Measures the table of examples/sqlite_table.py on three members with a secret. Prints a Markdown table.

    python benchmarks/sqlite_state.py [1000000]

The argument is the number of rows of 1 kB. The temporary folder needs a real disk, and about 15 times their size.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import random
import resource
import runpy
from collections.abc import Iterator, Sequence
from pathlib import Path
from time import monotonic

from services import Group, markdown
from workers.service_process import Process

EXAMPLE = Path(__file__).parents[1] / "examples" / "sqlite_table.py"
ROWS_PER_COMMAND = 100
CALLERS = 4


class TableMember(Process):
    async def start_sqlite(self) -> None:
        began = monotonic()
        self.table = runpy.run_path(str(EXAMPLE))["Table"](Path(f"{self.folder}-sqlite"))
        await self._start_node(state_machine=self.table)
        await self.node.barrier()
        self.start_seconds = monotonic() - began

    async def started(self, rows: int) -> str:
        assert self.table.select("SELECT max(rowid) FROM items") == [(rows,)]
        return f"{self.start_seconds:.1f} s"

    async def write(self, keys: Sequence[int]) -> str:
        offsets = iter(range(0, len(keys), ROWS_PER_COMMAND))
        waits = []

        async def caller() -> None:
            for at in offsets:
                command = json.dumps({f"{key:09}": "x" * 990 for key in keys[at : at + ROWS_PER_COMMAND]}).encode()
                called = monotonic()
                await self.node.propose(command, wait=True)
                waits.append(monotonic() - called)

        began = monotonic()
        await asyncio.gather(*(caller() for _ in range(CALLERS)))
        return f"{len(keys) / (monotonic() - began):,.0f} a second; max latency {max(waits):.1f} s"

    async def compact(self) -> str:
        await self.write([0])
        began = monotonic()
        await self.node.compact()
        return f"{monotonic() - began:.1f} s"

    async def megabytes(self) -> tuple[float, float]:
        """Returns the size of the member's files, and its peak memory."""
        files = [*Path(self.folder).iterdir(), *self.table.folder.rglob("*")]
        return sum(path.stat().st_size for path in files) / 1e6, resource.getrusage(
            resource.RUSAGE_SELF
        ).ru_maxrss / 1e3


def measure(rows: int) -> Iterator[list[str]]:
    yield [f"{rows:,} rows of 1 kB", "result"]
    with Group("sqlite", None, TableMember) as group:
        yield ["new rows", group.ask(group.leader(), "write", range(rows))]
        yield ["random updates", group.ask(group.leader(), "write", random.Random(1).sample(range(rows), rows // 20))]
        for number in range(3):
            group.ask(number, "compact")
        yield ["compaction", group.ask(group.leader(), "compact")]
        disk, memory = map(max, zip(*group.ask_all(range(3), "megabytes"), strict=True))
        follower = (group.leader() + 1) % 3
        group.kill(follower)
        for step, number in (("restart after a compaction", follower), ("new member", 3)):
            group.start([number])
            yield [step, group.ask(number, "started", rows)]
        yield ["a member's files; its peak memory", f"{disk:,.0f} MB; {memory:,.0f} MB"]


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("rows", type=int, nargs="?", default=1_000_000)
    print(markdown(measure(parser.parse_args().rows)))
