"""Records data directories and backups with each stored form that level 7 adds. It takes the path of a new folder.

Each directory has the forms twice: in its snapshot under the key "snapshot", and in its log under "log". Run it with
`PYTHONPATH=tests/support`.
"""

import asyncio
import sys
import tempfile
from contextlib import AbstractContextManager, suppress
from pathlib import Path
from unittest.mock import patch

from level_7_venue import BoxOffice, Stage, bookings_of, node_in
from record_level_5 import copy_as_killed

import raftfast
from client_cluster import until
from raftfast.runtime.divergence.changed_code import CodeWatch
from raftfast.typed.containers import outbox_moves

KEYS = ("snapshot", "log")


def without_moves() -> AbstractContextManager:
    """Keeps the jobs in their `Outbox`."""
    return patch.object(outbox_moves, "next_move", return_value=None)


async def record_office(folder: Path, target: Path) -> None:
    """Each key has a booking whose jobs have moved, a failed one, and one whose jobs are still in the `Outbox`."""
    for key in KEYS:
        first, second = bookings_of(key).items()
        async with node_in(folder, BoxOffice) as node:
            await node.state.book(*first)
            await until(lambda: not node.state.letters.pending())
            with without_moves():
                with suppress(raftfast.CommandFailed):
                    await node.state.book(first[0], first[1].model_copy(update={"area": "roof"}))
                await node.state.book(*second)
                await finish(node, key, folder, target)


async def record_stage(folder: Path, target: Path) -> None:
    for key in KEYS:
        async with node_in(folder, Stage) as node:
            await node.state.fill(key)
            await node.state.label(key)
            await finish(node, key, folder, target)


async def finish(node: raftfast.Node, key: str, folder: Path, target: Path) -> None:
    """A graceful stop takes the snapshot."""
    if key == "log":
        copy_as_killed(folder, target / folder.name)
        await node.save_backup(target / f"{folder.name}.backup")
    await node.close()


async def record(target: Path) -> None:
    target.mkdir(parents=True)
    with tempfile.TemporaryDirectory() as folder, patch.object(CodeWatch, "_store"):  # a pause would empty the log
        await record_office(Path(folder) / "office", target)
        await record_stage(Path(folder) / "stage", target)


if __name__ == "__main__":
    asyncio.run(record(Path(sys.argv[1])))
