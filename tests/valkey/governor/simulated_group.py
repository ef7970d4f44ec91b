"""Simulated servers, governed by the real `Governor`, in virtual time. Equal seeds give equal runs.

The log of the group is one list, which a process can only read and extend if it reaches a leader with a majority. A
process that hangs does so at any `await`, so also between its last check of the group and its order to a server.
"""

from __future__ import annotations

import asyncio
import copy
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from types import SimpleNamespace
from typing import Any
from unittest import mock

from simulated_server import SimulatedServer

from raftfast.errors import RaftError
from raftfast.typed.state.state import Command
from raftfast.valkey.governor import Governor, Group
from raftfast.valkey.governor.orders import Order
from raftfast.valkey.governor.reports import ServerInfo
from raftfast.valkey.resp.replies import ReplyError

TICK = 0.05


class VirtualLoop(asyncio.SelectorEventLoop):
    """An event loop that skips all waiting."""

    def __init__(self) -> None:
        super().__init__()
        self._now = 1000.0

        def skip(timeout: float | None = None) -> Any:
            assert timeout is not None, "nothing left to wait for"
            self._now += max(timeout, 0)
            return []

        self._selector.select = skip  # type: ignore[attr-defined]

    def time(self) -> float:
        return self._now


class SimulatedProcess:
    """A process of the group. It takes the place of the `Node`, and of its `state`."""

    def __init__(self, world: World, number: int) -> None:
        self.world = world
        self.number = number
        self.node_id = f"process {number}"
        self.is_leader = False
        self.hangs = False
        self.seen = 0
        self.state = self
        self.start()

    def start(self) -> None:
        self.is_leader = False
        self.messages: asyncio.Queue[bytes] = asyncio.Queue()
        servers = list(self.world.servers)
        address = servers[self.number] if self.number < len(servers) else ""
        self.governor = Governor(self, address, SimulatedConnection(self, address))  # type: ignore[arg-type]
        self.running: asyncio.Task[None] | None = self.world.loop.create_task(self.governor.run())

    def stop(self) -> None:
        if self.running is not None:
            self.running.cancel()
        self.running = None
        self.is_leader = False

    @property
    def works(self) -> bool:
        return self.running is not None and not self.hangs

    @property
    def cluster(self) -> Any:
        return SimpleNamespace(nodes={each.node_id: SimpleNamespace(id=each.node_id) for each in self.world.processes})

    def status(self) -> Any:
        return SimpleNamespace()

    def __getattr__(self, name: str) -> Any:
        """Returns a field of the group as far as this process knows it, or a command."""
        if isinstance(vars(Group).get(name), Command):
            return lambda *arguments: self._decide(name, arguments)
        return getattr(self.world.log[self.seen], name)

    async def turn(self) -> None:
        """Lets others run, and hangs if the process does."""
        await asyncio.sleep(self.world.chance.random() / 100)
        while self.hangs:
            await asyncio.sleep(TICK)

    async def _reach_leader(self, attempts: int) -> None:
        for _ in range(attempts):
            await self.turn()
            if self.world.has_majority(self.world.leader) and self.world.is_open(self.number, self.world.leader):
                return
            await asyncio.sleep(TICK)
        raise RaftError("no leader")

    async def barrier(self) -> None:
        await self._reach_leader(40)
        self.seen = len(self.world.log) - 1
        await self.turn()

    async def _decide(self, command: str, arguments: Sequence[object]) -> object:
        await self._reach_leader(self.world.chance.choice((5, 40, 200)))
        group = Group()
        for name in Group.__annotations__:
            setattr(group, name, copy.copy(getattr(self.world.log[-1], name)))
        result = getattr(Group, command)(group, *arguments)
        self.world.log.append(group)
        self.seen = len(self.world.log) - 1
        self.world.on_step()
        await self.turn()
        return result

    def publish(self, _channel: str, data: bytes) -> None:
        for other in self.world.processes:
            if other is not self and not self.hangs and self.world.is_open(self.number, other.number):
                other.messages.put_nowait(data)

    async def subscribe(self, _channel: str) -> AsyncIterator[Any]:
        while True:
            data = await self.messages.get()
            await self.turn()
            yield SimpleNamespace(data=data)


class SimulatedConnection:
    """The connection of a process to a server."""

    def __init__(self, process: SimulatedProcess, address: str) -> None:
        self.process = process
        self.address = address
        self.run_id = ""

    def to(self, address: str) -> SimulatedConnection:
        return SimulatedConnection(self.process, address)

    def close(self) -> None:
        """Does nothing: the next question opens the connection again."""

    async def reach(self) -> SimulatedServer:
        world = self.process.world
        server = world.servers[self.address]
        await self.process.turn()
        for _ in range(20):
            if world.is_open(self.process.number, server.number):
                if not server.is_alive:
                    raise ConnectionRefusedError
                if not server.is_frozen:
                    return server
            elif world.rejects:
                raise ConnectionRefusedError
            await asyncio.sleep(TICK)
        raise TimeoutError

    async def ask(self) -> ServerInfo:
        server = await self.reach()
        self.run_id = server.run_id
        answer = server.describe()
        await self.process.turn()
        return answer

    async def call(self, orders: Sequence[Order]) -> None:
        server = await self.reach()
        if server.run_id != self.run_id:
            raise ConnectionResetError
        if server.is_loading:
            raise ReplyError("LOADING")
        for order in orders:
            server.obey(order)
        self.process.world.on_step()
        await self.process.turn()


async def find_difference(one: SimulatedConnection, other: SimulatedConnection) -> str:
    """Takes the place of the function that reads the contents of two servers."""
    first = set((await one.reach()).writes)
    await asyncio.sleep(one.process.world.chance.choice((0.0, 0.5)))
    return "" if first == (await other.reach()).writes else "some key"


