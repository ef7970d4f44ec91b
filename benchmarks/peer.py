"""Compares the speed of raftfast with that of the C library raft (github.com/cowsql/raft).

    python benchmarks/peer.py [--rounds 20] [--prefix DIR]

Prints the commands per second of the C library, raftfast's share of that rate in the same round, and the processor time
of a command. You need a C compiler and Debian's packages libraft-dev and libuv1-dev. If you have only unpacked them,
with libraft2 and libuv1, `--prefix` names the folder with their `include` and `lib`.

Each side is a cluster of three processes on loopback. Both clusters run all the time and are loaded in turn, for 0.3
seconds each. So other work on the machine disturbs a share of one round less than it disturbs a rate.

Both sides do the same work. The callers run in the leader's own process, and each waits for an answer before its next
call. A command has 64 bytes, and is synced on a majority before it is answered. The state machine counts the commands.
"One by one" is one `raft_apply` or `submit` for each command. "In lists" is one `raft_apply` or `propose_many` for all
outstanding commands. The C library gets larger log segments and writes fewer snapshots than by default, because its
defaults make it slower. On both sides, the election timeout is 5 seconds, so that the leaders keep their role. All
other settings of raftfast are its defaults. It runs on uvloop if that is installed.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from statistics import median

import raftfast
from cluster import LOOP, Cluster, Row

SOURCE = Path(__file__).with_suffix(".c")
PAYLOAD = 64
SECONDS = 0.3
LOADS = {
    "1": ("commands", 1),
    "64 one by one": ("commands", 64),
    "1,024 one by one": ("commands", 1024),
    "64 in lists": ("lists", 64),
    "1,024 in lists": ("lists", 1024),
}

Pair = tuple[Row, Row]
"""What the C library and raftfast did in one round."""


def options(prefix: Path | None) -> list[str]:
    """Returns the options with which the compiler finds the library. Without a prefix, it needs none."""
    if prefix is None:
        return []
    folders = {file.parent.resolve() for file in prefix.glob("lib/**/libraft.so")}
    return [f"-I{prefix}/include", *(f"{option}{folder}" for folder in folders for option in ("-L", "-Wl,-rpath,"))]


def is_installed(prefix: Path | None = None) -> bool:
    """Returns whether there is a C compiler that finds the headers of the library."""
    command = ["cc", *options(prefix), "-fsyntax-only", "-include", "raft/uv.h", "-x", "c", os.devnull]
    try:
        return subprocess.run(command, stderr=subprocess.DEVNULL).returncode == 0
    except FileNotFoundError:
        return False


@contextlib.contextmanager
def c_cluster(prefix: Path | None = None) -> Iterator[Cluster]:
    """Compiles the program of the C library, and runs a cluster of it."""
    with tempfile.TemporaryDirectory(prefix="raftfast-") as folder:
        program = f"{folder}/peer"
        subprocess.run(["cc", "-O2", "-o", program, SOURCE, *options(prefix), "-lraft", "-luv"], check=True)
        with Cluster(program=[program]) as cluster:
            yield cluster


def measure(theirs: Cluster, ours: Cluster, rounds: int, seconds: float = SECONDS) -> dict[str, list[Pair]]:
    """Loads both clusters in turn. Every second round has the opposite order."""
    pairs: dict[str, list[Pair]] = {name: [] for name in LOADS}
    for number in range(rounds):
        for name, (what, outstanding) in LOADS.items():
            order = (theirs, ours) if number % 2 == 0 else (ours, theirs)
            rows = {cluster: cluster.measure(what, outstanding, PAYLOAD, seconds) for cluster in order}
            pairs[name].append((rows[theirs], rows[ours]))
    return pairs


def table(pairs: dict[str, list[Pair]]) -> Iterator[str]:
    """Yields the lines of the table. Each figure is the median of all rounds."""
    yield f"{'':18}{'commands per second':>22}{'processor time of one, leader / follower':>46}"
    yield f"{'outstanding':18}{'C library':>12}{'raftfast':>10}{'C library':>23}{'raftfast':>23}"
    for name, rounds in pairs.items():
        rate = median(theirs.rate for theirs, _ in rounds)
        share = median(ours.rate / theirs.rate for theirs, ours in rounds)
        costs = [
            f"{median(row.leader for row in rows) * 1e6:.1f} / {median(row.follower for row in rows) * 1e6:.1f} µs"
            for rows in zip(*rounds, strict=True)
        ]
        yield f"{name:18}{rate:>12,.0f}{f'× {share:.2f}':>10}{costs[0]:>23}{costs[1]:>23}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=20, help="how often each cluster gets each load (20)")
    parser.add_argument("--prefix", type=Path, metavar="DIR", help="the folder with include and lib of the packages")
    given = parser.parse_args()
    if given.rounds < 1:
        parser.error("--rounds must be at least 1")
    if not is_installed(given.prefix):
        sys.exit("peer.py needs a C compiler and the headers of Debian's packages libraft-dev and libuv1-dev")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))  # so that the clusters are ended
    print(f"raftfast {raftfast.__version__}, {LOOP}, {os.cpu_count()} cores, {given.rounds} rounds\n", flush=True)
    with c_cluster(given.prefix) as theirs, Cluster() as ours:
        print(*table(measure(theirs, ours, given.rounds)), sep="\n")


if __name__ == "__main__":
    main()
