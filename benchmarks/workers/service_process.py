"""One process of the service of `services.py` and other programs. It runs the requests that come through a pipe."""

from __future__ import annotations

import asyncio
import json
import logging
import socket
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from multiprocessing.connection import Connection
from typing import Any

import raftfast
from cluster import HOST, LOOP, SECRET, Machine, loop_factory

Call = Callable[[str, "User"], Awaitable[object]]
ListCall = Callable[[list[tuple[str, "User"]]], Awaitable[object]]


@dataclass
class User:
    name: str
    email: str
    age: int
    score: float
    active: bool


def user(number: int, kind: type = User) -> tuple[str, User]:
    """Returns a key and a record, which together have 115 bytes as JSON."""
    name = f"{number:07}"
    return f"user:{name}", kind(
        f"Jane Smith {name}", f"jas{name}@example.com", 18 + number % 70, number % 400 / 4, True
    )


class Service(raftfast.State):
    value: int = 0
    users: dict[str, User]

    @raftfast.command
    def add(self, n: int) -> int:
        """The counter of the README."""
        self.value += n
        return self.value

    @raftfast.command
    def put(self, key: str, record: User) -> None:
        self.users[key] = record


@dataclass
class Process:
    """The requests that a process takes."""

    folder: str
    address: str
    peers: list[str]
    calls: dict[str, Call] = field(default_factory=dict)
    list_calls: dict[str, ListCall] = field(default_factory=dict)
    node: Any = None
    tasks: list[asyncio.Task[None]] = field(default_factory=list)

    # ------------------------------------------------------------------ the systems

    async def _start_node(self, **machine: Any) -> None:
        self.node = self._new_node(**machine)
        await self.node.start()

    def _new_node(self, **machine: Any) -> Any:
        """Returns a member, or a client if the process has no address."""
        member = {"directory": self.folder, "listen": self.address}
        place = member if self.address else {"mode": "client"}
        return raftfast.Node(peers=self.peers, secret=SECRET, **place, **machine)

    async def start_raw(self) -> None:
        await self._start_node(state_machine=Machine())
        command = Service.put.encode(*user(0))
        submit = self.node.submit
        self.calls["raw"] = lambda key, record: submit(command)
        self.calls["propose"] = lambda key, record: self.node.propose(command)

    async def start_typed(self) -> None:
        await self._start_node(state=Service())
        node = self.node
        users = node.dict("users", User)
        hits = node.dict("hits", int)
        jobs = node.queue("jobs", User)

        async def job(key: str, record: User) -> None:
            await jobs.put(record)
            async with jobs.take():
                pass

        async def lock(name: str) -> None:
            async with node.lock(name):
                pass

        self.calls = {
            "counter": lambda key, record: node.state.add(1),
            "command": node.state.put,
            "set": users.set,
            "set on a follower": users.set,
            "add": lambda key, record: hits.add(key, 1, ttl=60),
            "get": lambda key, record: users.get(key),
            "job": job,
            "own lock": lambda key, record: lock(key),
            "one lock": lambda key, record: lock("one"),
        }
        self.list_calls = {
            "list": lambda records: node.call_many(Service.put.call(key, record) for key, record in records),
            "one command": users.set_many,
        }

    async def start_redis(self, port: int) -> None:
        import redis.asyncio

        client = redis.asyncio.Redis(host=HOST, port=port, max_connections=4096)

        async def get(key: str, record: User) -> User:
            return User(**json.loads(await client.get(key)))

        async def job(key: str, record: User) -> None:
            """The reliable queue of the documentation of BLMOVE."""
            await client.lpush("waiting", json.dumps(vars(record)))
            text = await client.blmove("waiting", "working", 0, "RIGHT", "LEFT")
            User(**json.loads(text))
            await client.lrem("working", 1, text)

        async def lock(key: str, record: User) -> None:
            async with client.lock(f"lock {key}", timeout=10):
                pass

        async def pipeline(records: list[tuple[str, User]]) -> None:
            async with client.pipeline(transaction=False) as commands:
                for key, record in records:
                    commands.set(key, json.dumps(vars(record)))
                await commands.execute()

        self.list_calls = {
            "list": pipeline,
            "one command": lambda records: client.mset({key: json.dumps(vars(record)) for key, record in records}),
        }
        self.calls = {
            "set": lambda key, record: client.set(key, json.dumps(vars(record))),
            "get": get,
            "job": job,
            "own lock": lock,
        }

    async def start_pysyncobj(self) -> None:
        from pysyncobj import SyncObj, SyncObjConf
        from pysyncobj.batteries import ReplDict

        loop = asyncio.get_running_loop()
        users = ReplDict()
        # With its default periods, PySyncObj takes 0.1 s for a call.
        config = SyncObjConf(password=SECRET, autoTickPeriod=0.001, appendEntriesPeriod=0.003, connectionRetryTime=0.2)
        self.node = SyncObj(self.address, list(set(self.peers) - {self.address}), config, consumers=[users])

        async def put(key: str, record: User) -> None:
            reason = loop.create_future()
            users.set(key, record, callback=lambda _, code: loop.call_soon_threadsafe(reason.set_result, code))
            if await reason:
                raise RuntimeError(f"PySyncObj has failed with the reason {reason.result()}")

        self.calls["set"] = put
        await put(*user(0))

    async def is_leader(self) -> bool:
        if isinstance(self.node, raftfast.Node):
            return self.node.is_leader
        return self.node is None or self.node.getStatus()["leader"] == self.node.selfNode

    # ------------------------------------------------------------------ rates

    async def rate(self, name: str, callers: int, seconds: float, first: int = 0) -> float:
        """Returns the calls per second of callers that each wait for an answer before their next call."""
        call = self.calls[name]
        clock = time.perf_counter
        records = [user(number) for number in range(first, first + callers)]
        began = clock()

        async def caller(key: str, record: User) -> int:
            count = 0
            while not count or clock() - began < seconds:
                await call(key, record)
                count += 1
            return count

        counts = await asyncio.gather(*[caller(*each) for each in records])
        return sum(counts) / (clock() - began)

    async def list_rate(self, name: str, length: int, seconds: float) -> float:
        """Returns the records per second of one caller that writes one list after the other."""
        records = [user(number) for number in range(length)]
        self.calls[name] = lambda key, record: self.list_calls[name](records)
        return length * await self.rate(name, 1, seconds)

    # ------------------------------------------------------------------ web services

    def _serve(self, app: Any) -> int:
        """Runs an application under uvicorn, and returns its port."""
        import uvicorn

        listener = socket.create_server((HOST, 0))
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # asyncio does not set it for such a socket
        server = uvicorn.Server(uvicorn.Config(app, log_level="error", lifespan="off"))
        self.tasks.append(asyncio.create_task(server.serve([listener])))
        return listener.getsockname()[1]


def main(pipe: Connection, kind: type[Process], *fields: Any) -> None:
    """Answers requests until the process is killed, or the pipe is closed."""

    async def serve() -> None:
        process = kind(*fields)
        while True:
            request, *arguments = await asyncio.to_thread(pipe.recv)
            pipe.send(await getattr(process, request)(*arguments))

    logging.basicConfig(level=logging.ERROR)
    with asyncio.Runner(loop_factory=loop_factory(LOOP)) as runner:
        runner.run(serve())
