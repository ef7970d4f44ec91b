"""A program with type parameters that 0.19 takes for `Any` or for their bound. Run it to record its data directories.

It takes the path of a new folder. Each directory has values under the key "snapshot" in its snapshot, and under "log"
in its log. Run it with `PYTHONPATH=tests/support`.
"""

import asyncio
import sys
import tempfile
from contextlib import suppress
from dataclasses import dataclass
from datetime import date
from pathlib import Path
from typing import Any

import raftfast

DAY = date(2027, 1, 9)


@dataclass
class Box[T = str]:
    item: T


@dataclass
class Stamp[T = date]:
    day: T


class Store[N](raftfast.State):
    boxes: dict[str, Box]
    rows: raftfast.LargeDict[str, Box]
    last: Box | None
    stamps: list[Stamp]
    stamp: Stamp | None
    counts: dict[str, N]

    @raftfast.command
    def put(self, key: str, box: Box, count: N) -> Box:
        self.boxes[key] = box
        self.rows[key] = Box(box.item)
        self.last = Box(box.item)
        self.counts[key] = count
        return box

    @raftfast.command
    def mark(self) -> None:
        self.stamps.append(Stamp(DAY))
        self.stamp = Stamp(DAY)  # `Any` refuses a date


class Shelf(Store[int]):
    pass


@dataclass
class Entity:
    name: str


@dataclass
class Order(Entity):
    cents: int = 0


class Repository[E: Entity](raftfast.State):
    rows: dict[str, E]


class Orders(Repository[Order]):
    @raftfast.command
    def add(self, key: str) -> None:
        self.rows[key] = Order(key, 100)


async def fill_shelf(shelf: Any, key: str) -> None:
    await shelf.put(key, Box(key), 1)
    await shelf.put(f"{key} number", Box(5), "many")
    with suppress(raftfast.CommandFailed):
        await shelf.mark()


async def record(target: Path) -> None:
    from record_level_5 import copy_as_killed

    for name, kind, fill in (("shelf", Shelf, fill_shelf), ("orders", Orders, lambda state, key: state.add(key))):
        with tempfile.TemporaryDirectory() as folder:
            for key in ("snapshot", "log"):
                async with raftfast.Node(folder, bus_port=0, state=kind()) as node:
                    await fill(node.state, key)
                    if key == "log":
                        copy_as_killed(Path(folder), target / name)


if __name__ == "__main__":
    import generic_shelf  # the stored classes must have this module

    asyncio.run(generic_shelf.record(Path(sys.argv[1])))
