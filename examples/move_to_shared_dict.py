"""Moves a field of a `State` into a shared dict, while the service runs.

This release follows `flags_1.py` of docs/updating.md. The service calls the functions `put` and `get`, which work
before, during and after the move. Call `move` once all members and clients are updated. If it is interrupted, call it
again. Don't delete keys during the move, which could bring them back.

The command `put` needs no new version, because it has its old effect and result until a new command sets `is_moving`.
The next release uses only the dict. A later one can remove the commands and `flags`. Keep `is_moving`, because it is no
longer at its default.
"""

from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from typing import Literal

import raftfast


@dataclass(slots=True)
class Flag:
    share: int = 0


class Flags(raftfast.State):
    flags: dict[str, Flag]
    is_moving: bool = False

    @raftfast.command
    def put(self, name: str, flag: Flag) -> Literal["moved"] | None:
        if self.is_moving:
            return "moved"
        self.flags[name] = flag
        return None

    @raftfast.command
    def drop(self, names: list[str]) -> None:
        self.is_moving = True
        for name in names:
            self.flags.pop(name, None)


async def put(node: raftfast.Node[Flags], name: str, flag: Flag) -> None:
    if node.state.is_moving or await node.state.put(name, flag) == "moved":
        await node.dict("flags", Flag).set(name, flag)


async def get(node: raftfast.Node[Flags], name: str) -> Flag | None:
    await node.barrier()
    return await node.dict("flags", Flag).get(name, node.state.flags.get(name))


async def move(node: raftfast.Node[Flags]) -> None:
    await node.barrier()  # this node may not know of the last update yet
    await node.state.drop([])  # from now on, all writes go to the dict
    while batch := dict(islice(node.state.flags.items(), 1000)):
        with suppress(raftfast.Conflict):  # the next round tries again
            async with node.dict("flags", Flag).transaction() as moved:
                for name, flag in batch.items():
                    moved.setdefault(name, flag)  # keeps a newer value
            await node.state.drop(list(batch))
