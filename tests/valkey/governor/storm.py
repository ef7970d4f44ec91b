"""Faults on real servers, with counted writes.

    python tests/valkey/governor/storm.py --faults 200
    python tests/valkey/governor/storm.py --faults 20 --files everysec
    python tests/valkey/governor/storm.py --compare

The first command causes random faults on a governed group of three servers. Half of them are *strikes*: they come
within a second of a switch. It exits with 1 if a confirmed write is lost that a server still had.

With append-only files, as in the second command, it also crashes all servers at once, under load or after a pause. It
cuts up to 300 bytes off each file that was not synced, as a power cut would. It then acts as the operator if needed.

The third gives the same faults to a governed group and to one with Sentinels, for at most three minutes. It prints the
lost writes and the waits of both.

One writer finds the primary as clients do, and asks with WAIT whether a replica has each write. Another writer stays
beside each server. It still reaches a primary that is cut off, so it shows whether two primaries take writes at once.
"""

from __future__ import annotations

import argparse
import itertools
import os
import random
import shutil
import statistics
import tempfile
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import redis
from real_group import HOST, RealGroup, SentinelGroup, until

FAULTS = ("kill", "restart", "freeze", "cut", "kill member")
FILES = {
    "snapshot": [],  # the run itself saves them, so they are old
    "everysec": ["--appendonly", "yes"],
    "always": ["--appendonly", "yes", "--appendfsync", "always"],
}
UNREACHABLE = (redis.RedisError, OSError)


class Round(NamedTuple):
    """A fault or a planned switch, and perhaps a strike. A target is counted from the primary, which is 0."""

    fault: str
    seconds: float = 0.0
    """How long the fault lasts. Before a strike, it also lasts until the switch."""
    target: int = 0
    strike: str = ""
    strike_seconds: float = 0.0
    strike_target: int = 0
    strike_after: float = 0.0
    """Seconds after the promotion. Negative: that many seconds after the request for a planned switch."""


COMPARED = {
    "the primary is killed": Round("kill", 4),
    "… is killed and restarts at once": Round("restart"),
    "… is cut off for 8 s": Round("cut", 8),
    "… hangs for 8 s": Round("freeze", 8),
    "a planned switch": Round("switch"),
    "… after which the new primary is killed": Round("switch", strike="kill", strike_seconds=4, strike_after=0.3),
}


