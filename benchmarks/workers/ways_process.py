"""One process of the service of `ways.py`. It has each way to call, and what may run beside the callers."""

from __future__ import annotations

import asyncio
import contextlib
import random
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from decimal import Decimal
from functools import cache
from uuid import UUID

import pydantic

import raftfast
from cluster import LOOP, SECRET, Machine, loop_factory
from raftfast import blocking
from workers.service_process import Process, Service, User, user

THREADS = 8
TIMEOUT = 60.0
SHORT_SWITCH_INTERVAL = 0.0005

Call = Callable[[str, User], Awaitable[None]]


class UserModel(pydantic.BaseModel):
    name: str
    email: str
    age: int
    score: float
    active: bool


@dataclass
class Order:
    id: UUID
    placed_at: datetime
    price: Decimal
    email: str
    is_paid: bool


class OutOfStock(Exception):
    pass


class Shop(Service):
    models: dict[str, UserModel]

    @raftfast.command
    def put_with_default(self, key: str, record: User, is_new: bool = False) -> None:
        self.users[key] = record

    @raftfast.command
    def put_model(self, key: str, record: UserModel) -> None:
        self.models[key] = record

    @raftfast.command
    def refuse(self, key: str, record: User) -> None:
        raise ValueError("sold out")

    @raftfast.command(raises=OutOfStock)
    def refuse_declared(self, key: str, record: User) -> None:
        raise OutOfStock(f"not enough {key}")

    @raftfast.command(raises=Exception)
    def refuse_wide(self, key: str, record: User) -> None:
        raise OutOfStock(f"not enough {key}")


def refused(command: Call, error: type[Exception]) -> Call:
    """Returns a call of a command that must raise `error`."""

    async def call(key: str, record: User) -> None:
        try:
            await command(key, record)
        except error:
            return
        raise RuntimeError("the command was not refused")

    return call


@cache
def random_command(key: str) -> bytes:
    """Returns 1 kB for one caller. If all had the same bytes, the processor would learn where the escapes are."""
    return random.Random(key).randbytes(1024)


@cache
def text_command(key: str) -> bytes:
    return random_command(key)[:512].hex().encode()


@contextlib.contextmanager
def computing_thread(switch_interval: float) -> Iterator[None]:
    """Runs a thread that never waits, with this `sys.setswitchinterval`."""
    stop = threading.Event()

    def compute() -> None:
        while not stop.is_set():
            sum(range(100))

    with contextlib.ExitStack() as stack:
        stack.callback(sys.setswitchinterval, sys.getswitchinterval())
        sys.setswitchinterval(switch_interval)
        stack.enter_context(ThreadPoolExecutor(1)).submit(compute)
        stack.callback(stop.set)
        yield


class WaysProcess(Process):
    """The systems are `raw`, `typed` and `threads`."""

    async def start_raw(self) -> None:
        await self._start_node(state_machine=Machine())
        node = self.node
        session = node.session()
        command = b"x" * 64

        async def in_timeout(key: str, record: User) -> None:
            async with asyncio.timeout(TIMEOUT):
                await node.propose(command)

        self.calls = {
            "propose": lambda key, record: node.propose(command),
            "timeout": lambda key, record: node.propose(command, timeout=TIMEOUT),
            "asyncio-timeout": in_timeout,
            "wait": lambda key, record: node.propose(command, wait=True),
            "session": lambda key, record: session.propose(command, wait=True),
            "text": lambda key, record: node.propose(text_command(key)),
            "binary": lambda key, record: node.propose(random_command(key)),
        }

    async def start_typed(self) -> None:
        await self._start_node(state=Shop())
        node = self.node
        shop = node.state
        users = node.dict("users", User)
        models = node.dict("models", UserModel)
        orders = node.dict("orders", Order)
        model = UserModel(**asdict(user(0)[1]))
        order = Order(UUID(int=7 << 100), datetime.now(UTC), Decimal("19.90"), model.email, True)

        async def transaction(key: str, record: User) -> None:
            async with users.transaction() as changes:
                changes[key] = record

        self.calls = {
            "command": lambda key, record: shop.put(key, record),
            "keywords": lambda key, record: shop.put(key=key, record=record),
            "defaults": lambda key, record: shop.put_with_default(key, record),
            "model-argument": lambda key, record: shop.put_model(key, model),
            "raises": refused(shop.refuse, raftfast.CommandFailed),
            "declared": refused(shop.refuse_declared, OutOfStock),
            "declared-wide": refused(shop.refuse_wide, OutOfStock),
            "set": lambda key, record: users.set(key, record),
            "model-value": lambda key, record: models.set(key, model),
            "uuid": lambda key, record: orders.set(key, order),
            "if-rev": lambda key, record: users.set(key, record, if_rev=users.rev(key)),
            "transaction": transaction,
        }
        self.list_calls = {
            "list": lambda records: node.call_many(Shop.put.call(key, record) for key, record in records),
            "set-many": users.set_many,
            "list-keywords": lambda records: node.call_many(
                Shop.put.call(key=key, record=record) for key, record in records
            ),
        }

    async def start_threads(self) -> None:
        options = {"listen": self.address, "peers": self.peers, "secret": SECRET}
        self.node = blocking.Node(self.folder, loop_factory=loop_factory(LOOP), **options)
        self.node.start()

    async def is_leader(self) -> bool:
        return self.node.is_leader

    async def way_rate(self, name: str, callers: int, seconds: float) -> float:
        """Returns the calls or records per second of a way. The ways of threads ignore `callers`."""
        if name == "threads":
            return self._thread_rate(seconds)
        if name in ("computing", "switch-interval"):
            with computing_thread(sys.getswitchinterval() if name == "computing" else SHORT_SWITCH_INTERVAL):
                return self._thread_rate(seconds)
        if name == "wait-for":
            waiting = asyncio.create_task(self.node.wait_for(lambda: self.node.state.value < 0))
            rate = await self.rate("set", callers, seconds)
            if not waiting.cancel():
                raise RuntimeError(f"wait_for has ended with {waiting.result()}")
            return rate
        return await (self.list_rate if name in self.list_calls else self.rate)(name, callers, seconds)

    def _thread_rate(self, seconds: float) -> float:
        users = self.node.dict("users", User)
        clock = time.perf_counter
        start = threading.Barrier(THREADS)  # starting a thread takes long beside one that computes

        def caller(number: int) -> tuple[int, float, float]:
            key, record = user(number)
            start.wait()
            began = clock()
            count = 0
            while not count or clock() - began < seconds:
                users.set(key, record)
                count += 1
            return count, began, clock()

        with ThreadPoolExecutor(THREADS) as threads:
            counts, starts, ends = zip(*threads.map(caller, range(THREADS)), strict=True)
        return sum(counts) / (max(ends) - min(starts))
