"""Measures each usual way to call beside its plain form: three processes, a secret, default settings.

    python benchmarks/ways.py [--against OTHER] [--only timeout,keywords] [--rounds 20]

Prints a Markdown table. The callers are in the leader's process, and each waits for its answer. A batch has one
caller with as many records, and `blocking.Node` has 8 threads. `--against` adds the gain over another build, which is
imported from the folder OTHER: see `builds.py`.

In each round, the way, its plain form and the same way in the other build take turns in a random order. A ratio is the
median of the rounds. The brackets have the 95 % confidence interval of that median. The table has no rates,
because the machine's speed changes between the rows. `services.py` measures rates.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import random
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from builds import median_ratio
from services import Group, markdown
from workers.ways_process import SHORT_SWITCH_INTERVAL, THREADS, WaysProcess


class Way(NamedTuple):
    system: str
    plain: str | None
    """The name of its plain form. None if it is one."""
    title: str


WAYS = {
    "propose": Way("raw", None, "**`propose`**"),
    "timeout": Way("raw", "propose", "with `timeout=`"),
    "asyncio-timeout": Way("raw", "propose", "inside `asyncio.timeout`"),
    "wait": Way("raw", "propose", "with `wait=True`"),
    "session": Way("raw", "propose", "in a session"),
    "text": Way("raw", None, "**`propose` of 1 kB of text**"),
    "binary": Way("raw", "text", "of 1 kB of random bytes"),
    "command": Way("typed", None, "**a typed command with a dataclass**"),
    "keywords": Way("typed", "command", "with keywords"),
    "defaults": Way("typed", "command", "with a default left out"),
    "model-argument": Way("typed", "command", "with a pydantic model"),
    "raises": Way("typed", "command", "that raises an undeclared error"),
    "declared": Way("typed", "command", "that raises a declared error"),
    "declared-wide": Way("typed", "command", "the same with `raises=Exception`"),
    "list": Way("typed", "command", "each call of `call_many`"),
    "list-keywords": Way("typed", "command", "the same with keywords"),
    "set": Way("typed", None, "**`dict.set` of a dataclass**"),
    "model-value": Way("typed", "set", "of a pydantic model"),
    "uuid": Way("typed", "set", "of a record with UUID, datetime and Decimal"),
    "if-rev": Way("typed", "set", "with `if_rev`"),
    "transaction": Way("typed", "set", "in a transaction"),
    "set-many": Way("typed", "set", "each record of `set_many`"),
    "wait-for": Way("typed", "set", "beside a `wait_for`"),
    "threads": Way("threads", None, f"**`dict.set` of `blocking.Node`, {THREADS} threads**"),
    "computing": Way("threads", "threads", "beside a thread that computes"),
    "switch-interval": Way("threads", "threads", f"the same with `sys.setswitchinterval({SHORT_SWITCH_INTERVAL})`"),
}


def measure(turns: dict[str, tuple[Group, str]], options: argparse.Namespace) -> dict[str, list[float]]:
    """Returns the rates of each round. `turns` has the cluster and the name of the way for each key of the result."""
    rng = random.Random(0)
    rates: dict[str, list[float]] = {key: [] for key in turns}
    for _ in range(1 + options.rounds):
        for key in rng.sample(list(turns), len(turns)):
            group, name = turns[key]
            rates[key].append(group.ask(group.leader(), "way_rate", name, options.callers, options.seconds))
    return {key: each[1:] for key, each in rates.items()}  # the first round creates the keys and widens the window


def row(name: str, this: Group, other: Group | None, options: argparse.Namespace) -> list[str]:
    """Measures one way. All its rounds follow each other, because a cluster that rests narrows its window."""
    way = WAYS[name]
    turns = {"this": (this, name)}
    if way.plain is not None:
        turns["plain"] = (this, way.plain)
    if other is not None:
        turns["other"] = (other, name)
    rates = measure(turns, options) if len(turns) > 1 else {}
    cells = [way.title, "" if way.plain is None else median_ratio(rates["this"], rates["plain"])]
    if other is not None:
        cells.append(median_ratio(rates["this"], rates["other"]))
    return cells


def table(options: argparse.Namespace) -> Iterator[list[str]]:
    """Yields the head, and then each row as soon as it is measured."""
    against = [] if options.against is None else ["gain"]
    yield [f"{options.callers:,} callers", "relative throughput", *against]
    names = [name for name in WAYS if name in options.only]
    for system, of_system in itertools.groupby(names, lambda name: WAYS[name].system):
        with contextlib.ExitStack() as stack:
            this = stack.enter_context(Group(system, None, WaysProcess))
            other = stack.enter_context(Group(system, options.against, WaysProcess)) if against else None
            for name in of_system:
                yield row(name, this, other, options)


def parsed(arguments: list[str] | None = None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--against", type=Path, metavar="OTHER", help="a folder that has the package raftfast")
    parser.add_argument("--only", type=lambda text: text.split(","), default=list(WAYS), help=", ".join(WAYS))
    parser.add_argument("--rounds", type=int, default=20, help="how often each way is measured (20)")
    parser.add_argument("--seconds", type=float, default=0.15, help="the time of one turn in a round (0.15)")
    parser.add_argument("--callers", type=int, default=1024, help="callers, or records in a batch (1024)")
    options = parser.parse_args(arguments)
    if unknown := [name for name in options.only if name not in WAYS]:
        parser.error(f"--only has no way {unknown[0]!r}: choose from {', '.join(WAYS)}")
    if options.rounds < 2 or options.callers < 1:
        parser.error("--rounds must be at least 2, and --callers at least 1")
    if options.against is not None and not (options.against / "raftfast" / "__init__.py").is_file():
        parser.error(f"{options.against} has no package raftfast")
    return options


def main() -> None:
    rows = table(parsed())
    head = next(rows)
    print(markdown([head]), end="", flush=True)
    for cells in rows:
        print(markdown([head, cells]).splitlines()[-1], flush=True)


if __name__ == "__main__":
    main()
