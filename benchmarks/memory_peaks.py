"""Measures the peak memory of members and clients in each step of their life. Prints a Markdown table, in MB.

    MALLOC_ARENA_MAX=1 python benchmarks/memory_peaks.py [--only ROWS] [--values short,long] [--scales 1,10]
    MALLOC_ARENA_MAX=1 python benchmarks/memory_peaks.py --outage [--only ROWS]

ROWS is a part of `large,dict,state,raw`.

Three members have a secret and default settings. One caller replaces their records at up to 20 MB a second. The log
grows until it is almost due for a compaction by its size. "Peak memory" in README.md describes the columns.

With `--outage`, two members are killed, and the last one takes 200 uploads of 100 kB a second, which all fail. The
program fails if the peak after 100 seconds is more than 16 MB above that after 10 seconds.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import itertools
import math
import signal
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

import raftfast
from large_state import FOURTH, MEMBERS, TITLES
from raftfast.runtime.snapshots import compaction
from services import Group, markdown
from workers.large_state_process import (
    RECORD_BYTES,
    DictMember,
    LargeDictMember,
    Member,
    RawMember,
    Setup,
    StateMember,
    batches,
    memory_mb,
)

VALUES = {"short": (30_000, 0), "long": (500, 20_000)}
"""The number of records at scale 1, and the padding of each."""

COLUMNS = ("stored", "log", "empty", "at rest", "running", "compaction", "crash", "client", "member down", "install")
BYTES_PER_SECOND = 20e6
CALL_BYTES = 500_000
REQUEST_BYTES = 4_000_000

UPLOAD_BYTES = 100_000
UPLOADS_PER_SECOND = 200
UPLOAD_TIMEOUT = 2.0
"""Long enough that the waiting uploads reach `max_pending_bytes`."""
OTHER_OBJECTS = 500_000
"""A service has many objects. They make full garbage collections rare."""
OUTAGE_SECONDS = (10.0, 100.0)
MAX_GROWTH_MB = 16


class Measured(Member):
    """The further requests of this program."""

    async def start_replica(self, setup: Setup | None = None) -> None:
        compaction._MAX_REPLAY_SECONDS = math.inf  # or the length of the log would depend on the machine's speed
        await super().start_replica(setup)

    async def put(self, number: int) -> None:
        await self.put_many(range(number, number + 1))  # the inherited one leaves out the padding

    async def write(self, numbers: range) -> None:
        """Writes records in order. Repeats a call that an election has ended."""
        record_bytes = RECORD_BYTES + self.setup.padding
        for part in batches(numbers, CALL_BYTES // record_bytes):
            due = time.monotonic() + len(part) * record_bytes / BYTES_PER_SECOND
            while True:
                with contextlib.suppress(raftfast.Dropped, raftfast.UnknownOutcome):
                    await self.put_many(part)
                    break
            await asyncio.sleep(due - time.monotonic())

    async def upload(self) -> None:
        await self.put(0)

    async def keep_uploading(self) -> None:
        """Starts uploads at a fixed rate, each in a task of its own, and counts those that fail."""

        async def request() -> None:
            try:
                await self.upload()
            except raftfast.RaftError:
                self.failed_calls += 1

        async def requests() -> None:
            began = time.monotonic()
            async with asyncio.TaskGroup() as group:
                for number in itertools.count():
                    await asyncio.sleep(began + number / UPLOADS_PER_SECOND - time.monotonic())
                    group.create_task(request())

        self.other_objects = [[number] for number in range(OTHER_OBJECTS)]
        self.tasks.append(asyncio.create_task(requests()))

    async def take_peak(self) -> float:
        """Returns the peak of the memory in MB since the last request, or since the start."""
        peak = memory_mb(self.pid, "VmHWM")
        Path("/proc/self/clear_refs").write_text("5")
        return peak

    async def status(self) -> raftfast.Status:
        return self.node.status()


class MeasuredLargeDict(Measured, LargeDictMember):
    pass


class MeasuredDict(Measured, DictMember):
    pass


class MeasuredState(Measured, StateMember):
    pass


class MeasuredRaw(Measured, RawMember):
    async def upload(self) -> None:
        await self.node.propose(self._command(0), timeout=UPLOAD_TIMEOUT, wait=True)


SYSTEMS = {"large": MeasuredLargeDict, "dict": MeasuredDict, "state": MeasuredState, "raw": MeasuredRaw}


class Trial:
    """Takes one cluster through the steps."""

    def __init__(self, group: Group, records: int, padding: int) -> None:
        self._group = group
        self._records = records
        self._record_bytes = RECORD_BYTES + padding
        self._running = list(MEMBERS)
        self._next = 0

    def run(self, min_log_bytes: int) -> dict[str, float]:
        """Returns the figures by column. The log grows as if `rewrite_min_bytes` were `min_log_bytes`."""
        group = self._group
        figures = {"empty": self._peak(MEMBERS)}
        self._write(self._records * self._record_bytes)
        stored_bytes = self._compact()
        figures["stored"] = stored_bytes / 1e6
        follower = self._follower()
        figures["at rest"] = self._restart(follower)

        self._peak(MEMBERS)
        log = group.folder(follower) / "nodes.conf"
        log_bytes = 0.9 * max(min_log_bytes, raftfast.Config().rewrite_factor * stored_bytes)
        while (missing := log_bytes - log.stat().st_size) > 0:
            self._write(min(missing, REQUEST_BYTES / 2))
        figures["running"] = self._peak(MEMBERS)
        figures["log"] = log.stat().st_size / 1e6
        figures["crash"] = self._restart(follower)

        others = [number for number in MEMBERS if number != follower]
        self._peak(others)
        group.ask_all(others, "overwrite", 8, self._records)
        self._compact()
        group.ask_all(others, "end_tasks")
        figures["compaction"] = self._peak(others)

        group.start_clients({FOURTH: follower})
        group.ask(FOURTH, "catch_up", self._records)
        figures["client"] = self._peak([FOURTH])
        group.kill(FOURTH)
        return figures | self._lose_follower(stored_bytes)

    def _lose_follower(self, stored_bytes: int) -> dict[str, float]:
        """Keeps a follower down until it needs a snapshot, which it then installs beside its own state."""
        group = self._group
        follower = self._follower()
        others = self._running = [number for number in MEMBERS if number != follower]
        last_index = group.ask(follower, "status").last_index
        group.kill(follower)
        self._peak(others)
        while min(status.boundary_index for status in group.ask_all(others, "status")) <= last_index + 10:
            self._write(stored_bytes / 4)
        figures = {"member down": self._peak(others)}
        group.start([follower])
        group.ask(follower, "catch_up", self._records)
        if not group.ask(follower, "status").counters.get("snapshots_installed"):
            raise RuntimeError("the member has caught up without a snapshot")
        return figures | {"install": self._peak([follower])}

    def _write(self, nbytes: float) -> None:
        """Writes the next records, and begins again after the last one. Waits until all running members have them."""
        count = math.ceil(nbytes / self._record_bytes)
        while count:
            end = min(self._next + count, self._next + REQUEST_BYTES // self._record_bytes, self._records)
            self._group.ask(self._group.leader(), "write", range(self._next, end))
            self._group.ask_all(self._running, "count")
            count -= end - self._next
            self._next = end % self._records

    def _compact(self) -> int:
        """Compacts one member after the other. Returns the bytes of the stored state."""
        return max(self._group.ask(number, "compact")[1] for number in MEMBERS)

    def _restart(self, number: int) -> float:
        """Kills a member and starts it again. Returns its peak until it has caught up."""
        self._group.kill(number)
        self._group.start([number])
        self._group.ask(number, "catch_up", self._records)
        return self._peak([number])

    def _follower(self) -> int:
        return (self._group.leader() + 1) % len(MEMBERS)

    def _peak(self, numbers: Iterable[int]) -> float:
        return max(self._group.ask_all(numbers, "take_peak"))


def measure(system: str, records: int, padding: int, min_log_bytes: int) -> dict[str, float]:
    with Group("replica", None, SYSTEMS[system], Setup(padding=padding)) as group:
        return Trial(group, records, padding).run(min_log_bytes)


def measure_outage(system: str, seconds: Sequence[float] = OUTAGE_SECONDS) -> tuple[int, list[float]]:
    """Returns how many uploads have failed, and the peak of the last member after each of the times."""
    with Group("replica", None, SYSTEMS[system], Setup(padding=UPLOAD_BYTES)) as group:
        last = group.leader()
        group.ask(last, "write", range(1))
        for number in set(MEMBERS) - {last}:
            group.kill(number)
        group.ask(last, "keep_uploading")
        began = time.monotonic()
        peaks = []
        for each in seconds:
            time.sleep(max(0.0, began + each - time.monotonic()))
            failed, peak = group.ask(last, "totals")
            peaks.append(peak)
        return failed, peaks


def print_outages(systems: Iterable[str]) -> bool:
    """Returns whether the memory of all systems has stayed flat."""
    print(markdown([["MB", "failed uploads", *[f"after {each:g} s" for each in OUTAGE_SECONDS]]]), end="")
    is_flat = True
    for system in systems:
        failed, (early, late) = measure_outage(system)
        print(f"| {TITLES[system]} | {failed:,} | {early:,.0f} | {late:,.0f} |", flush=True)
        is_flat = is_flat and late - early <= MAX_GROWTH_MB
    return is_flat


def rows(options: argparse.Namespace) -> Iterator[list[str]]:
    for system in options.only:
        for values in options.values:
            for scale in options.scales:
                records, padding = VALUES[values]
                figures = measure(system, scale * records, padding, raftfast.Config().rewrite_min_bytes)
                title = f"{TITLES[system]}, {scale * records:,} {values}"
                yield [title, *[f"{figures[name]:,.0f}" for name in COLUMNS]]


def parsed(arguments: Sequence[str] | None = None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", type=lambda text: text.split(","), default=list(SYSTEMS))
    parser.add_argument("--values", type=lambda text: text.split(","), default=list(VALUES))
    parser.add_argument("--scales", type=lambda text: [int(each) for each in text.split(",")], default=[1, 10])
    parser.add_argument("--outage", action="store_true", help="measure an outage under load instead")
    options = parser.parse_args(arguments)
    if not (set(options.only) <= set(SYSTEMS) and set(options.values) <= set(VALUES)) or min(options.scales) < 1:
        parser.error(f"the rows are {','.join(SYSTEMS)}, the values {','.join(VALUES)}, and scales must be positive")
    return options


def main() -> None:
    options = parsed()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))  # so that the clusters are ended
    if options.outage:
        if not print_outages(options.only):
            sys.exit(f"a peak has grown by more than {MAX_GROWTH_MB} MB during the outage")
        return
    print(markdown([["MB", *COLUMNS]]), end="")
    for row in rows(options):  # each takes long
        print(f"| {' | '.join(row)} |", flush=True)


if __name__ == "__main__":
    main()
