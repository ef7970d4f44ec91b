"""One process of `large_state.py`: a member or a client with many records, or the caller of one Valkey server."""

# No postponed annotations: the `State` in this file is made for the class of records that the run has chosen.

import asyncio
import contextlib
import copy
import ctypes
import dataclasses
import enum
import functools
import gc
import itertools
import json
import os
import random
import re
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import raftfast
from cluster import HOST
from workers.service_process import Process, User, user

POLL_SECONDS = 0.003
BATCH = 10_000
"""Records that are written together while a state is filled."""

CLOSE_SECONDS_PER_RECORD = 0.5e-6
"""The time allowed for the last `close` of a file, which frees it after its descriptor is gone.

That is about 4 ms for each MB. A disk with the mount option `discard` took up to 1 ms.
"""

PR_SET_PDEATHSIG = 1

RECORD_BYTES = 104
PAGE_RECORDS = 100
PAGE_BYTES = PAGE_RECORDS * RECORD_BYTES

_to_json = json.JSONEncoder(separators=(",", ":"), default=lambda value: getattr(value, "name", str(value))).encode


@dataclasses.dataclass(frozen=True)
class FrozenUser:
    __annotations__ = User.__annotations__


class Status(enum.Enum):
    OPEN = "open"
    PAID = "paid"


@dataclasses.dataclass(slots=True)
class Order:
    name: str
    items: int
    total: Decimal
    placed: datetime
    status: Status


class NoRecord:
    """Stands in for a costly class of records if the caller needs only the key."""

    def __init__(self, *fields: object) -> None:
        pass


def order_key(number: int) -> str:
    return f"order:{number:07}"


def order(number: int, kind: type) -> tuple[str, Order]:
    placed = datetime.fromtimestamp(1_700_000_000 + number, UTC)
    return order_key(number), kind(f"Jane {number:07}", number % 9, Decimal(number) / 100, placed, Status.OPEN)


@dataclasses.dataclass
class Setup:
    """The settings that all processes of a run share."""

    record: Any = User
    """The type hint of the records."""
    certificate: str = ""
    """A file with a private key, its certificate, and that of the authority."""
    server: str = ""
    """The path of valkey-server."""
    has_tls: bool = False
    """Whether that server was built with TLS."""
    padding: int = 0
    """Bytes by which each record of a raftfast node is longer than usual."""
    make: Callable[[int, type], tuple[Any, Any]] = user
    """Takes a number and the hint `record`, and returns a key and a record."""
    config: raftfast.Config | None = None
    """The settings of a node with a `State`, if they are not the defaults."""


def as_json(record: Any) -> str:
    if isinstance(record, Order):
        return _to_json({name: getattr(record, name) for name in Order.__slots__})
    return _to_json(vars(record)) if dataclasses.is_dataclass(record) else record.model_dump_json()


def batches(numbers: Sequence[int], size: int) -> Iterator[Sequence[int]]:
    return (numbers[at : at + size] for at in range(0, len(numbers), size))


def memory_mb(pid: int, name: str) -> float:
    """Returns a line of the status of a process: VmRSS for its present memory, or VmHWM for the peak."""
    (kib,) = re.findall(rf"{name}:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(kib) * 1024 / 1e6


def has_removed_file(pid: int, folder: str) -> bool:
    """Returns whether a process has a file of this folder open that has no name. Linux can't free such a file yet."""
    real_folder = Path(folder).resolve()
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):  # it was closed meanwhile
            file = descriptor.readlink()
            if file.is_relative_to(real_folder) and file.name.endswith(" (deleted)"):
                return True
    return False