class World:
    """Some servers with a process beside each, and a third process if there are two.

    `files` says what a server has after a restart: `nothing`, a `snapshot`, or an append-only file that is synced
    `everysec` or `always`. With `has_replica_user`, the replicas log in as a user that
    is disabled when a server starts.
    """

    def __init__(self, loop: VirtualLoop, seed: int, servers: int, files: str, has_replica_user: bool) -> None:
        self.has_replica_user = has_replica_user
        self.has_clients = True
        self.has_snapshots = files == "snapshot"
        self.appendfsync = files if files in ("everysec", "always") else ""
        self.on_step: Callable[[], object] = lambda: None
        """Called after each decision of the group, and after each order to a server."""
        self.overwritten: list[tuple[str, set[int]]] = []
        """The servers that had to give up confirmed writes, with these writes."""
        self.loop = loop
        self.time = loop.time
        self.chance = random.Random(seed)
        self.names = 0
        self.written = 0
        self.confirmed: set[int] = set()
        self.log = [Group()]
        self.leader = 0
        self.closed: set[frozenset[int]] = set()
        """The pairs of machines that can't reach each other."""
        self.rejects = False
        """Whether a connection between such machines is refused, as by some firewalls."""
        self.both_wrote: list[float] = []
        """The times at which two servers took writes."""
        made = [SimulatedServer(self, number) for number in range(servers)]
        self.servers = {each.address: each for each in made}
        for each in made:
            each.follows = "" if each is made[0] else made[0].address
        made[0].accepts_replicas = True
        self.processes: list[SimulatedProcess] = []
        self.processes += [SimulatedProcess(self, number) for number in range(max(servers, 3))]
        self.tasks = [loop.create_task(self._run())]

    def name(self, kind: str) -> str:
        self.names += 1
        return f"{kind} {self.names}"

    def on_overwrite(self, server: SimulatedServer, dropped: set[int]) -> None:
        if lost := dropped & (self.confirmed | server.received):
            self.overwritten.append((server.address, lost))

    def is_open(self, one: int, other: int) -> bool:
        return frozenset((one, other)) not in self.closed

    def has_majority(self, number: int) -> bool:
        reached = sum(each.works and self.is_open(number, each.number) for each in self.processes)
        return self.processes[number].works and reached > len(self.processes) // 2

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(TICK)
            if not self.has_majority(self.leader) and self.chance.random() < 0.1:
                able = [each.number for each in self.processes if self.has_majority(each.number)]
                self.leader = self.chance.choice(able or [self.leader])
            for process in self.processes:
                if process.works and self.has_majority(self.leader) and self.is_open(process.number, self.leader):
                    process.is_leader = process.number == self.leader
                    process.seen = len(self.log) - 1 if self.chance.random() < 0.8 else process.seen
            working = [each for each in self.servers.values() if each.works]
            for server in working:
                if int(self.time() + server.number / 7) != int(self.time() + server.number / 7 - TICK):
                    server.on_second()
                if self.has_snapshots and self.chance.random() < 0.003:
                    server.save()
                server.copy()
            if self.has_clients and sum(server.write() for server in working) > 1:
                self.both_wrote.append(self.time())

    @property
    def primary(self) -> SimulatedServer:
        return self.servers[self.log[-1].primary]

    def is_settled(self) -> bool:
        """Returns whether all servers have the data of the primary, apart from the latest writes."""
        group = self.log[-1]
        if not group.is_serving or self.closed or not all(each.works for each in self.processes):
            return False
        source = (self.primary.run_id, self.primary.history)
        return not self.primary.follows and all(
            each.works
            and group.synced.get(each.address) == each.run_id
            and (each is self.primary or each.source == source)
            for each in self.servers.values()
        )

    async def until(self, condition: Callable[[], object], seconds: float = 60.0) -> bool:
        """Waits until `condition()` is true. Returns False if the time has passed first."""
        end = self.time() + seconds
        while not condition() and self.time() < end:
            await asyncio.sleep(TICK)
        return bool(condition())

    async def settle(self) -> None:
        assert await self.until(self.is_settled), "the group does not settle"

    def switch(self, heir: SimulatedServer) -> None:
        """Begins a planned switch."""
        self.tasks.append(self.loop.create_task(self.processes[heir.number].depose(self.log[-1].epoch, heir.address)))
        self.tasks[-1].add_done_callback(lambda done: done.cancelled() or done.exception())

    @property
    def replicas(self) -> list[SimulatedServer]:
        return [each for each in self.servers.values() if each is not self.primary]

    def later(self, seconds: float, action: Callable[..., object], *arguments: object) -> None:
        self.loop.call_later(seconds, action, *arguments)


def simulate(
    story: Callable[[World], Awaitable[None]],
    seed: int = 0,
    servers: int = 3,
    files: str = "snapshot",
    has_replica_user: bool = False,
) -> World:
    """Runs `story` in a new world. Checks that no server had to give up a confirmed write, and returns the world."""
    loop = VirtualLoop()

    async def run() -> World:
        world = World(loop, seed, servers, files, has_replica_user)
        await story(world)
        return world

    clock = mock.patch("raftfast.valkey.governor.governor.time", SimpleNamespace(monotonic=loop.time))
    comparison = mock.patch("raftfast.valkey.governor.comparison.find_difference", find_difference)
    with clock, comparison, asyncio.Runner(loop_factory=lambda: loop) as runner:
        world = runner.run(run())
    assert not world.overwritten, f"confirmed writes were overwritten: {world.overwritten}"
    return world
