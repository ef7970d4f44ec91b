"""Records a folder with `{null:1}` in its snapshot. It needs release 0.14 or earlier, and the path of a new folder.

Commands store the key None in dicts of `str` keys. The next program corrects the hints, and stops before the agreement.
"""

import asyncio
import math
import shutil
import sys
import tempfile
from pathlib import Path
from typing import Any

import raftfast


def node_in(folder: Path, key: Any, agreement_delay: float = math.inf) -> raftfast.Node:
    """Returns a node whose program has this hint for the keys of its dicts."""

    class Shop(raftfast.State):
        sales: dict[key, int]
        large: raftfast.LargeDict[key, int]
        by_day: raftfast.LargeDict[int, list[dict[key, int]]]

        @raftfast.command
        def sell(self, coupon: str | None) -> None:
            for counts in (self.sales, self.large, self.by_day.setdefault(1, [{}])[0]):
                counts[coupon] = counts.get(coupon, 0) + 1

    return raftfast.Node(folder, bus_port=0, state=Shop(), config=raftfast.Config(agreement_delay=agreement_delay))


async def record(target: Path) -> None:
    """Leaves five sales in the snapshot, and one with the key None in the log."""
    with tempfile.TemporaryDirectory() as folder:
        async with node_in(Path(folder), str) as node:
            for coupon in ("null", None, None, "{null:", None):
                await node.state.sell(coupon)
        async with node_in(Path(folder), str | None) as node:
            await node.compact()
            await node.state.sell(None)
            shutil.copytree(folder, target, ignore=shutil.ignore_patterns("*.lock", "*.reserve"))


if __name__ == "__main__":
    asyncio.run(record(Path(sys.argv[1])))
