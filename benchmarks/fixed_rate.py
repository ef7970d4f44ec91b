"""Sends writes at a fixed rate, whether or not earlier ones have been answered. Prints Markdown tables.

    python benchmarks/fixed_rate.py [--only ordinary,overload,compaction,update,busy] [--then read,delete,join]

Three members have a secret and default settings, and each gets a third of the requests. A request is timed from the
moment at which it was due, so a pause counts for every request that it delays.

    ordinary    `dict.set` at random moments, 100 to 3,000 a second, with the CPU time of each member
    overload    `propose` of commands that take 0.5 ms, below and above the highest rate of 2,000 a second
    compaction  30 s of 6,000 writes a second, while an aged state of each kind grows to its size in docs/limits.md
    update      the same rate, while each member gets a program that adds a field to the orders in a `LargeDict`.
                `agreement_delay` holds the agreement until a command has set that field in every order.
                It runs for the `--kinds` large-order and large-union, a discriminated union of pydantic models
    busy        3,000 writes a second, while a follower, the leader or a client also serves requests on its event loop.
                Then a new member joins a busy leader with a million orders. `--work` and `--on` choose the rows

`compaction` also runs with one member, which gets all requests and has the cores to itself. `--members` chooses.
To measure another release, run this file with the Python of its environment.

With `--then`, three members with a `LargeDict` in `compaction` take more steps at that rate, and compare their digests:

    read        the leader reads all values with `async for`, while each member compacts
    delete      each write deletes a key and adds it again, for 30 s with ten million records
    join        a new member catches up by InstallSnapshot. The leader is killed first, and that election is not counted

A state is *aged* if its records have been overwritten at random. They then lie all over the memory, as after months of
writes, and each visit to all of them takes several times as long as after a bulk load.
"""

from __future__ import annotations

import argparse
import itertools
import math
import random
import signal
import statistics
import sys
import time
import uuid
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

import pydantic

import busy_service
import raftfast
from field_types import AddressUser, CheckedUser, DequeUser, TimedUser, UrlUser, timed_user
from fixed_load import (
    MEMBERS,
    NEW_MEMBER,
    Measurement,
    add_member,
    begin_load,
    end_load,
    fill_and_age,
    measure_step,
    quantile_ms,
)
from services import Group, markdown
from union_orders import First, Updated, union_order
from workers.fixed_rate_process import (
    ORDINARY_RECORDS,
    LoadedCounterMember,
    LoadedDictMember,
    LoadedIndexedMember,
    LoadedLargeDictMember,
    LoadedMember,
    LoadedQueueMember,
    LoadedRawMember,
    LoadedStateMember,
    OrdinaryMember,
    SlowMember,
    UpdatedMember,
)
from workers.large_state_process import (
    Order,
    Setup,
    batches,
    order,
)
from workers.service_process import User, user

ORDINARY_RATES = (100, 300, 1000, 3000)
OVERLOAD_RATES = (1000, 1500, 4000, 20_000, 1000)
"""The last rate shows whether the cluster has recovered."""
COMPACTION_TIMES = (0.2, 0.5, 0.8)
"""When the members compact by turns, as shares of the run."""
DELETE_SECONDS_PER_RECORD = 3e-6
PARTS = ("ordinary", "overload", "compaction", "update", "busy")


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
    record: Any
    limit: int
    """The number of records for which docs/limits.md says to plan."""
    make: Callable[[int, type], tuple[Any, Any]] = user
    updated: Any = None
    """The type of the records after `update`, or None if that part does not measure this kind."""