class Replica(Process):
    """The requests for one copy of the records. A subclass has `open`, `put`, `put_many`, `count` and `compact`."""

    errors: type[Exception] = raftfast.RaftError

    async def start_replica(self, setup: Setup | None = None) -> None:
        self.setup = setup or Setup()
        self.pid = os.getpid()
        self.longest_call = 0.0
        self.failed_calls = 0
        self.is_ageing = False
        self.began = time.perf_counter()
        self.used_before = time.process_time()
        await self.open()

    def records(self, numbers: Iterable[int]) -> Iterator[tuple[str, User]]:
        records = (self.setup.make(number, self.setup.record) for number in numbers)
        if self.is_ageing:  # each key gets another key's record, because a `LargeDict` leaves an equal row in place
            keys, values = zip(*records, strict=True)
            records = zip(keys, reversed(values), strict=True)
        if padding := "x" * self.setup.padding:
            return ((key, dataclasses.replace(record, name=record.name + padding)) for key, record in records)
        return records

    async def fill(self, first: int, end: int) -> None:
        for numbers in batches(range(first, end), BATCH):
            await self.put_many(numbers)

    async def age(self, records: int) -> None:
        """Overwrites as many random records as there are."""
        numbers = random.Random(records)
        self.is_ageing = True
        for batch in batches(range(records), BATCH):
            await self.put_many([numbers.randrange(records) for _ in batch])
        self.is_ageing = False

    async def catch_up(self, records: int) -> tuple[float, float]:
        """Waits until all records are here. Returns the seconds since the start, by the clock and in CPU time."""
        while await self.count() != records:
            await asyncio.sleep(POLL_SECONDS)
        return time.perf_counter() - self.began, time.process_time() - self.used_before

    async def call(self, number: int) -> None:
        """Writes a record again, and notes how that went."""
        began = time.perf_counter()
        try:
            await self.put(number)
        except self.errors:
            self.failed_calls += 1
        self.longest_call = max(self.longest_call, time.perf_counter() - began)

    async def keep_calling(self) -> None:
        """Starts a caller that pauses for 10 ms after each call, until `end_tasks`."""

        async def caller() -> None:
            while True:
                await self.call(0)
                await asyncio.sleep(0.01)

        self.tasks.append(asyncio.create_task(caller()))

    async def overwrite(self, callers: int, records: int) -> None:
        """Starts callers that write the records in a scattered order, until `end_tasks`. They are not timed."""
        numbers = itertools.count(0, 7919)

        async def caller() -> None:
            while True:
                with contextlib.suppress(self.errors):
                    await self.put(next(numbers) % records)

        self.tasks += [asyncio.create_task(caller()) for _ in range(callers)]

    async def write_singly(self, count: int) -> None:
        """Writes the first records again, each with a call of its own."""
        for numbers in batches(range(count), 1000):
            await asyncio.gather(*map(self.call, numbers))

    async def end_tasks(self) -> None:
        while self.tasks:
            self.tasks.pop().cancel()

    async def has_old_files(self) -> bool:
        return has_removed_file(self.pid, self.folder)

    async def wait_until_freed(self, records: int) -> None:
        """Waits until the old files of a state with so many records are freed."""
        last_seen = time.monotonic()
        while True:
            await asyncio.sleep(0.05)
            if await self.has_old_files():
                last_seen = time.monotonic()
            elif time.monotonic() - last_seen >= records * CLOSE_SECONDS_PER_RECORD:
                return

    async def take_longest_call(self) -> float:
        """Returns the seconds of the longest call since the last request, including a call that still waits."""
        await self.call(0)
        await asyncio.sleep(0.02)
        longest = self.longest_call
        self.longest_call = 0.0
        return longest

    async def totals(self) -> tuple[int, float]:
        """Returns the failed calls of this process, and the peak of its memory in MB."""
        return self.failed_calls, memory_mb(self.pid, "VmHWM")


class Member(Replica):
    """A raftfast node. A subclass has `size`, which returns the number of its records."""

    async def count(self) -> int | None:
        with contextlib.suppress(raftfast.NotLinearizable):  # the caller asks again
            await self.node.barrier()
            return self.size()
        return None

    async def compact(self) -> tuple[float, int]:
        """Compacts the log. Returns the seconds, and the bytes of the state."""
        began = time.perf_counter()
        await self.node.compact()
        seconds = time.perf_counter() - began
        newest = max(Path(self.folder).glob("app-*"), key=lambda file: int(file.name.split("-")[1]))
        return seconds, newest.stat().st_size

    async def forget_others(self) -> None:
        """Removes the members that joined after the first three."""
        for member in self.node.members:
            if member not in self.peers:
                await self.node.forget(member)

    async def term(self) -> int:
        return self.node.status().term

    async def collect_garbage(self) -> float:
        """Returns the CPU time of a full garbage collection, in seconds."""
        began = time.thread_time()
        gc.collect()
        return time.thread_time() - began


