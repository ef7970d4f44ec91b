"""Runs the programs behind all published tables in turn, so that the figures come from one machine and one version.

    python benchmarks/published.py [--only NAME,NAME | --from NAME] [--list]

A NAME is the anchor of the heading above the table. The whole run takes two hours, and needs an idle machine. It
also draws rates.svg again. If a program fails, the others still run, and the exit code is 1.
"""

from __future__ import annotations

import argparse
import os
import platform
import re
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import raftfast
from builds import file_system
from cluster import LOOP

ROOT = Path(__file__).parents[1]


class Section(NamedTuple):
    """The tables below one heading of a page."""

    page: str
    commands: Sequence[str]
    """As the section quotes them."""
    runs: int = 1
    """More than one if the page has the medians of several runs."""


PAGE = "benchmarks/README.md"
GUIDE = "docs/throughput.md"
FIXED_RATE = "python benchmarks/fixed_rate.py --only"
COMPACTION = f"{FIXED_RATE} compaction --members 3 --kinds"
INDEXES = "python benchmarks/indexes.py --only"
LARGE_STATE = "python benchmarks/large_state.py --rounds"

SECTIONS = {
    "compiled-modules": Section(PAGE, ["pytest --benchmark-only"]),
    "raw-commands-and-reads": Section(PAGE, ["python benchmarks/cluster.py"], runs=3),
    "throughput-of-typed-calls": Section(
        PAGE, ["python benchmarks/services.py --rounds 9 --picture benchmarks/rates.svg"]
    ),
    "comparison-with-the-c-library-raft": Section(PAGE, ["python benchmarks/builds.py src --peer --rounds 60"]),
    "overhead-of-call-styles": Section(PAGE, ["python benchmarks/ways.py --rounds 16"]),
    "maximum-throughput": Section(GUIDE, ["python examples/throughput.py"], runs=3),
    "latency-and-cpu-usage-at-moderate-load": Section(GUIDE, [f"{FIXED_RATE} ordinary"]),
    "cpu-time-by-type": Section("docs/reference/sizes.md", ["python benchmarks/record_costs.py"]),
    "cpu-time-of-a-largedict": Section("docs/reference/sizes.md", ["python benchmarks/large_dict_recipes.py"]),
    "how-many-values-ordinary-fields-can-hold": Section(
        "docs/reference/sizes.md", ["python benchmarks/kept_objects.py --only folders"]
    ),
    "large-states": Section(
        PAGE,
        [
            f"{LARGE_STATE} 3 --only large,valkey,large-order,large-union,large-real,dict",
            f"{LARGE_STATE} 1 --only large,valkey --records 10000000",
        ],
    ),
    "peak-memory": Section(PAGE, ["MALLOC_ARENA_MAX=1 python benchmarks/memory_peaks.py --scales 10"]),
    "on-disk-state-with-sqlite": Section(PAGE, ["python benchmarks/sqlite_state.py"]),
    "indexes": Section(PAGE, [f"{INDEXES} memory,operations", f"{INDEXES} types --records 200000", f"{INDEXES} limit"]),
    "atomic-commands": Section(PAGE, ["python benchmarks/atomic.py --rounds 25"]),
    "compaction-under-load": Section(
        PAGE, [f"{COMPACTION} raw,dict,counters,queues,slots,order,plain,list,pydantic,checked,times,deque,address,url"]
    ),
    "a-largedict-at-its-limit": Section(PAGE, [f"{COMPACTION} large-pydantic --then read,delete,join"]),
    "schema-migration-under-load": Section(PAGE, [f"{FIXED_RATE} update"]),
    "a-busy-service": Section(PAGE, [f"{FIXED_RATE} busy"]),
    "load-shedding-in-a-web-service": Section(PAGE, ["python benchmarks/web_peak.py --seconds 6"]),
    "large-clusters": Section(PAGE, ["python benchmarks/members.py"]),
    "beside-valkeys-raft-bus": Section(PAGE, ["python benchmarks/valkey_bus.py"]),
}


def conditions() -> str:
    """Describes the version and the machine. A source archive has no commit, and Linux names no model of Arm CPUs."""
    version = f"raftfast {raftfast.__version__}, {'compiled' if raftfast.COMPILED else 'pure Python'}"
    if (ROOT / ".git").exists():
        describe = ["git", "describe", "--always", "--dirty"]
        version += f", commit {subprocess.check_output(describe, cwd=ROOT, text=True).strip()}"
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    return (
        f"{version}, measured on {time.strftime('%Y-%m-%d')}\n"
        f"{model[1] if model else platform.machine()}, {os.cpu_count()} cores, {memory / 2**30:.0f} GiB\n"
        f"Linux {platform.release()}, CPython {platform.python_version()}, {LOOP}, {file_system()}"
    )


def run(command: str) -> int:
    """Runs a command with this Python, and returns its exit code. The command may begin with variables."""
    words = shlex.split(command)
    environ = dict(os.environ)
    while "=" in words[0]:
        name, _, value = words.pop(0).partition("=")
        environ[name] = value
    arguments = words[1:] if words[0] == "python" else ["-m", *words]
    with subprocess.Popen([sys.executable, *arguments], cwd=ROOT, env=environ) as program:
        try:
            return program.wait()
        finally:
            program.terminate()  # after an interrupt, so that the program ends its clusters


def measure(name: str) -> bool:
    """Prints the tables of a section. Returns False if one of its programs has failed."""
    section = SECTIONS[name]
    print(f"\n## {section.page}#{name}", flush=True)
    codes = []
    for command in [*section.commands] * section.runs:
        print(f"\n$ {command}\n", flush=True)
        began = time.monotonic()
        codes.append(run(command))
        print(f"\nexit code {codes[-1]} after {time.monotonic() - began:.0f} s", flush=True)
    return not any(codes)


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("--only", type=lambda text: text.split(","), metavar="NAME,NAME", help="measure only these")
    choice.add_argument("--from", dest="first", metavar="NAME", help="resume a run: skip the tables before this one")
    parser.add_argument("--list", action="store_true", help="print the names and commands, and measure nothing")
    options = parser.parse_args(arguments)
    names = list(SECTIONS)
    for name in options.only or ([] if options.first is None else [options.first]):
        if name not in SECTIONS:
            parser.error(f"no table has the name {name!r}: --list prints the names")
    names = options.only or names[names.index(options.first or names[0]) :]
    if options.list:
        for name in names:
            print(name, *SECTIONS[name].commands, sep="\n    ")
        return
    print(conditions(), flush=True)
    if failed := [name for name in names if not measure(name)]:
        sys.exit(f"programs have failed; to repeat them: --only {','.join(failed)}")


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))  # so that the running program is ended
    main()