KINDS = {
    "raw": Kind("a raw `StateMachine`", LoadedRawMember, bytes, 1_000_000),
    "dict": Kind("a shared dict", LoadedDictMember, User, 5_000_000),
    "counters": Kind("a shared counter each", LoadedCounterMember, int, 100_000),
    "queues": Kind("a shared queue each", LoadedQueueMember, int, 100_000),
    "large": Kind("a `LargeDict`, plain dataclasses", LoadedLargeDictMember, User, 10_000_000),
    "large-order": Kind("a `LargeDict`, orders", LoadedLargeDictMember, Order, 10_000_000, order, UpdatedOrder),
    "large-indexed": Kind("a `LargeDict`, orders with two indexes", LoadedIndexedMember, Order, 3_300_000, order),
    "large-union": Kind(
        "a `LargeDict`, a union of pydantic models",
        LoadedLargeDictMember,
        First.Order,
        2_000_000,  # docs/limits.md names this number, because their migration is several times as slow
        union_order,
        Updated.Order,
    ),
    "large-pydantic": Kind("a `LargeDict`, pydantic models", LoadedLargeDictMember, ModelUser, 10_000_000),
    "large-uuid": Kind("a `LargeDict`, `UUID` keys", LoadedLargeDictMember, User, 10_000_000, user_by_uuid),
    "slots": Kind("a dict field, dataclasses with slots", LoadedStateMember, SlotsUser, 1_000_000),
    "order": Kind("a dict field, orders", LoadedStateMember, Order, 250_000, order),
    "plain": Kind("a dict field, plain dataclasses", LoadedStateMember, User, 250_000),
    "list": Kind("a dict field, dataclasses with a list", LoadedStateMember, TaggedUser, 100_000),
    "pydantic": Kind("a dict field, pydantic models", LoadedStateMember, ModelUser, 50_000),
    "checked": Kind("a dict field, dataclasses with `__post_init__`", LoadedStateMember, CheckedUser, 250_000),
    "times": Kind("a dict field, slots, a zone and a `timedelta`", LoadedStateMember, TimedUser, 250_000, timed_user),
    "deque": Kind("a dict field, dataclasses with a `deque`", LoadedStateMember, DequeUser, 100_000),
    "address": Kind("a dict field, dataclasses with an `IPv4Address`", LoadedStateMember, AddressUser, 50_000),
    "url": Kind("a dict field, dataclasses with a URL", LoadedStateMember, UrlUser, 20_000),
}


def sleep_until(moment: float) -> None:
    time.sleep(max(0.0, moment - time.monotonic()))


def ordinary(seconds: float, rates: Sequence[int] = ORDINARY_RATES, rounds: int = 3) -> Iterator[list[str]]:
    """Each figure is the median of the rounds. Raises RuntimeError after a failed call or an election."""
    shares = ["leader CPU, % of a core", "one follower", "the other"]
    times = ["CPU time per write, all members, ms", "median latency, ms", "p99 latency, ms"]
    yield ["writes a second", *shares, *times]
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
            figures = (1e3 * sum(used) / rate, quantile_ms(outcomes, 0.5), quantile_ms(outcomes, 0.99))
            found[rate].append([*(100 * share for share in used), *figures])
    for rate, rows in found.items():
        yield [f"{rate:,}", *(f"{statistics.median(column):.1f}" for column in zip(*rows, strict=True))]


def overload(seconds: float, rates: Sequence[int] = OVERLOAD_RATES) -> Iterator[list[str]]:
    times = ["median, ms", "p99, ms"]
    yield ["requests a second", "answers a second", *times, "rejected", "unknown outcome", "elections"]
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
    group.ask_all(MEMBERS, "set_deleting", True)
    time.sleep(DELETE_SECONDS_PER_RECORD * group.ask(group.leader(), "count"))
    group.ask_all(MEMBERS, "set_deleting", False)


STEPS = {
    "read": ("then the leader reads all values", read_values),
    "delete": ("then each write deletes and adds a key", delete_and_add),
    "join": ("then a new member replaces the leader", add_member),
}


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
    times = ["median, ms", "p99, ms", "max latency, ms"]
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


def compact_all(group: Group) -> None:
    group.ask_all(MEMBERS, "compact")


def update(kind: Kind, records: int, rate: int) -> Iterator[list[str]]:
    """Each member in turn stops, starts with the new program and compacts, while the other two take the writes.

    A leader resigns before its step, so no step needs an election. Then commands of 1,000 keys change all orders as
    fast as they can, beside a tenth of the rate. The agreement and the compactions have the full rate again.
    """
    times = ["median, ms", "p99, ms", "max latency, ms"]
    yield [f"{records:,} records in {kind.title}", "seconds", *times, "compactions", "failed calls", "elections"]
    setup = Setup(record=kind.record, make=kind.make, config=raftfast.Config(agreement_delay=math.inf))
    with Group("replica", None, UpdatedMember, setup) as group:
        fill_and_age(group, records)
        setup.record = kind.updated  # for the processes that start from now on
        for number, title in enumerate(["update of the first member", "of the second", "of the third"]):
            others = [each for each in MEMBERS if each != number]
            group.ask(number, "resign")
            group.ask_all(MEMBERS, "catch_up", records)
            yield [title, *measure_step(group, partial(restart, number=number), rate, records, others)]
        group.ask_all(MEMBERS, "set_shipping", True)
        step = partial(ship_all, records=records)
        yield ["commands change all orders", *measure_step(group, step, math.ceil(rate / 10), records)]
        group.ask_all(MEMBERS, "set_shipping", False)
        yield ["the agreement", *measure_step(group, agree, rate, records)]
        yield ["all compact", *measure_step(group, compact_all, rate, records)]
        check_cities(group, records)
        check_digests(group, MEMBERS)