class DictMember(Member):
    async def open(self) -> None:
        await self._start_node()
        self.users = self.node.dict("users", self.setup.record)

    async def put(self, number: int) -> None:
        await self.users.set(*self.setup.make(number, self.setup.record))

    async def put_many(self, numbers: Sequence[int]) -> None:
        await self.users.set_many(self.records(numbers))

    def size(self) -> int:
        return len(self.users)


class StateMember(Member):
    container: Any = dict
    is_indexed = False

    async def open(self) -> None:
        kind: Any = self.setup.record
        key_kind: Any = type(self.setup.make(0, kind)[0])

        class Directory(raftfast.State):
            users: self.container[key_kind, kind]
            if self.is_indexed:
                by_name = raftfast.Index("users", "name", "placed")
                by_total = raftfast.Index("users", "total")

            @raftfast.command
            def put(self, key: key_kind, record: kind) -> None:
                self.users[key] = record

            @raftfast.command
            def put_many(self, records: dict[key_kind, kind]) -> None:
                self.users.update(records)

            @raftfast.command
            def put_copies(self, keys: list[key_kind], record: kind) -> None:
                """The record must have no mutable field, because a shared one would keep the values as objects."""
                self.users.update({key: copy.copy(record) for key in keys})

            @raftfast.command
            def delete_and_add(self, key: key_kind, record: kind) -> None:
                self.users.pop(key, None)
                self.users[key] = record

            @raftfast.command
            def ship(self, keys: list[key_kind]) -> None:
                """Only for orders. The updated program also sets its new field."""
                for key in keys:
                    record = self.users[key]
                    record.status = Status.PAID
                    if hasattr(record, "city"):
                        record.city = "Lisbon"

        await self._start_node(state=Directory(), config=self.setup.config)

    async def put(self, number: int) -> None:
        await self.node.state.put(*self.setup.make(number, self.setup.record))

    async def put_many(self, numbers: Sequence[int]) -> None:
        await asyncio.gather(*[self.node.state.put_many(dict(self.records(part))) for part in batches(numbers, 1000)])

    def size(self) -> int:
        return len(self.node.state.users)


class LargeDictMember(StateMember):
    container = raftfast.LargeDict


