"""Compares the speed of this checkout with that of another build of raftfast, with and without a secret.

    python benchmarks/builds.py OTHER [--rounds 60] [--peer] [--random BYTES]

OTHER is the folder from which the other build is imported. For a release, these commands make one:

    mkdir /tmp/other && git archive REVISION | tar -x -C /tmp/other
    (cd /tmp/other && python setup.py build_ext --inplace)
    python benchmarks/builds.py /tmp/other/src

All clusters have three processes on loopback, run all the time, and are loaded in turn, in a random order. The callers
are in the leader's process. The rounds are short, because the speed of a shared machine changes within a second. Each
figure is the median of a ratio within one round. The brackets have the 95 % confidence interval of that median.
`--peer` adds a cluster of the C library raft, which does not encrypt: see `peer.py`.

A command has 64 bytes of text, or with `--random` that many random bytes. Each load then lasts a second, so that it
includes compactions. Loads with more than 1 MiB outstanding are left out.
"""

from __future__ import annotations

import argparse
import contextlib
import math
import os
import random
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from statistics import median

import peer
from cluster import LOOP, MEMBER, RANDOM_MEMBER, Cluster

SECONDS = 0.05
RANDOM_SECONDS = 1.0
PAYLOAD = 64
MAX_OUTSTANDING_BYTES = 1 << 20
LOADS = {
    "1": ("commands", 1),
    "64 one by one": ("commands", 64),
    "1,024 one by one": ("commands", 1024),
    "64 in batches": ("batches", 64),
    "1,024 in batches": ("batches", 1024),
}
RATIOS = {
    "secret: this / other": ("secret", "other secret"),
    "plain: this / other": ("plain", "other plain"),
    "this: secret / plain": ("secret", "plain"),
    "secret / C library": ("secret", "C library"),
    "plain / C library": ("plain", "C library"),
}

Rates = dict[str, dict[str, list[float]]]
"""Commands per second in each round, by load and cluster."""


@contextlib.contextmanager
def clusters(other: Path, member: Sequence[str] = MEMBER) -> Iterator[dict[str, Cluster]]:
    """Runs a cluster with and one without a secret, of this build and of the one in the folder `other`."""
    of_other = ("env", f"PYTHONPATH={other.resolve()}", *member)
    with contextlib.ExitStack() as stack:
        yield {
            f"{build}{name}": stack.enter_context(Cluster(twin, program=program))
            for build, program in (("", member), ("other ", of_other))
            for name, twin in (("plain", "compiled"), ("secret", "secret"))
        }


def measure(running: Mapping[str, Cluster], rounds: int, seconds: float = SECONDS, payload: int = PAYLOAD) -> Rates:
    """Gives each cluster each load once in each round, for about `seconds`."""
    loads = {load: (what, count) for load, (what, count) in LOADS.items() if count * payload <= MAX_OUTSTANDING_BYTES}
    counts = {}
    for load, (what, outstanding) in loads.items():
        # All get the same count, because a longer run loses less by starting its callers and widening its window.
        rate = median(cluster.measure(what, outstanding, payload, seconds).rate for cluster in running.values())
        counts[load] = int(4 * outstanding + seconds * rate)
    rng = random.Random(0)
    rates: Rates = {load: {name: [] for name in running} for load in loads}
    for _ in range(rounds):
        for load, (what, outstanding) in loads.items():
            for name in rng.sample(sorted(running), len(running)):
                rates[load][name].append(running[name].run(what, outstanding, payload, counts[load]).rate)
    return rates


def confidence_interval(values: list[float]) -> tuple[float, float]:
    """Returns two of the values between which their true median lies with a probability of about 95 %."""
    ordered = sorted(values)
    outside = max(0, round(len(values) / 2 - 0.98 * math.sqrt(len(values))) - 1)
    return ordered[outside], ordered[-1 - outside]


def median_ratio(rates: list[float], others: list[float]) -> str:
    """Returns the median of the ratios within each round, with its confidence interval in brackets."""
    ratios = [rate / other for rate, other in zip(rates, others, strict=True)]
    low, high = confidence_interval(ratios)
    return f"{median(ratios):.2f} ({low:.2f}-{high:.2f})"


def table(rates: Rates) -> Iterator[str]:
    """Yields the lines of the table."""
    columns = {title: pair for title, pair in RATIOS.items() if all(set(pair) <= set(each) for each in rates.values())}
    yield f"{'commands in flight':18}{'secret, a second':>18}" + "".join(f"{title:>22}" for title in columns)
    for load, of_cluster in rates.items():
        line = f"{load:18}{median(of_cluster['secret']):>18,.0f}"
        for one, other in columns.values():
            line += f"{median_ratio(of_cluster[one], of_cluster[other]):>22}"
        yield line


def file_system() -> str:
    """Describes the file system of the clusters' folders. The gain of a filled file depends on its journal."""
    command = ["df", "--output=source,fstype", tempfile.gettempdir()]
    source, kind = subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()[-2:]
    device = os.stat(tempfile.gettempdir()).st_dev
    name = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve().name
    journal = Path("/sys/fs/ext4", name, "journal_task")
    if not journal.exists():
        return f"{kind} on {source}"
    return f"{kind} {'without' if journal.read_text().strip() == '<none>' else 'with'} a journal"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("other", type=Path, help="the folder that has the package raftfast of the other build")
    parser.add_argument("--rounds", type=int, default=60, help="how often each cluster gets each load (60)")
    parser.add_argument("--peer", action="store_true", help="also measure the C library")
    parser.add_argument("--prefix", type=Path, metavar="DIR", help="the folder with include and lib of the C library")
    parser.add_argument("--random", type=int, metavar="BYTES", help="send random commands of this size")
    given = parser.parse_args()
    if given.random is not None and given.random not in range(8, (64 << 10) + 1, 8):  # the C library aligns its entries
        parser.error("--random must be a multiple of 8, from 8 to 65536")
    if given.rounds < 2:
        parser.error("--rounds must be at least 2")
    if not (given.other / "raftfast" / "__init__.py").is_file():
        parser.error(f"{given.other} has no package raftfast")
    if given.peer and not peer.is_installed(given.prefix):
        parser.error("--peer needs a C compiler and the headers of Debian's packages libraft-dev and libuv1-dev")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))  # so that the clusters are ended
    payload = given.random or PAYLOAD
    print(f"{LOOP}, {os.cpu_count()} cores, {file_system()}, {given.rounds} rounds, {payload:,} bytes\n", flush=True)
    with contextlib.ExitStack() as stack:
        running = stack.enter_context(clusters(given.other, RANDOM_MEMBER if given.random else MEMBER))
        if given.peer:
            running["C library"] = stack.enter_context(peer.c_cluster(given.prefix, payload))
        rates = measure(running, given.rounds, RANDOM_SECONDS if given.random else SECONDS, payload)
        print(*table(rates), sep="\n")


if __name__ == "__main__":
    main()
