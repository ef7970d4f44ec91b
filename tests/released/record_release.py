"""Records the public names of the installed raftfast, and a folder that it writes. README.md says how to run it."""

from __future__ import annotations

import asyncio
import importlib
import inspect
import shutil
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import date
from pathlib import Path
from typing import Any

import raftfast
from raftfast.cli.node_process import unused_ports

MODULES = ["raftfast", *(f"raftfast.{name}" for name in ("blocking", "metrics", "nodesconf", "testing", "wire"))]
INTERNAL = (
    "raftfast.testing.SimulatedNode.", "raftfast.wire.Port", "Config.known_level", "Job.claim", "Job.give_back",
    "Job.renew", "Lease.renew", "Lease.take", "Node.in_child", "State.belong", "State.called_by",
)  # fmt: skip
"""Parts of names that have no underscore, but that no release has documented."""
CREATED_BY_USERS = {"BlockingCluster", "Cluster", "Config", "Faults", "Node", "NodeCollector", "Simulation"}


@dataclass
class Order:
    day: date
    items: dict[str, int] = field(default_factory=dict)
    note: str | None = None


class Shop(raftfast.State):
    orders: list[Order]

    @raftfast.command
    def place(self, order: Order) -> int:
        self.orders.append(order)
        return len(self.orders)


ORDERS = [Order(date(2026, 1, 2), {"tea": 2}), Order(date(2026, 3, 4), {}, "zwölf\n")]


def node_in(folder: Path) -> raftfast.Node:
    port, bus_port = unused_ports(2)
    return raftfast.Node(folder, host="127.0.0.1", port=port, bus_port=bus_port, state=Shop())


async def record_folder(target: Path) -> None:
    """Writes a folder with the first order in its snapshot and the second in its log, as a killed process leaves it."""
    with tempfile.TemporaryDirectory() as folder:
        for number, order in enumerate(ORDERS):
            async with node_in(Path(folder)) as node:
                await node.state.place(order)
                await node.dict("orders", Order).set(str(number), order)
                await node.set("numbers", int).add(number)
                await node.counter("count").add(1)
                await node.queue("jobs", int).put(number)
                if order is ORDERS[-1]:
                    shutil.copytree(folder, target, ignore=shutil.ignore_patterns("*.lock", "*.reserve"))


def arguments_of(function: Any) -> str:
    """Returns the names of the arguments, with `=` after optional ones and `*` before those that need their name."""
    try:
        parameters = inspect.signature(function).parameters.values()
    except ValueError:
        return ""
    words = []
    for each in parameters:
        if each.kind is each.KEYWORD_ONLY and "*" not in words:
            words.append("*")
        if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD) and each.name != "self":
            words.append(each.name + ("" if each.default is each.empty else "="))
    return " ".join(words)


def main(target: Path) -> None:
    target.mkdir(exist_ok=True)
    lines = []
    for path in MODULES:
        module = importlib.import_module(path)
        for name in module.__all__:
            value = getattr(module, name)
            is_called = inspect.isfunction(value) or name in CREATED_BY_USERS
            lines.append(f"{path}.{name} {arguments_of(value) if is_called else ''}")
            if inspect.isclass(value):
                lines += (f"{path}.{name}.{member}" for member in _members_of(value))
    lines = sorted(line.strip() for line in lines if not any(part in line for part in INTERNAL))
    (target.parent / "names.txt").write_text("\n".join(lines) + "\n")
    asyncio.run(record_folder(target / "folder"))


def _members_of(kind: type) -> Iterator[str]:
    """Yields the public attributes that raftfast gives a class, and the arguments of those that are methods."""
    own = {name for base in kind.__mro__ if base.__module__.startswith("raftfast") for name in vars(base)}
    for name in own:
        if not name.startswith("_"):
            value = getattr(kind, name, None)
            yield f"{name} {arguments_of(value) if callable(value) and inspect.isroutine(value) else ''}"


if __name__ == "__main__":
    main(Path(sys.argv[1]))
