"""A cluster whose log holds pydantic patches from an update. An earlier release runs this file as a program.

The arguments are a folder and the members' addresses. It compacts every member, prints the owners, and ends.
"""

import asyncio
import json
import math
import shutil
import sys
from pathlib import Path
from typing import Any

import pydantic

import raftfast


class OldPatch(pydantic.BaseModel):
    title: str = ""


class NewPatch(OldPatch):
    owner: str | None = None


def desk_of(kind: Any) -> raftfast.State:
    class Desk(raftfast.State):
        owners: dict[str, str | None]

        @raftfast.command
        def patch(self, patch: kind) -> None:
            self.owners[patch.title] = patch.model_dump(exclude_unset=True).get("owner", "team")

    return Desk()


def node_of(kind: Any, peers: list[str], **options: Any) -> raftfast.Node:
    config = raftfast.Config(agreement_delay=math.inf)
    return raftfast.Node(state=desk_of(kind), peers=peers, secret="0123456789abcdef" * 4, config=config, **options)


def members_of(kind: Any, folder: Path, peers: list[str]) -> list[raftfast.Node]:
    return [node_of(kind, peers, directory=folder / str(number), listen=peer) for number, peer in enumerate(peers)]


async def main(folder: Path, peers: list[str]) -> None:
    (folder / "compacted").mkdir()
    old = members_of(OldPatch, folder / "compacted", peers)
    new = members_of(NewPatch, folder / "compacted", peers)
    await asyncio.gather(*(member.start() for member in old))
    await old[0].state.patch(OldPatch(title="before"))
    await asyncio.gather(*(member.barrier() for member in old))
    for stopped, started in zip(old, new, strict=True):
        await stopped.abort()
        await started.start()

    await new[0].state.patch(NewPatch(title="direct", owner=None))
    await new[0].queue("patches", NewPatch).put(NewPatch(title="queued", owner=None))
    async with node_of(OldPatch, peers, mode="client") as worker:
        await worker.state.patch(await worker.queue("patches", OldPatch).get())
    await new[0].barrier()
    await new[0]._machine._versions.confirm()  # as `raftfast agree` does

    await asyncio.gather(*(member.barrier() for member in new))
    shutil.copytree(folder / "compacted", folder / "uncompacted", ignore=shutil.ignore_patterns("*.lock", "*.reserve"))
    restarted = members_of(NewPatch, folder / "compacted", peers)
    for stopped, started in zip(new, restarted, strict=True):
        await stopped.close()  # `compact()` would leave this short log in memory, and a new client would replay it
        await started.start()
    print(json.dumps([member.state.owners for member in restarted]))
    await asyncio.gather(*(member.abort() for member in restarted))


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]), sys.argv[2:]))
