"""Sends writes at a fixed rate, whether or not earlier ones have been answered. Prints Markdown tables.

    python benchmarks/fixed_rate.py [--only overload,compaction]

Three members have a secret and default settings, and each gets a third of the requests. A request is timed from the
moment at which it was due, so a pause counts for every request that it delays.

    overload    `propose` of commands that take 0.5 ms, below and above the highest rate of 2,000 a second
    compaction  a minute of 15,000 writes a second, while a dict or a `State` grows to a million records
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import itertools
import math
import random
import signal
import sys
import time
from array import array
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

import raftfast
from cluster import Machine
from large_state_process import DictMember, Member, Setup, StateMember
from service_process import User
from services import Group, markdown

MEMBERS = range(3)
COMMAND_SECONDS = 0.0005
OVERLOAD_RATES = (1000, 1500, 4000, 20_000, 1000)
"""The last rate shows whether the cluster has recovered."""
COMPACTION_TIMES = (0.7, 0.8, 0.9)
"""When each member compacts, as a share of the run. The state has nearly its full size by then."""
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


def mixed_keys(new_keys: range) -> Iterator[int]:
    """Yields a new key and a random old one by turns. Only growth starts the garbage collector regularly."""
    old_keys = random.Random(new_keys.start)
    for new_key in itertools.chain.from_iterable(itertools.repeat(new_keys)):
        yield new_key
        yield old_keys.randrange(new_keys.start)


class LoadedMember(Member):
    """A member that calls its own `put` at a fixed rate."""

    async def begin_load(self, rate: float, seconds: float, new_keys: range) -> None:
        keys = itertools.islice(mixed_keys(new_keys), math.ceil(rate * seconds))
        self._outcomes = Outcomes()
        self._load = asyncio.create_task(self._send_requests(rate, keys))

    async def end_load(self) -> None:
        """Waits until all requests have ended."""
        await self._load

    async def outcomes(self) -> Outcomes:
        return self._outcomes

    async def compactions(self) -> int:
        return self.node.status().counters["compactions"]

    async def _send_requests(self, rate: float, keys: Iterator[int]) -> None:
        began = time.monotonic()
        async with asyncio.TaskGroup() as requests:
            now = began
            for number, key in enumerate(keys):
                due = began + number / rate
                while due > now:
                    await asyncio.sleep(0.001)
                    now = time.monotonic()
                requests.create_task(self._request(key, due))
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
    """Sleeps in `apply`, so that the highest rate is the same on any machine, also with few cores."""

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


class LoadedDictMember(LoadedMember, DictMember):
    """Writes the records of a shared dict."""


class LoadedStateMember(LoadedMember, StateMember):
    """Writes the records of a `State`."""


@dataclass(slots=True)
class SlotsUser:
    __annotations__ = User.__annotations__


class TunedStateMember(LoadedStateMember):
    """Follows the recipe in docs/embedding.md."""

    async def open(self) -> None:
        gc.set_threshold(50_000)
        self.setup = Setup(record=SlotsUser)
        await super().open()


STATES = {
    "a shared dict": LoadedDictMember,
    "a plain `State`": LoadedStateMember,
    "a `State` with the recipe": TunedStateMember,
}


def begin_load(group: Group, rate: int, seconds: float, new_keys: range = range(1, 4)) -> None:
    size = len(MEMBERS)
    group.ask_each({number: ("begin_load", rate / size, seconds, new_keys[number::size]) for number in MEMBERS})


def end_load(group: Group) -> list[Outcomes]:
    # A long answer blocks its member until it is read. So ask for none while the calls of others need that member.
    group.ask_all(MEMBERS, "end_load")
    return group.ask_all(MEMBERS, "outcomes")


def sleep_until(moment: float) -> None:
    time.sleep(max(0.0, moment - time.monotonic()))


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
            begin_load(group, rate, seconds)
            time.sleep(seconds)
            outcomes = end_load(group)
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


def compaction(records: int, seconds: float = 60.0, rate: int = 15_000) -> Iterator[list[str]]:
    """The data grows to `records`. Each member is told to compact once, and may also compact by itself."""
    yield ["records in", "median, ms", "99th percentile, ms", "longest call, ms", "compactions", "failed calls"]
    present = max(records - int(rate * seconds / 2), records // 2)
    for name, kind in STATES.items():
        with Group("replica", None, kind) as group:
            group.ask(group.leader(), "fill", 0, present)
            group.ask_all(MEMBERS, "catch_up", present)
            group.ask_all(MEMBERS, "compact")
            before = sum(group.ask_all(MEMBERS, "compactions"))
            began = time.monotonic()
            begin_load(group, rate, seconds, range(present, records))
            for number, share in zip(MEMBERS, COMPACTION_TIMES, strict=True):
                sleep_until(began + share * seconds)
                group.ask(number, "compact")
            sleep_until(began + seconds)
            outcomes = end_load(group)
            figures = (
                *(quantile_ms(outcomes, share) for share in (0.5, 0.99, 1)),
                sum(group.ask_all(MEMBERS, "compactions")) - before,
                sum(each.refused + each.unknown for each in outcomes),
            )
        yield [name, *(f"{figure:,.0f}" for figure in figures)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", type=lambda text: text.split(","), default=PARTS, help="parts, with commas")
    parser.add_argument("--seconds", type=float, default=8.0, help="the time of each rate in `overload` (8)")
    parser.add_argument("--records", type=int, default=1_000_000, help="the final size of the state in `compaction`")
    parser.add_argument("--rate", type=int, default=15_000, help="writes a second in `compaction` (15,000)")
    options = parser.parse_args()
    if not set(options.only) <= set(PARTS):
        parser.error(f"the parts are {','.join(PARTS)}")
    if min(options.seconds, options.rate) <= 0 or options.records < 2 * len(MEMBERS):
        parser.error(f"--seconds and --rate must be positive, and --records at least {2 * len(MEMBERS)}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))  # so that the clusters are ended
    if "overload" in options.only:
        print(markdown(overload(options.seconds)), flush=True)
    if "compaction" in options.only:
        print(markdown(compaction(options.records, rate=options.rate)))


if __name__ == "__main__":
    main()