class Run:
    """One group with its writers, and what became of their writes. Each write sets one bit."""

    def __init__(self, group: RealGroup, patience: float) -> None:
        self.group = group
        self.patience = patience
        self.is_over = False
        self.is_paused = False
        self.confirmed = set[int]()
        self.unconfirmed = set[int]()
        self.counts: Counter[str] = Counter()
        self.longest = 0.0
        self.beside: list[tuple[float, int]] = []
        """The time and the server of each write beside a server."""
        self._numbers = itertools.count()
        self._requests = 0
        """How often the logs had asked for an operator when the group was last settled."""
        group.wait_settled()
        self.last = time.monotonic()
        threading.Thread(target=self._write, daemon=True).start()
        for each in range(3):
            threading.Thread(target=self._write_beside, args=[each], daemon=True).start()

    def _write(self) -> None:
        client = self.group.sentinel().master_for("mymaster", socket_timeout=0.5, retry=None)
        while not self.is_over:
            time.sleep(0.003)
            if self.is_paused:
                continue
            number = next(self._numbers)
            # WAIT answers for the writes of its own connection, so both commands travel together.
            both = client.pipeline(transaction=False).setbit("bits", number, 1).execute_command("WAIT", 1, 200)
            try:
                is_confirmed = both.execute()[1] >= 1
            except UNREACHABLE:
                time.sleep(0.02)
                continue
            now = time.monotonic()
            self.longest = max(self.longest, now - self.last)
            self.last = now
            (self.confirmed if is_confirmed else self.unconfirmed).add(number)

    def _write_beside(self, server: int) -> None:
        client = self.group.client(server)
        while not self.is_over:
            time.sleep(0.02)
            if self.is_paused:
                continue
            number = next(self._numbers)
            with suppress(*UNREACHABLE):
                client.setbit("bits", number, 1)
                self.beside.append((time.monotonic(), server))
                self.unconfirmed.add(number)

    def _stored(self, server: int) -> set[int]:
        bits = "".join(f"{byte:08b}" for byte in self.group.client(server).get("bits") or b"")
        return {number for number, bit in enumerate(bits) if bit == "1"}

    def _begin(self, fault: str, number: int) -> Callable[[], object]:
        """Causes a fault, and returns the function that ends it."""
        server = self.group.servers[number]
        member = self.group.members[number]
        self.counts["faults"] += fault != "switch"
        match fault:
            case "kill":
                server.kill()
                return server.start
            case "restart":
                server.kill()
                server.start()
            case "freeze":
                server.freeze()
                member.freeze()
                return lambda: (server.thaw(), member.thaw())
            case "cut":
                self.group.cut(number)
                return lambda: self.group.mend(number)
            case "kill member":
                member.kill()
                return member.start
            case "switch":
                until(self._ask_for_switch, "a planned switch begins", self.patience)
        return lambda: None

    def _ask_for_switch(self) -> object:
        return self._tell_group("FAILOVER")

    def _tell_group(self, command: str, *arguments: str) -> object:
        client = redis.Redis(HOST, self.group.member_ports[0], socket_timeout=5, retry=None)
        return client.execute_command("SENTINEL", command, "mymaster", *arguments)

    def _wait_for_promotion(self, old: int) -> int | None:
        """Returns the next primary as soon as it is promoted. None if the old one stays."""
        others = {each: self.group.client(each) for each in range(3) if each != old}
        end = time.monotonic() + 12
        while time.monotonic() < end:
            for number, client in others.items():
                with suppress(*UNREACHABLE):
                    if client.execute_command("ROLE")[0] == b"master":
                        return number
            time.sleep(0.005)
        return None

    def play(self, what: Round) -> float:
        """Plays a round, waits for the group and counts the lost writes. Returns the longest wait for a write."""
        old = self.group.wait_settled(self.patience)
        self.longest = 0.0
        first = (old + what.target) % 3
        timers = [threading.Timer(what.seconds, self._begin(what.fault, first))]
        unprotected = set[int]()
        new = None
        if what.strike:
            new = old if what.strike_after < 0 else self._wait_for_promotion(old)
        if new is not None:
            time.sleep(abs(what.strike_after))
            second = (new + what.strike_target) % 3
            if second == first and what.fault != "switch":
                second = new
            timers.append(threading.Timer(what.strike_seconds, self._begin(what.strike, second)))
            self.counts["strikes"] += 1
            if {what.fault, what.strike} <= {"kill", "restart"}:
                unprotected = self._without_a_copy()
        for timer in timers:
            timer.start()
        for timer in timers:
            timer.join()
        self._recover()
        self._count_lost(unprotected)
        return self.longest

    def crash_all(self, chance: random.Random, *, is_quiet: bool, is_synced: bool) -> float:
        """Crashes all servers and their processes, and starts them again. Otherwise it works as `play` does."""
        group = self.group
        group.wait_settled(self.patience)
        group.wait_for_files()
        self.longest = 0.0
        self.is_paused = is_quiet
        time.sleep(1)
        for process in (*group.servers, *group.members):
            process.freeze()
        for process in (*group.servers, *group.members):
            process.kill()
        self.is_paused = False
        self.counts.update(("faults", "crashes of all servers"))
        for number, server in enumerate(group.servers):
            file = max(group.folder.glob(f"server{number}/*/*.incr.aof"), key=lambda each: each.stat().st_mtime)
            if not is_quiet and not is_synced:
                os.truncate(file, max(0, file.stat().st_size - chance.randrange(300)))
            server.start()
        for number in range(3):
            until(group.client(number).ping, "the server has loaded its file")
        unprotected = self._without_a_copy()
        for member in group.members:
            member.start()
        has_needed_operator = self._recover()
        assert not has_needed_operator or not (is_quiet or is_synced), "the group could have gone on by itself"
        self._count_lost(unprotected)
        return self.longest

    def _count_lost(self, unprotected: set[int]) -> None:
        """Counts the writes that the primary lacks. No server had the `unprotected` ones after the fault."""
        confirmed = set(self.confirmed)
        unconfirmed = set(self.unconfirmed)
        stored = self._stored(self.group.primary())
        self.counts["confirmed writes lost"] += len(confirmed - stored - unprotected)
        self.counts["lost with all servers that had them"] += len((confirmed - stored) & unprotected)
        self.counts["other writes lost"] += len(unconfirmed - stored)
        self.confirmed -= confirmed - stored
        self.unconfirmed -= unconfirmed - stored

    def _without_a_copy(self) -> set[int]:
        """Returns the confirmed writes that no running server has."""
        found = set(self.confirmed)
        for server in range(3):
            with suppress(*UNREACHABLE):
                found -= self._stored(server)
        return found

    def _recover(self) -> bool:
        """Waits until the group is settled and has taken a write. Returns whether it had to act as the operator."""
        has_needed_operator = False
        end = time.monotonic() + self.patience
        while True:
            try:
                self.group.wait_settled(1)
                break
            except AssertionError:
                if time.monotonic() > end:
                    raise
            if not has_needed_operator and self._count_requests() > self._requests:
                has_needed_operator = True
                self._promote_the_fullest_server()
        self._requests = self._count_requests()
        settled = time.monotonic()
        until(lambda: self.last > settled, "the client writes again", self.patience)
        return has_needed_operator

    def _count_requests(self) -> int:
        return sum(each.log.read_text().count("an operator must choose") for each in self.group.members)

    def _promote_the_fullest_server(self) -> None:
        self.counts["an operator chose the data"] += 1
        fullest = max(range(3), key=lambda each: len(self._stored(each) & self.confirmed))
        address = f"{HOST}:{self.group.link_ports[fullest]}"
        until(lambda: self._tell_group("PROMOTE", address), "the group accepts the choice", self.patience)

    def overlap(self) -> float:
        """Returns the longest time in seconds for which two servers took writes in turns."""
        longest = 0.0
        began = ended = 0.0
        writes = sorted(self.beside)
        for (_, before), (now, server), (after, following) in zip(writes, writes[1:], writes[2:], strict=False):
            if server not in (before, following) and after - now < 1:
                if now - ended > 1:
                    began = now
                ended = after
                longest = max(longest, ended - began)
        return longest


