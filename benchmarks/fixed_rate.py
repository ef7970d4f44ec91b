"""Sends writes at a fixed rate, whether or not earlier ones have been answered. Prints Markdown tables.

    python benchmarks/fixed_rate.py [--only ordinary,overload,compaction,update] [--then read,delete,join]

Three members have a secret and default settings, and each gets a third of the requests. A request is timed from the
moment at which it was due, so a pause counts for every request that it delays.

    ordinary    `dict.set` at random moments, 100 to 3,000 a second, with the processor time of each member
    overload    `propose` of commands that take 0.5 ms, below and above the highest rate of 2,000 a second
    compaction  30 s of 6,000 writes a second, while an aged state of each kind grows to its size in docs/limits.md
    update      the same rate, while each member gets a program that adds a field to the orders in a `LargeDict`.
                `agreement_delay` holds the agreement until a command has set that field in every order

`compaction` also runs with one member, which gets all requests and has the cores to itself. `--members` chooses.
To measure another release, run this file with the Python of its environment.

With `--then`, three members with a `LargeDict` in `compaction` take more steps at that rate, and compare their digests:

    read        the leader reads all values with `async for`, while each member compacts
    delete      each write deletes a key and adds it again, until CPython has rebuilt the index of each member
    join        a new member catches up by InstallSnapshot. The leader is killed first, and that election is not counted

A state is *aged* if its records have been overwritten at random. They then lie all over the memory, as after months of
writes, and each visit to all of them takes several times as long as after a bulk load.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import math
import random
import signal
import statistics
import sys
import time
import uuid
from array import array
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

import pydantic

import raftfast
from cluster import Machine
from large_state_process import (
    RECORD_BYTES,
    DictMember,
    LargeDictMember,
    Member,
    Order,
    Setup,
    StateMember,
    batches,
    order,
    order_key,
)
from raftfast.node.internals import tables_of
from service_process import User, user
from services import Group, markdown

MEMBERS = range(3)
NEW_MEMBER = 3
COMMAND_SECONDS = 0.0005
ORDINARY_RATES = (100, 300, 1000, 3000)
ORDINARY_RECORDS = 10_000
OVERLOAD_RATES = (1000, 1500, 4000, 20_000, 1000)
"""The last rate shows whether the cluster has recovered."""
COMPACTION_TIMES = (0.2, 0.5, 0.8)
"""When the members compact by turns, as shares of the run."""
RECOVERY_SECONDS = 2.0
"""How long the load goes on after a step, so that the calls which it has delayed count."""
PARTS = ("ordinary", "overload", "compaction", "update")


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
        self._is_sending = True
        self._load = asyncio.create_task(self._send_requests(rate, keys))

    async def stop_sending(self) -> None:
        self._is_sending = False

    async def end_load(self) -> None:
        """Waits until all requests have ended."""
        await self._load

    async def outcomes(self) -> Outcomes:
        return self._outcomes

    async def counter(self, name: str) -> int:
        return self.node.status().counters.get(name, 0)

    async def _send_requests(self, rate: float, keys: Iterator[int]) -> None:
        began = time.monotonic()
        async with asyncio.TaskGroup() as requests:
            now = began
            for number, key in enumerate(keys):
                if not self._is_sending:
                    break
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


class Records(raftfast.StateMachine):
    """A dict of byte strings, whose snapshot is a copy. A command is a record, and begins with its key."""

    def __init__(self) -> None:
        self.records: dict[bytes, bytes] = {}

    def apply(self, index: int, command: bytes) -> None:
        self.records[command[:8]] = command

    def snapshot(self) -> Iterable[bytes]:
        records = list(self.records.values())
        return (b"".join(records[at : at + 1000]) for at in range(0, len(records), 1000))

    def restore(self, pieces: Iterable[bytes]) -> None:
        data = b"".join(pieces)
        self.records = {data[at : at + 8]: data[at : at + RECORD_BYTES] for at in range(0, len(data), RECORD_BYTES)}


class LoadedRawMember(LoadedMember):
    """Writes the records of a raw `StateMachine`."""

    async def open(self) -> None:
        self.machine = Records()
        await self._start_node(state_machine=self.machine)

    async def put(self, number: int) -> None:
        await self.node.propose(number.to_bytes(8).ljust(RECORD_BYTES), wait=True)

    async def put_many(self, numbers: Sequence[int]) -> None:
        await self.node.propose_many([number.to_bytes(8).ljust(RECORD_BYTES) for number in numbers])

    def size(self) -> int:
        return len(self.machine.records)


class LoadedDictMember(LoadedMember, DictMember):
    """Writes the records of a shared dict."""


class OrdinaryMember(LoadedDictMember):
    """Writes at random moments, so that few writes share an entry."""

    async def write_at_random(self, rate: float, seconds: float, seed: int) -> float:
        """Returns the share of a core that this process has used meanwhile, with all its threads and its callers."""
        chance = random.Random(seed)
        self._outcomes = Outcomes()
        used = time.process_time()
        began = time.monotonic()
        async with asyncio.TaskGroup() as requests:
            for offset in sorted(chance.uniform(0, seconds) for _ in range(math.ceil(rate * seconds))):
                due = began + offset
                while (left := due - time.monotonic()) > 0:
                    await asyncio.sleep(max(left, 0.001))  # uvloop rounds a shorter time down, and would spin
                requests.create_task(self._request(chance.randrange(ORDINARY_RECORDS), due))
            await asyncio.sleep(began + seconds - time.monotonic())
        return (time.process_time() - used) / (time.monotonic() - began)


class LoadedCounterMember(LoadedMember):
    """Has a shared counter for each record, and so as many names."""

    async def open(self) -> None:
        await self._start_node()

    async def put(self, number: int) -> None:
        await self.node.counter(f"views:{number}").add()

    async def put_many(self, numbers: Sequence[int]) -> None:
        for at in range(0, len(numbers), 500):
            await asyncio.gather(*map(self.put, numbers[at : at + 500]))

    def size(self) -> int:
        return sum(name.startswith(("counter:", "queue:")) for name in tables_of(self.node).names())


class LoadedQueueMember(LoadedCounterMember):
    """Has a shared queue for each record, which is the most costly kind of name. Each write adds a job."""

    async def put(self, number: int) -> None:
        await self.node.queue(f"inbox:{number}", int).put(number)


class LoadedStateMember(LoadedMember, StateMember):
    """Writes the records of a `State`."""


class NoRecord:
    """Stands in for a costly class of records if the caller needs only the key."""

    def __init__(self, *fields: object) -> None:
        pass


class LoadedLargeDictMember(LoadedMember, LargeDictMember):
    """Writes the records of a `LargeDict`."""

    _is_deleting = False

    async def put(self, number: int) -> None:
        command = self.node.state.delete_and_add if self._is_deleting else self.node.state.put
        await command(*self.setup.make(number, self.setup.record))

    async def put_many(self, numbers: Sequence[int]) -> None:
        """Gives 1,000 keys the same record, which is quick.

        A later write of a key so has another value. That ages the state, because a `LargeDict` keeps an equal row.
        """
        make = self.setup.make
        calls = []
        for part in batches(numbers, 1000):
            keys = [make(number, NoRecord)[0] for number in part]
            calls.append(self.node.state.put_copies(keys, make(part[0], self.setup.record)[1]))
        await asyncio.gather(*calls)

    async def set_deleting(self, is_deleting: bool) -> None:
        self._is_deleting = is_deleting

    async def index_bytes(self) -> int:
        return sys.getsizeof(self.node.state.users._pages.index)

    async def begin_reading(self) -> None:
        async def read() -> None:
            async for _ in self.node.state.users.values():
                pass

        self._reading = asyncio.create_task(read())

    async def end_reading(self) -> None:
        await self._reading

    async def wait_for_leader(self) -> None:
        """Waits until there is a leader, and this member has applied what it has committed."""
        while await self.count() is None:
            await asyncio.sleep(0.1)

    async def digest(self) -> str:
        await self.wait_for_leader()
        return await asyncio.to_thread("".join, self.node.digest_steps())


class UpdatedMember(LoadedLargeDictMember):
    """Writes orders before, during and after an update."""

    _is_shipping = False

    async def put(self, number: int) -> None:
        await (self.ship([number]) if self._is_shipping else super().put(number))

    async def set_shipping(self, is_shipping: bool) -> None:
        """Sets whether each write sets the new field. The usual write resets it."""
        self._is_shipping = is_shipping

    async def ship(self, numbers: Sequence[int]) -> None:
        await self.node.state.ship([order_key(number) for number in numbers])

    async def ship_many(self, numbers: Sequence[int]) -> None:
        for part in batches(numbers, 1000):
            await self.ship(part)

    async def cities(self, numbers: Sequence[int]) -> set[str]:
        await self.wait_for_leader()
        return {self.node.state.users[order_key(number)].city for number in numbers}

    async def agree(self) -> None:
        """Does what `raftfast agree` asks of a member."""
        await self.node._machine.confirm_program()

    async def resign(self) -> None:
        if await self.is_leader():
            await self.node.transfer_leadership()

    async def stop(self) -> None:
        await self.node.close()

    async def wait_for_agreement(self) -> None:
        while (status := self.node.status()).agreed_program != status.program:
            await asyncio.sleep(0.1)

    async def is_sweeping(self) -> bool:
        return getattr(self.node._machine._router, "is_sweeping", False)  # releases before 0.14 have no sweep


def user_by_uuid(number: int, kind: type) -> tuple[uuid.UUID, User]:
    """The odd factor scatters the keys as if they were random."""
    return uuid.UUID(int=number * 0x9E3779B97F4A7C15F39CC0605CEDC835 % 2**128), user(number, kind)[1]


@dataclass(slots=True)
class UpdatedOrder(Order):
    city: str = ""


@dataclass(slots=True)
class SlotsUser:
    __annotations__ = User.__annotations__


@dataclass
class TaggedUser(User):
    tags: list[str] = field(default_factory=lambda: ["new"])


class ModelUser(pydantic.BaseModel):
    __annotations__ = User.__annotations__

    def __init__(self, *values: object, **fields: object) -> None:
        """Takes the fields by position too, as the dataclasses do."""
        super().__init__(**dict(zip(User.__annotations__, values, strict=False)), **fields)


class Kind(NamedTuple):
    title: str
    member: type[LoadedMember]
    record: type
    limit: int
    """The number of records for which docs/limits.md says to plan."""
    make: Callable[[int, type], tuple[Any, Any]] = user


KINDS = {
    "raw": Kind("a raw `StateMachine`", LoadedRawMember, bytes, 1_000_000),
    "dict": Kind("a shared dict", LoadedDictMember, User, 5_000_000),
    "counters": Kind("a shared counter each", LoadedCounterMember, int, 100_000),
    "queues": Kind("a shared queue each", LoadedQueueMember, int, 100_000),
    "large": Kind("a `LargeDict`, plain dataclasses", LoadedLargeDictMember, User, 2_500_000),
    "large-order": Kind("a `LargeDict`, orders", LoadedLargeDictMember, Order, 2_500_000, order),
    "large-pydantic": Kind("a `LargeDict`, pydantic models", LoadedLargeDictMember, ModelUser, 2_500_000),
    "large-uuid": Kind("a `LargeDict`, `UUID` keys", LoadedLargeDictMember, User, 2_500_000, user_by_uuid),
    "slots": Kind("a dict field, dataclasses with slots", LoadedStateMember, SlotsUser, 1_000_000),
    "order": Kind("a dict field, orders", LoadedStateMember, Order, 250_000, order),
    "plain": Kind("a dict field, plain dataclasses", LoadedStateMember, User, 250_000),
    "list": Kind("a dict field, dataclasses with a list", LoadedStateMember, TaggedUser, 100_000),
    "pydantic": Kind("a dict field, pydantic models", LoadedStateMember, ModelUser, 50_000),
}


def fill_and_age(group: Group, records: int) -> None:
    group.ask(group.leader(), "fill", 0, records)
    group.ask(group.leader(), "age", records)
    group.ask_all(group.founders, "catch_up", records)
    group.ask_all(group.founders, "compact")
    group.ask_all(group.founders, "wait_until_freed", records)


def begin_load(
    group: Group, rate: int, seconds: float, new_keys: range = range(1, 4), members: Sequence[int] = MEMBERS
) -> None:
    share = rate / len(members)
    stride = len(group.founders)
    group.ask_each({number: ("begin_load", share, seconds, new_keys[number::stride]) for number in members})


def end_load(group: Group, members: Sequence[int] = MEMBERS) -> list[Outcomes]:
    # A long answer blocks its member until it is read. So ask for none while the calls of others need that member.
    group.ask_all(members, "end_load")
    return group.ask_all(members, "outcomes")


def sleep_until(moment: float) -> None:
    time.sleep(max(0.0, moment - time.monotonic()))


def quantile_ms(outcomes: Sequence[Outcomes], share: float) -> float:
    """Returns the time that this share of the answered requests did not exceed, or NaN if none was answered."""
    times = sorted(seconds for each in outcomes for seconds in each.times)
    return 1e3 * times[math.ceil(share * len(times)) - 1] if times else math.nan


def ordinary(seconds: float, rates: Sequence[int] = ORDINARY_RATES, rounds: int = 3) -> Iterator[list[str]]:
    """Each figure is the median of the rounds. Raises RuntimeError after a failed call or an election."""
    shares = ["leader, % of a core", "one follower", "the other"]
    yield ["writes a second", *shares, "processor time of a write, ms", "median, ms", "99th percentile, ms"]
    found: dict[int, list[list[float]]] = {rate: [] for rate in rates}
    seeds = itertools.count()
    with Group("replica", None, OrdinaryMember) as group:
        fill_and_age(group, ORDINARY_RECORDS)
        leader = group.leader()
        term = group.ask(leader, "term")
        members = sorted(MEMBERS, key=lambda number: number != leader)
        for rate in list(rates) * rounds:  # by turns, so that other load affects all rates alike
            load = ("write_at_random", rate / len(members), seconds)
            used = group.ask_each({number: (*load, next(seeds)) for number in members})
            outcomes = group.ask_all(members, "outcomes")
            if any(each.refused + each.unknown for each in outcomes) or group.ask(leader, "term") != term:
                raise RuntimeError(f"the cluster has not kept up with {rate} writes a second")
            times = (1e3 * sum(used) / rate, quantile_ms(outcomes, 0.5), quantile_ms(outcomes, 0.99))
            found[rate].append([*(100 * share for share in used), *times])
    for rate, rows in found.items():
        yield [f"{rate:,}", *(f"{statistics.median(column):.1f}" for column in zip(*rows, strict=True))]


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


def read_values(group: Group) -> None:
    leader = group.leader()
    group.ask(leader, "begin_reading")
    for number in MEMBERS:
        group.ask(number, "compact")
    group.ask(leader, "end_reading")


def delete_and_add(group: Group) -> None:
    """Lasts until CPython has rebuilt the index of each member. The first such rebuild always enlarges it."""
    sizes = group.ask_all(MEMBERS, "index_bytes")
    group.ask_all(MEMBERS, "set_deleting", True)
    for number in MEMBERS:
        while group.ask(number, "index_bytes") == sizes[number]:
            time.sleep(0.2)
    group.ask_all(MEMBERS, "set_deleting", False)


def add_member(group: Group) -> None:
    group.start([NEW_MEMBER])
    group.ask(NEW_MEMBER, "wait_for_leader")
    if not group.ask(NEW_MEMBER, "counter", "snapshots_installed"):
        raise RuntimeError("the new member has caught up without a snapshot: use more records")


STEPS = {
    "read": ("then the leader reads all values", read_values),
    "delete": ("then each write deletes and adds a key", delete_and_add),
    "join": ("then a new member replaces the leader", add_member),
}


class Measurement:
    """Measures the load that these members send from now on."""

    def __init__(self, group: Group, members: Sequence[int] = MEMBERS) -> None:
        self._group = group
        self._members = members
        self._compactions = sum(group.ask_all(members, "counter", "compactions"))
        self._term = max(group.ask_all(members, "term"))
        self.began = time.monotonic()

    def end(self) -> list[str]:
        """Waits for the end of the load. Returns the cells of `compaction` from "seconds" on."""
        outcomes = end_load(self._group, self._members)
        figures = (
            time.monotonic() - self.began,
            *(quantile_ms(outcomes, share) for share in (0.5, 0.99, 1)),
            sum(self._group.ask_all(self._members, "counter", "compactions")) - self._compactions,
            sum(each.refused + each.unknown for each in outcomes),
            max(self._group.ask_all(self._members, "term")) - self._term,
        )
        return [f"{figure:,.0f}" for figure in figures]


def measure_step(
    group: Group, step: Callable[[Group], None], rate: int, records: int, members: Sequence[int] = MEMBERS
) -> list[str]:
    """Takes a step while these members write existing records. Returns the cells of `Measurement.end`."""
    measurement = Measurement(group, members)
    begin_load(group, rate, 3600, range(records // 2, records), members)
    step(group)
    time.sleep(RECOVERY_SECONDS)
    group.ask_all(members, "stop_sending")
    return measurement.end()


def check_digests(group: Group, members: Sequence[int]) -> None:
    # A digest includes the roles of the members, which the leader may change between two answers.
    if all(len(set(group.ask_all(members, "digest"))) > 1 for _ in range(3)):
        raise RuntimeError("the members have different digests")


def take_steps(group: Group, steps: Collection[str], records: int, rate: int) -> Iterator[list[str]]:
    """Yields a row for each step, in the order of `STEPS`. Raises RuntimeError if the members differ afterwards."""
    members = list(MEMBERS)
    for name, (title, step) in STEPS.items():
        if name not in steps:
            continue
        if name == "join":
            leader = group.leader()
            group.kill(leader)
            members.remove(leader)
            group.ask_all(members, "wait_for_leader")
        yield [title, "", "", *measure_step(group, step, rate, records, members)]
    if "join" in steps:
        members.append(NEW_MEMBER)
    check_digests(group, members)


def compaction(
    kinds: Iterable[Kind], records: int | None, seconds: float, rate: int, steps: Collection[str] = (), members: int = 3
) -> Iterator[list[str]]:
    """Each state grows to `records`, or to its limit. The members compact three times by turns, and also by themselves.

    Three members with a `LargeDict` then take the `steps`.
    """
    times = ["median, ms", "99th percentile, ms", "longest call, ms"]
    heading = f"{members} member{'s' * (members > 1)}, records in"
    yield [heading, "records", "snapshot, MB", "seconds", *times, "compactions", "failed calls", "elections"]
    for kind in kinds:
        size = records or kind.limit
        present = max(size - int(rate * seconds / 2), size // 2)
        with Group("replica", None, kind.member, Setup(record=kind.record, make=kind.make), members=members) as group:
            fill_and_age(group, present)
            measurement = Measurement(group, group.founders)
            begin_load(group, rate, seconds, range(present, size), group.founders)
            for number, share in zip(itertools.cycle(group.founders), COMPACTION_TIMES):
                sleep_until(measurement.began + share * seconds)
                group.ask(number, "compact")
            sleep_until(measurement.began + seconds)
            cells = measurement.end()
            _, stored_bytes = group.ask(group.leader(), "compact")
            yield [kind.title, f"{size:,}", f"{stored_bytes / 1e6:,.0f}", *cells]
            if steps and group.founders == MEMBERS and kind.member is LoadedLargeDictMember:
                yield from take_steps(group, steps, size, rate)


def restart(group: Group, number: int) -> None:
    group.ask(number, "stop")
    group.kill(number)
    group.start([number])
    group.ask_all(MEMBERS, "wait_for_leader")
    group.ask(number, "compact")


def ship_all(group: Group, records: int) -> None:
    """Changes the orders in a random sequence, which scatters them over the memory as single calls would."""
    numbers = random.Random(records).sample(range(records), records)
    for part in batches(numbers, 10_000):
        group.ask(group.leader(), "ship_many", part)
        group.ask_all(MEMBERS, "wait_for_leader")  # a member that fell behind would get a snapshot, with no changed row


def agree(group: Group) -> None:
    group.ask(group.leader(), "agree")
    group.ask_all(MEMBERS, "wait_for_agreement")


def compact_and_sweep(group: Group) -> None:
    group.ask_all(MEMBERS, "compact")
    while any(group.ask_all(MEMBERS, "is_sweeping")):
        time.sleep(0.5)


def update(records: int, rate: int) -> Iterator[list[str]]:
    """Each member in turn stops, starts with the new program and compacts, while the other two take the writes.

    A leader resigns before its step, so no step needs an election. Then commands of 1,000 keys change all orders as
    fast as they can, beside a tenth of the rate. The agreement and the sweep have the full rate again.
    """
    times = ["median, ms", "99th percentile, ms", "longest call, ms"]
    yield [f"{records:,} orders", "seconds", *times, "compactions", "failed calls", "elections"]
    setup = Setup(record=Order, make=order, config=raftfast.Config(agreement_delay=math.inf))
    with Group("replica", None, UpdatedMember, setup) as group:
        fill_and_age(group, records)
        setup.record = UpdatedOrder  # for the processes that start from now on
        for number, title in enumerate(["update of the first member", "of the second", "of the third"]):
            others = [each for each in MEMBERS if each != number]
            group.ask(number, "resign")
            group.ask_all(MEMBERS, "catch_up", records)
            yield [title, *measure_step(group, partial(restart, number=number), rate, records, others)]
        group.ask_all(MEMBERS, "set_shipping", True)
        step = partial(ship_all, records=records)
        yield ["all orders get the new field", *measure_step(group, step, math.ceil(rate / 10), records)]
        group.ask_all(MEMBERS, "set_shipping", False)
        check_cities(group, records, "Lisbon")
        yield ["the agreement", *measure_step(group, agree, rate, records)]
        yield ["all compact, and sweep to the end", *measure_step(group, compact_and_sweep, rate, records)]
        check_cities(group, records, "")
        check_digests(group, MEMBERS)


def check_cities(group: Group, records: int, wanted: str) -> None:
    """Raises RuntimeError unless a sample of the orders has this value in the new field, on each member."""
    for cities in group.ask_all(MEMBERS, "cities", range(0, records, math.ceil(records / 1000))):
        if cities != {wanted}:
            raise RuntimeError(f"a member's orders have the cities {cities}, but all should have {wanted!r}")


def print_table(rows: Iterator[list[str]]) -> None:
    """Prints each row at once, because it may take minutes, and a later step may raise."""
    print(markdown([next(rows)]), end="")
    for row in rows:
        print(f"| {' | '.join(row)} |", flush=True)
    print()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", type=lambda text: text.split(","), default=PARTS, help="parts, with commas")
    parser.add_argument("--seconds", type=float, default=8.0, help="of each load in `ordinary` and `overload` (8)")
    parser.add_argument("--kinds", type=lambda text: text.split(","), default=list(KINDS), help=",".join(KINDS))
    parser.add_argument("--members", type=lambda text: text.split(","), default="1,3", help="in `compaction` (1,3)")
    parser.add_argument("--then", type=lambda text: text.split(","), default=[], help=",".join(STEPS))
    parser.add_argument("--records", type=int, help="the final size of each state (its limit)")
    parser.add_argument("--rate", type=int, default=6000, help="writes a second in the other parts (6,000)")
    options = parser.parse_args()
    if not set(options.only) <= set(PARTS):
        parser.error(f"the parts are {','.join(PARTS)}")
    if not set(options.kinds) <= set(KINDS):
        parser.error(f"the kinds are {','.join(KINDS)}")
    if not set(options.then) <= set(STEPS):
        parser.error(f"the steps are {','.join(STEPS)}")
    if not set(options.members) <= {"1", "3"}:
        parser.error("--members must be 1, 3 or 1,3")
    if options.then and "3" not in options.members:
        parser.error("--then needs three members")
    if min(options.seconds, options.rate) <= 0 or (options.records is not None and options.records < 2 * len(MEMBERS)):
        parser.error(f"--seconds and --rate must be positive, and --records at least {2 * len(MEMBERS)}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))  # so that the clusters are ended
    if "ordinary" in options.only:
        print_table(ordinary(options.seconds))
    if "overload" in options.only:
        print_table(overload(options.seconds))
    if "compaction" in options.only:
        kinds = [KINDS[name] for name in options.kinds]
        for members in map(int, options.members):
            print_table(compaction(kinds, options.records, 30, options.rate, options.then, members))
    if "update" in options.only:
        print_table(update(options.records or KINDS["large"].limit, options.rate))


if __name__ == "__main__":
    main()
