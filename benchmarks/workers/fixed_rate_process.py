"""One process of `fixed_rate.py`: a node that sends its own writes at a fixed rate, for each kind of state."""

from __future__ import annotations

import asyncio
import itertools
import math
import random
import time
from array import array
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field

import raftfast
from cluster import Machine
from raftfast.node.internals import tables_of
from workers.large_state_process import (
    RECORD_BYTES,
    DictMember,
    LargeDictMember,
    Member,
    NoRecord,
    StateMember,
    batches,
    order_key,
)

COMMAND_SECONDS = 0.0005
ORDINARY_RECORDS = 10_000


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

    snapshot_is_copy = True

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


class LoadedIndexedMember(LoadedLargeDictMember):
    """Writes orders that have two indexes."""

    is_indexed = True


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
