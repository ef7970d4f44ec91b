"""Records data directories that 0.18 wrote, but could not open whole. It takes the path of a new folder.

Run it with that release.
"""

import asyncio
import os
import shutil
import sys
import tempfile
import threading
from pathlib import Path

from linked_club import Club

import raftfast

STOPPED: dict[str, list[tuple[str, ...]]] = {
    "cycle": [("befriend", "ann", "bob")],
    "cycle_with_default": [("lend",)],
    "shared_record": [("order_twice",)],
    "generic_model": [("write_pages",)],
    "struct": [("pay_a_part",)],
}
"""The calls in the snapshot of each directory."""


def copy(folder: Path, target: Path) -> None:
    shutil.copytree(folder, target, ignore=shutil.ignore_patterns("*.lock", "*.reserve"))


def copy_and_exit(folder: Path, target: Path) -> None:
    copy(folder, target)
    shutil.rmtree(folder.parent)
    os._exit(0)


async def record(work: Path, target: Path) -> None:
    for name, calls in STOPPED.items():
        async with raftfast.Node(work / name, state=Club()) as node:
            for verb, *arguments in calls:
                await getattr(node.state, verb)(*arguments)
        copy(work / name, target / name)

    async with raftfast.Node(work / "attrs", state=Club()) as node:
        await node.state.open_account("snapshot")
        await node.state.deposit("snapshot")
    async with raftfast.Node(work / "attrs", state=Club()) as node:
        await node.state.open_account("log")
        await node.state.deposit("log")
        assert (node.state.accounts["log"].cents, node.state.archive["log"].cents) == (100, 0)
        copy(work / "attrs", target / "attrs")

    async with raftfast.Node(work / "three_friends", state=Club()) as node:
        for pair in (("ann", "bob"), ("bob", "cy"), ("cy", "ann")):
            await node.state.befriend(*pair)
        threading.Timer(0.3, copy_and_exit, (work / "three_friends", target / "three_friends")).start()
        await node.state.elect("ann")  # never ends


if __name__ == "__main__":
    asyncio.run(record(Path(tempfile.mkdtemp()), Path(sys.argv[1])))
