"""Records three members whose logs end differently. It needs a release below level 4, and the path of a new folder.

Member 0 has led, and ends with calls that no other member has. Member 2 lags. `state.json` gets the notes
and the unfinished jobs of the entries that were committed.
"""

import asyncio
import json
import shutil
import sys
import tempfile
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path

import raftfast

PORTS = [17001, 17002, 17003]
ON_ALL = ["a", "b", "c"]
ON_TWO = ["d", "e"]
ON_ONE = ["x", "y"]


@dataclass
class Entry:
    name: str
    built: int = 0

    def __post_init__(self) -> None:
        self.built += 1  # below level 3, this runs again when a command is read


class Ledger(raftfast.State):
    notes: list[tuple[str, int]]

    @raftfast.command
    def note(self, entry: Entry) -> None:
        self.notes.append((entry.name, entry.built))


def members_in(folder: Path, peers: list[str]) -> list[raftfast.Node]:
    secret = "0123456789abcdef" * 4
    return [
        raftfast.Node(folder / str(number), state=Ledger(), peers=peers, listen=peer, secret=secret)
        for number, peer in enumerate(peers)
    ]


async def write(node: raftfast.Node, names: list[str]) -> None:
    for name in names:
        await node.state.note(Entry(name))
        await node.queue("jobs", str).put(name)
        await node.dict("values", str).set(name, name)


async def record(folder: Path, target: Path) -> None:
    members = members_in(folder, [f"127.0.0.1:{port}" for port in PORTS])
    first = members[0]
    await asyncio.gather(*(member.start() for member in members))
    if not first.is_leader:
        await first.transfer_leadership()
    await write(first, ON_ALL)
    await asyncio.gather(*(member.barrier() for member in members))
    await members[2].abort()
    await write(first, ON_TWO)
    jobs = first.queue("jobs", str)
    finished = [await jobs.get()]
    dying_worker = AsyncExitStack()
    if hasattr(jobs, "take"):
        async with jobs.take() as job:
            finished.append(job.item)
        await dying_worker.enter_async_context(jobs.take(ttl=1.0))
    await members[1].abort()
    calls = [asyncio.ensure_future(first.state.note(Entry(name))) for name in ON_ONE]
    await asyncio.wait(calls, timeout=0.1)
    shutil.copytree(folder, target, ignore=shutil.ignore_patterns("*.lock", "*.reserve"))
    state = {"notes": first.state.notes, "jobs": sorted({*ON_ALL, *ON_TWO} - {*finished})}
    (target / "state.json").write_text(json.dumps(state) + "\n")
    await first.abort()
    await asyncio.gather(*calls, dying_worker.aclose(), return_exceptions=True)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as name:
        asyncio.run(record(Path(name), Path(sys.argv[1])))
