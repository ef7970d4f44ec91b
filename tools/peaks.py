"""Runs real members with a secret under repeated peaks of twice their capacity, while they compact all the time.

    python tools/peaks.py                   15 minutes
    python tools/peaks.py --minutes 2       less

Between the peaks the load is half of the capacity. In two of three peaks, a member is killed or stopped, and starts
again. After half of the time, a fourth member joins the first three by a snapshot.

No acknowledged command may be lost or applied twice, no refused one may be applied, and no member may lose its lock. A
peak without a restart may cause no unknown outcome, no election and no member that is not ready. Memory, logs and
snapshots must stay level. Otherwise the program prints each fault, keeps the members' output and has the exit code 1.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import signal
import sys
import tempfile
import time
import zlib
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import peaks_service
from upheaval import Life

from raftfast.cli.node_process import HOST, poll, unused_ports
from raftfast.cli.secret import make_secret

PEAK_SECONDS = 8
REWRITE_BYTES = 100_000

SLACK = {"memory": 10 << 20, "log": 2 * REWRITE_BYTES, "snapshot": 30_000}
"""Bytes by which each size may grow after the first quarter of a run, in addition to a third for the fourth member."""


class Peaks:
    def __init__(self, folder: Path) -> None:
        make_secret(folder / "secret")
        self.folder = folder
        self.names = [f"{HOST}:{port}" for port in unused_ports(4)]
        self.capacity = 0.7 / peaks_service.WORK
        """Commands a second. Each peak measures it, because a sleep takes longer on a busy machine."""
        self.members: dict[int, Life] = {}
        self.lives: list[Life] = []
        self.sizes: dict[str, list[int]] = defaultdict(list)
        """The largest size at any member, for each peak."""

    def start(self, *numbers: int) -> None:
        settings = {"RAFTFAST_SECRET_FILE": f"{self.folder}/secret", "RAFTFAST_REWRITE_MIN_BYTES": str(REWRITE_BYTES)}
        peers = self.names[: len({*self.members, *numbers})]
        for number in numbers:
            base = f"{self.folder}/member{number}"
            command = [sys.executable, peaks_service.__file__, base, self.names[number], *peers]
            self.members[number] = Life(f"{base}.{len(self.lives)}", command, os.environ | settings)
            self.lives.append(self.members[number])

    def offer(self, share: float, seconds: float) -> None:
        for life in self.members.values():
            life.tell(str(share * self.capacity / len(self.members)))
        time.sleep(seconds)

    def last(self, name: str, count: int = 1) -> list[Any]:
        """Returns a value from the last samples of each member."""
        return [json.loads(text)[name] for life in self.members.values() for text in life.said("sample")[-count:]]

    def calm_down(self) -> None:
        self.offer(0.5, 2)
        poll(lambda: all(life.said("locked") for life in self.members.values()), within=60, what="all members serve")
        poll(lambda: sum(self.last("open")) < self.capacity / 4, within=60, what="the waiting calls end")
        time.sleep(2)

    def run(self, seconds: float) -> Iterator[str]:
        """Yields the faults. Raises ProcessFailed if the cluster does not recover."""
        began = time.monotonic()
        self.start(0, 1, 2)
        self.calm_down()
        count = 0
        while (passed := time.monotonic() - began) < seconds or len(self.members) < 4:
            if count and passed > seconds / 2 and len(self.members) < 4:
                self.start(3)
                self.calm_down()
                if self.last("caught_up_by")[3] != "snapshot":
                    yield "the fourth member has not joined by a snapshot"
            yield from self.peak(count)
            count += 1
        self.offer(0, 5)
        yield from self.check_commands()
        yield from (f"{life.log}: a lock was lost" for life in self.lives if life.said("lost"))
        for name, sizes in self.sizes.items():
            early = max(sizes[: max(3, count // 4)])
            if max(sizes) > 4 / 3 * early + SLACK[name]:
                yield f"the {name} has grown from {early} to {max(sizes)} bytes"

    def peak(self, count: int) -> Iterator[str]:
        began = time.monotonic()
        before = {name: self.last(name) for name in ("unknown", "term", "unready")}
        event = ("no restart", "kill", "stop")[count % 3]
        number = count // 3 % len(self.members)
        self.offer(2, PEAK_SECONDS / 2)
        counts = [count for count, _ in self.last("state", 3)]
        times = self.last("time", 3)
        self.capacity = (counts[2] - counts[0]) / (times[2] - times[0])
        if self.capacity < 0.2 / peaks_service.WORK:
            yield f"a peak has left only {self.capacity:.0f} commands a second"
        if event == "kill":
            self.members[number].send(signal.SIGKILL)
        if event != "no restart":
            self.members[number].process.communicate(timeout=60)  # the end of its input stops it
            self.start(number)
        self.offer(2, PEAK_SECONDS / 2)
        self.calm_down()
        for name, values in before.items():
            if event == "no restart" and self.last(name) != values:
                yield f"load alone has changed {name!r} from {values} to {self.last(name)}"
        yield from (f"{life.log}: the member has ended by itself" for life in self.members.values() if not life.runs)
        seconds = round(time.monotonic() - began)
        for name in SLACK:
            self.sizes[name].append(max(self.last(name, seconds)))
        sizes = ", ".join(f"{name} {sizes[-1] // 1000} kB" for name, sizes in self.sizes.items())
        print(f"peak {count}, {event}: {self.capacity:.0f} a second, calm after {seconds} s, {sizes}", flush=True)

    def check_commands(self) -> Iterator[str]:
        """Compares the answers with the commands that any member has applied, and those with the final states."""
        noted: dict[str, set[str]] = defaultdict(set)
        for journal in self.folder.glob("*.journal"):
            for line in journal.read_text().splitlines():
                word, _, rest = line.partition(" ")
                noted[word].add(rest)
        applied = {line.split()[0] for line in noted["applied"]}
        compactions = sum(life.log.read_text().count("compacted") for life in self.lives)
        print(*(f"{len(lines)} {word}" for word, lines in noted.items()), f"{compactions} compactions", sep=", ")
        for what, count in (
            ("applied twice", len(noted["applied"]) - len(applied)),
            ("acknowledged, but lost", len(noted["done"] - applied)),
            ("refused, but applied", len(noted["refused"] & applied)),
        ):
            if count:
                yield f"{count} commands were {what}"
        wanted = [len(applied), sum(zlib.crc32(command.encode()) for command in applied)]
        if any(state != wanted for state in self.last("state")):
            yield f"the members have the states {self.last('state')}, but the commands give {wanted}"
        if compactions < len(self.sizes["log"]):
            yield "the members did not compact all the time"


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument("--minutes", type=float, default=15.0)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that `finally` ends all processes
    peaks = Peaks(Path(tempfile.mkdtemp(prefix="raftfast-peaks-")))
    print(f"in {peaks.folder}", flush=True)
    has_failed = False
    try:
        for fault in peaks.run(60 * options.minutes):
            print(f"FAULT: {fault}", flush=True)
            has_failed = True
    finally:
        for life in peaks.members.values():
            life.kill()
    if not has_failed:
        shutil.rmtree(peaks.folder)
        print("no faults")
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