def check_cities(group: Group, records: int) -> None:
    """Raises RuntimeError unless a sample of the orders has the default in the new field, on each member."""
    for cities in group.ask_all(MEMBERS, "cities", range(0, records, math.ceil(records / 1000))):
        if cities != {""}:
            raise RuntimeError(f"a member's orders have the cities {cities}, but the agreement resets them")


def print_table(rows: Iterator[list[str]]) -> None:
    """Prints each row at once, because it may take minutes, and a later step may raise."""
    print(markdown([next(rows)]), end="")
    for row in rows:
        print(f"| {' | '.join(row)} |", flush=True)
    print()


def words(text: str) -> list[str]:
    return text.split(",")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", type=words, default=PARTS, help="parts, with commas")
    parser.add_argument("--seconds", type=float, default=8.0, help="of each load in ordinary, overload and busy (8)")
    parser.add_argument("--kinds", type=words, default=list(KINDS), help=",".join(KINDS))
    parser.add_argument("--members", type=words, default="1,3", help="in `compaction` (1,3)")
    parser.add_argument("--then", type=words, default=[], help=",".join(STEPS))
    parser.add_argument("--records", type=int, help="the final size of each state (its limit)")
    parser.add_argument("--rate", type=int, help="writes a second in compaction and update (6,000), and busy (3,000)")
    parser.add_argument("--work", type=words, default=busy_service.WORK, help=",".join(busy_service.WORK))
    parser.add_argument("--on", type=words, default=busy_service.ROLES, help=",".join(busy_service.ROLES))
    options = parser.parse_args()
    if not set(options.only) <= set(PARTS):
        parser.error(f"the parts are {','.join(PARTS)}")
    if not set(options.kinds) <= set(KINDS):
        parser.error(f"the kinds are {','.join(KINDS)}")
    kinds = [KINDS[name] for name in options.kinds]
    updated_kinds = [kind for kind in kinds if kind.updated]
    if "update" in options.only and not updated_kinds:
        parser.error("the part `update` needs large-order or large-union in --kinds")
    if not set(options.then) <= set(STEPS):
        parser.error(f"the steps are {','.join(STEPS)}")
    if not set(options.work) <= set(busy_service.WORK):
        parser.error(f"the kinds of work are {','.join(busy_service.WORK)}")
    if not set(options.on) <= set(busy_service.ROLES):
        parser.error(f"--on takes {','.join(busy_service.ROLES)}")
    if not set(options.members) <= {"1", "3"}:
        parser.error("--members must be 1, 3 or 1,3")
    if options.then and "3" not in options.members:
        parser.error("--then needs three members")
    rate = 6000 if options.rate is None else options.rate
    if min(options.seconds, rate) <= 0 or (options.records is not None and options.records < 2 * len(MEMBERS)):
        parser.error(f"--seconds and --rate must be positive, and --records at least {2 * len(MEMBERS)}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))  # so that the clusters are ended
    if "ordinary" in options.only:
        print_table(ordinary(options.seconds))
    if "overload" in options.only:
        print_table(overload(options.seconds))
    if "compaction" in options.only:
        for members in map(int, options.members):
            print_table(compaction(kinds, options.records, 30, rate, options.then, members))
    if "update" in options.only:
        for kind in updated_kinds:
            print_table(update(kind, options.records or kind.limit, rate))
    if "busy" in options.only:
        records = options.records or 1_000_000
        print_table(busy_service.table(options.work, options.on, options.rate or 3000, options.seconds, records))


if __name__ == "__main__":
    main()
