"""Records data directories and a backup with each stored form that level 6 adds. It takes the path of a new folder.

`depot` has the forms twice: in its snapshot under the key "snapshot", and in its log under "log". `edited` is from the
middle of the deploy of an edit. Run it with `PYTHONPATH=tests/support`.
"""

import asyncio
import sys
import tempfile
from pathlib import Path
from unittest.mock import patch

from level_6_depot import Depot, node_in
from record_level_5 import copy_as_killed

import raftfast
from raftfast.runtime.divergence.unconfirmed import Unconfirmed
from raftfast.typed.machine.program_tables import CODE


class EarlierDepot(Depot):
    @raftfast.command
    def note(self, text: str) -> None:
        self.notes.append(text.upper())


async def write_depot(node: raftfast.Node, key: str) -> None:
    await node.state.fill(key)
    await node.state.look(key)
    await node.state.note(key)


async def record_depot(folder: Path, target: Path) -> None:
    async with node_in(folder) as node:
        await write_depot(node, "snapshot")
    async with node_in(folder) as node:
        await write_depot(node, "log")
        copy_as_killed(folder, target / "depot")
        await node.save_backup(target / "depot.backup")


async def record_edited(folder: Path, target: Path) -> None:
    """Takes a snapshot after the switch to other code, and before the comparison that would confirm it."""
    async with node_in(folder, EarlierDepot) as node:
        await node.state.note("earlier")
    with patch.object(Unconfirmed, "confirm"):  # the only voter would confirm its own state at once
        async with node_in(folder) as node:
            await node._machine._router.tables.write(CODE, {}, {"difference": "[]"}, 0.0)  # as after a verdict
            await node.compact()
            copy_as_killed(folder, target / "edited")


async def record(target: Path) -> None:
    target.mkdir(parents=True)
    with tempfile.TemporaryDirectory() as folder:
        await record_depot(Path(folder) / "depot", target)
        await record_edited(Path(folder) / "edited", target)


if __name__ == "__main__":
    asyncio.run(record(Path(sys.argv[1])))