class Pages(raftfast.StateMachine):
    """Records of a fixed size in immutable pages. A command is the number of a record in 8 bytes, and the record."""

    def __init__(self, record_bytes: int = RECORD_BYTES) -> None:
        self.pages: list[bytes] = []
        self.record_bytes = record_bytes
        self.page_bytes = max(1, PAGE_BYTES // record_bytes) * record_bytes

    def apply(self, index: int, command: bytes) -> None:
        number, offset = divmod(int.from_bytes(command[:8]) * self.record_bytes, self.page_bytes)
        if number == len(self.pages):
            self.pages.append(b"")
        old = self.pages[number]
        self.pages[number] = old[:offset] + command[8:] + old[offset + self.record_bytes :]

    def snapshot(self) -> Iterable[bytes]:
        return tuple(self.pages)

    def restore(self, pieces: Iterable[bytes]) -> None:
        pages = []
        for piece in pieces:
            if pages and len(pages[-1]) < self.page_bytes:
                piece = pages.pop() + piece
            pages += [piece[at : at + self.page_bytes] for at in range(0, len(piece), self.page_bytes)]
        self.pages = pages


class RawMember(Member):
    async def open(self) -> None:
        self.machine = Pages(RECORD_BYTES + self.setup.padding)
        await self._start_node(state_machine=self.machine)

    def _command(self, number: int) -> bytes:
        _, record = user(number)
        return number.to_bytes(8) + as_json(record).encode().ljust(self.machine.record_bytes)

    async def put(self, number: int) -> None:
        await self.node.propose(self._command(number), wait=True)

    async def put_many(self, numbers: Sequence[int]) -> None:
        await self.node.propose_many(map(self._command, numbers))

    def size(self) -> int:
        return sum(map(len, self.machine.pages)) // self.machine.record_bytes


class ValkeyServer(Replica):
    """Starts a server and calls it. The first peer is the primary. On a replica, `put` reads the record instead."""

    async def open(self) -> None:
        import redis.asyncio
        from redis.asyncio.retry import Retry
        from redis.backoff import NoBackoff

        self.errors = redis.RedisError
        self.client = redis.asyncio.Redis(unix_socket_path=f"{self.folder}/socket", retry=Retry(NoBackoff(), 0))
        Path(self.folder).mkdir(exist_ok=True)
        port = self.address.rpartition(":")[2]
        with contextlib.suppress(ConnectionError):  # until a killed server has freed the port
            while True:
                socket.create_connection((HOST, int(port))).close()
                await asyncio.sleep(POLL_SECONDS)
        die_with_parent = functools.partial(ctypes.CDLL(None).prctl, PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
        command = [self.setup.server, *self._options(port)]
        self.began = time.perf_counter()
        self.server = subprocess.Popen(command, stdout=subprocess.DEVNULL, preexec_fn=die_with_parent)
        self.pid = self.server.pid
        while await self.count() is None:
            await asyncio.sleep(POLL_SECONDS)

    def _options(self, port: str) -> list[str]:
        options = ["--dir", self.folder, "--unixsocket", f"{self.folder}/socket", "--bind", HOST, "--save", ""]
        options += ["--repl-diskless-sync-delay", "0", "--repl-diskless-load", "on-empty-db"]
        options += ["--repl-backlog-size", "64mb", "--rdbcompression", "no"]
        if self.setup.has_tls:
            options += ["--port", "0", "--tls-port", port, "--tls-replication", "yes"]
            for name in ("key", "cert", "ca-cert"):
                options += [f"--tls-{name}-file", self.setup.certificate]
        else:
            options += ["--port", port]
        if self.address != self.peers[0]:
            options += ["--replicaof", *self.peers[0].split(":")]
        return options

    async def is_leader(self) -> bool:
        return self.address == self.peers[0]

    async def put(self, number: int) -> None:
        key, record = self.setup.make(number, self.setup.record)
        await (self.client.set(key, as_json(record)) if await self.is_leader() else self.client.get(key))

    async def put_many(self, numbers: Sequence[int]) -> None:
        await self.client.mset({key: as_json(record) for key, record in self.records(numbers)})

    async def write_singly(self, count: int) -> None:
        for numbers in batches(range(count), 1000):
            pipeline = self.client.pipeline(transaction=False)
            for key, record in self.records(numbers):
                pipeline.set(key, as_json(record))
            await pipeline.execute()

    async def count(self) -> int | None:
        if self.server.poll() is not None:
            raise RuntimeError(f"valkey-server has ended with the status {self.server.returncode}")
        with contextlib.suppress(self.errors):  # the server does not listen yet, or it is loading
            return await self.client.dbsize()
        return None

    async def _is_saving(self) -> bool:
        return bool((await self.client.info("persistence"))["rdb_bgsave_in_progress"])

    async def has_old_files(self) -> bool:
        """Also counts the child process of BGSAVE, whose `rename` frees the old file."""
        return await self._is_saving() or await super().has_old_files()

    async def compact(self) -> tuple[float, int]:
        """Times BGSAVE until the file is replaced, because the server itself looks only ten times a second."""
        file = Path(self.folder, "dump.rdb")
        while await self._is_saving():
            await asyncio.sleep(POLL_SECONDS)
        file.touch()
        old = file.stat()
        began = time.perf_counter()
        await self.client.bgsave()
        while os.path.samestat(old, file.stat()):
            await asyncio.sleep(POLL_SECONDS)
        return time.perf_counter() - began, file.stat().st_size
