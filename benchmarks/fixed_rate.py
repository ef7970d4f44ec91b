"""Sends writes at a fixed rate, whether or not earlier ones have been answered. Prints Markdown tables.

    python benchmarks/fixed_rate.py [--only overload,compaction]

Three members have a secret and default settings, and each gets a third of the requests. A request is timed from the
moment at which it was due, so a pause counts for every request that it delays.

    overload    `propose` of commands that take 0.5 ms, below and above the capacity of 2,000 a second
    compaction  the leader compacts a `State` of a million records, nearly idle and under load
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import math
import signal
import sys
import time
from array import array
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from statistics import median

import raftfast
from cluster import Machine
from large_state_process import Member, StateMember
from services import Group, markdown

MEMBERS = range(3)
COMMAND_SECONDS = 0.0005
OVERLOAD_RATES = (1000, 1500, 4000, 20_000, 1000)
"""The last rate shows whether the cluster has recovered."""
COMPACTION_RATES = (300, 15_000)
PARTS = ("overload", "compaction")


@dataclass
class Outcomes:
    """The outcomes of the requests of one member."""

    times: array[float] = field(default_factory=lambda: array("d"))
    """The seconds of each answered request, also if the answer came after the load had ended."""
    answer_rate: float = 0.0
    """Answers per second while the load lasted."""
    refused: int = 0
    unknown: int = 0


class LoadedMember(Member):
    """A member that calls its own `put` at a fixed rate."""

    async def begin_load(self, rate: float, keys: range) -> None:
        self._is_ending = False
        self._outcomes = Outcomes()
        self._load = asyncio.create_task(self._send_requests(rate, keys))

    async def end_load(self) -> Outcomes:
        """Stops sending, and waits until all requests have ended."""
        self._is_ending = True
        await self._load
        return self._outcomes

    async def _send_requests(self, rate: float, keys: range) -> None:
        began = time.monotonic()
        async with asyncio.TaskGroup() as requests:
            now = began
            for number in itertools.count():
                due = began + number / rate
                while due > now and not self._is_ending:
                    await asyncio.sleep(0.001)
                    now = time.monotonic()
                if due > now:
                    break
                requests.create_task(self._request(keys[number % len(keys)], due))
            self._outcomes.answer_rate = len(self._outcomes.times) / (time.monotonic() - began)

    async def _request(self, key: int, due: float) -> None:
        try:
            await self.put(key)
        except raftfast.RaftError as error:
            if error.may_take_effect:
                self._outcomes.unknown += 1
            else:
                self._outcomes.refused += 1
        else:
            self._outcomes.times.append(time.monotonic() - due)


class SlowMachine(Machine):
    """Sleeps in `apply`, so that the capacity is the same on any machine, and three members need no three cores."""

    _owed = 0.0

    def apply(self, index: int, command: bytes) -> bytes | None:
        self._owed += COMMAND_SECONDS
        if self._owed > 0:
            began = time.monotonic()
            time.sleep(self._owed)
            self._owed -= time.monotonic() - began  # a sleep that ends late shortens the next one
        return super().apply(index, command)


class SlowMember(LoadedMember):
    async def open(self) -> None:
        await self._start_node(state_machine=SlowMachine())

    async def put(self, number: int) -> None:
        await self.node.propose(bytes(100))


class LoadedStateMember(LoadedMember, StateMember):
    """Overwrites the records of a `State`."""


def begin_load(group: Group, rate: int, records: int = len(MEMBERS)) -> None:
    size = len(MEMBERS)
    group.ask_each({number: ("begin_load", rate / size, range(number, records, size)) for number in MEMBERS})


def quantile_ms(outcomes: Sequence[Outcomes], share: float) -> float:
    """Returns the time that this share of the answered requests did not exceed, or NaN if none was answered."""
    times = sorted(seconds for each in outcomes for seconds in each.times)
    return 1e3 * times[math.ceil(share * len(times)) - 1] if times else math.nan


def overload(seconds: float, rates: Sequence[int] = OVERLOAD_RATES) -> Iterator[list[str]]:
    times = ["median, ms", "99th percentile, ms"]
    yield ["requests a second", "answers a second", *times, "refused", "unknown outcome", "elections"]
    with Group("replica", None, SlowMember) as group:
        for rate in rates:
            term = max(group.ask_all(MEMBERS, "term"))
            begin_load(group, rate)
            time.sleep(seconds)
            outcomes = group.ask_all(MEMBERS, "end_load")
            figures = (
                rate,
                sum(each.answer_rate for each in outcomes),
                quantile_ms(outcomes, 0.5),
                quantile_ms(outcomes, 0.99),
                sum(each.refused for each in outcomes),
                sum(each.unknown for each in outcomes),
                max(group.ask_all(MEMBERS, "term")) - term,
            )
            yield [f"{figure:,.0f}" for figure in figures]


def compaction(
    records: int, rounds: int = 3, margin: float = 1.0, rates: Sequence[int] = COMPACTION_RATES
) -> Iterator[list[str]]:
    """The load begins `margin` seconds before each compaction, and ends as long after it. Times are medians."""
    yield ["writes a second", "compaction, ms", "longest call, ms", "failed calls"]
    with Group("replica", None, LoadedStateMember) as group:
        group.ask(group.leader(), "fill", 0, records)
        group.ask_all(MEMBERS, "catch_up", records)
        for rate in rates:
            durations = []
            longest_calls = []
            failed = 0
            for _ in range(rounds):
                group.ask_all(MEMBERS, "compact")  # so that no member is about to compact by itself
                begin_load(group, rate, records)
                time.sleep(margin)
                seconds, _ = group.ask(group.leader(), "compact")
                time.sleep(margin)
                outcomes = group.ask_all(MEMBERS, "end_load")
                durations.append(1e3 * seconds)
                longest_calls.append(quantile_ms(outcomes, 1))
                failed += sum(each.refused + each.unknown for each in outcomes)
            yield [f"{figure:,.0f}" for figure in (rate, median(durations), median(longest_calls), failed)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", type=lambda text: text.split(","), default=PARTS, help="parts, with commas")
    parser.add_argument("--seconds", type=float, default=8.0, help="the time of each rate in `overload` (8)")
    parser.add_argument("--records", type=int, default=1_000_000, help="the size of the state in `compaction`")
    options = parser.parse_args()
    if not set(options.only) <= set(PARTS):
        parser.error(f"the parts are {','.join(PARTS)}")
    if options.seconds <= 0 or options.records < len(MEMBERS):
        parser.error(f"--seconds must be positive, and --records at least {len(MEMBERS)}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))  # so that the clusters are ended
    if "overload" in options.only:
        print(markdown(overload(options.seconds)), flush=True)
    if "compaction" in options.only:
        print(markdown(compaction(options.records)))


if __name__ == "__main__":
    main()