def random_round(chance: random.Random, needs_strike: bool) -> Round:
    if not needs_strike:
        return Round(chance.choice(FAULTS), chance.uniform(0.5, 6), chance.choice((0, 0, 0, 1, 2)))
    fault = chance.choice(("switch", "switch", "switch", "kill", "restart", "freeze", "cut"))
    strike = chance.choice(("kill", "restart", *FAULTS))
    after = 0.9 * chance.random() ** 2
    if fault == "switch" and chance.random() < 0.4:
        after /= -3
    return Round(fault, chance.uniform(0, 3), 0, strike, chance.uniform(0.5, 6), chance.choice((0, 0, 0, 1, 2)), after)


def storm(folder: Path, faults: int, seed: int, files: str) -> int:
    chance = random.Random(seed)
    with RealGroup(folder, options=FILES[files]) as group:
        run = Run(group, patience=60)
        while run.counts["faults"] < faults or 2 * run.counts["strikes"] < faults:
            if files == "snapshot" and chance.random() < 0.3:
                with suppress(*UNREACHABLE):
                    group.client(chance.randrange(3)).bgsave()
            if files != "snapshot" and chance.random() < 0.3:
                is_quiet = chance.random() < 0.3
                waited = run.crash_all(chance, is_quiet=is_quiet, is_synced=files == "always")
                shown = "crash all after a pause" if is_quiet else "crash all"
            else:
                what = random_round(chance, 2 * run.counts["strikes"] <= run.counts["faults"])
                waited = run.play(what)
                shown = " ".join(f"{each:.2f}" if isinstance(each, float) else str(each) for each in what)
            print(f"{time.strftime('%X')} {shown}: waited {waited:.1f} s; {dict(+run.counts)}", flush=True)
        run.is_over = True
    print(f"{dict(run.counts)}; {len(run.confirmed)} confirmed writes; two primaries for {run.overlap():.2f} s")
    return int(run.counts["confirmed writes lost"] > 0)


def compare(folder: Path) -> int:
    last_start = time.monotonic() + 120
    places = [folder / "raftfast", folder / "sentinel"]
    for place in places:
        place.mkdir()
    waits: dict[str, list[list[float]]] = defaultdict(list)
    with (
        RealGroup(places[0], options=FILES["everysec"]) as ours,
        SentinelGroup(places[1], options=FILES["everysec"]) as theirs,
        ThreadPoolExecutor(2) as pool,
    ):
        runs = [Run(ours, patience=40), Run(theirs, patience=40)]
        for name, what in itertools.cycle(COMPARED.items()):
            if time.monotonic() > last_start:
                break
            waits[name].append(list(pool.map(Run.play, runs, [what, what])))
        for run in runs:
            run.is_over = True
    rows: dict[str, list[str]] = {
        "faults and planned switches": [str(sum(map(len, waits.values())))] * 2,
        "writes that a replica had confirmed (`WAIT 1`)": [
            f"{len(run.confirmed) + run.counts['confirmed writes lost']:,}" for run in runs
        ],
        "of these lost": [f"{run.counts['confirmed writes lost']:,}" for run in runs],
        "other acknowledged writes lost": [f"{run.counts['other writes lost']:,}" for run in runs],
        "two primaries took writes at the same time for": [f"{run.overlap():.1f} s" for run in runs],
    }
    for number, (name, pairs) in enumerate(waits.items()):
        title = name if number else f"longest wait for a write: {name}"
        rows[title] = [f"{statistics.median(each):.1f} s" for each in zip(*pairs, strict=True)]
    print("| | `raftfast govern` | Sentinel |\n|---|---|---|")
    for title, cells in rows.items():
        print(f"| {title} | {' | '.join(cells)} |")
    return 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--faults", type=int, default=20)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--files", choices=FILES, default="snapshot", help="what a server has after a restart")
    parser.add_argument("--compare", action="store_true", help="compare with Sentinel instead")
    arguments = parser.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="storm-"))
    print(f"the logs are in {folder}, and stay there if the run fails")
    code = compare(folder) if arguments.compare else storm(folder, arguments.faults, arguments.seed, arguments.files)
    if not code:
        shutil.rmtree(folder)
    return code


if __name__ == "__main__":
    raise SystemExit(main())
