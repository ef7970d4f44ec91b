"""A model of a Valkey server: how it copies data, confirms it, names its histories and starts from its files."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, NamedTuple

from raftfast.valkey.governor.orders import Order
from raftfast.valkey.governor.reports import MAX_LAG, NOWHERE, ServerInfo

if TYPE_CHECKING:
    from simulated_group import World

PING = 0
"""An item of the replication stream that is no write."""


class Snapshot(NamedTuple):
    writes: frozenset[int]
    history: str
    """Empty if the server had no replication stream."""
    offset: int


class SimulatedServer:
    """A server whose data is a set of numbers. Each write or ping moves its offset by one."""

    def __init__(self, world: World, number: int) -> None:
        self.world = world
        self.number = number
        self.address = f"10.0.0.{number}:6379"
        self.is_frozen = False
        self.priority = 100
        self.lag = 0.0
        """Seconds for which data from the primary is on its way."""
        self.load_seconds = 0.0
        self.snapshot: Snapshot | None = None
        self.start()

    # -- starting and ending -------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Starts with the data in its files."""
        self.run_id = self.world.name("run")
        self.is_alive = True
        self.cannot_save = False
        self.follows = NOWHERE
        writes, history, self.offset = self.snapshot or (frozenset(), "", 0)
        self.writes = set(writes)
        self.received = set[int]()
        """The writes that it has received as a replica since it started. It may have confirmed any of them."""
        self.history = history or self.world.name("history")
        self.parent = ""
        self.fork = 0
        self.backlog: dict[int, int] | None = {} if history else None
        """The recent items of the stream, by the offset before each. None if the server has no stream."""
        self.loaded_at = self.world.time() + (self.load_seconds if writes else 0.0)
        self.settings = {"min-replicas-to-write": "0", "min-replicas-max-lag": "10", "repl-ping-replica-period": "10"}
        self.acks: dict[str, tuple[float, int]] = {}
        """When each replica last confirmed data, and its offset."""
        self.settings["masteruser"] = "raftfast-replica" if self.world.has_replica_user else ""
        self.accepts_replicas = not self.world.has_replica_user
        self.good = 0
        self.paused_until = 0.0
        self.unconfirmed: dict[int, int] = {}
        self._unlink()

    def kill(self) -> None:
        """Ends the server. An append-only file has no history, and may lack the last writes unless each is synced."""
        self.is_alive = False
        if self.world.appendfsync:
            is_synced = self.world.appendfsync == "always" or not self.world.has_clients
            lost = 0 if is_synced else self.world.chance.choice((0, 0, 5))
            self.snapshot = Snapshot(frozenset(sorted(self.writes)[: len(self.writes) - lost]), "", 0)

    def save(self) -> None:
        has_stream = self.backlog is not None
        self.snapshot = Snapshot(frozenset(self.writes), self.history if has_stream else "", self.offset * has_stream)

    @property
    def works(self) -> bool:
        return self.is_alive and not self.is_frozen and not self.is_loading

    @property
    def is_loading(self) -> bool:
        return self.world.time() < self.loaded_at

    # -- what its process sees -----------------------------------------------------------------------------------------

    def describe(self) -> ServerInfo:
        if self.is_loading:
            return ServerInfo(self.run_id, self.follows, history=f"loading {self.run_id}", is_loading=True)
        return ServerInfo(
            self.run_id,
            self.follows,
            is_linked=self.source is not None and int(self.world.time()) - int(self.last_io) <= 1,
            history=self.history,
            offset=self.offset,
            keys=len(self.writes),
            replicas=self.count_replicas(),
            settings=dict(self.settings),
            parent=self.parent,
            fork=self.fork,
            cannot_save=self.cannot_save,
            priority=self.priority,
            has_log=bool(self.world.appendfsync),
            syncs_each_write=self.world.appendfsync == "always",
        )

    def obey(self, order: Order) -> None:
        match order:
            case ("CONFIG", "SET", name, value):
                self.settings[name] = value
            case ("REPLICAOF", "NO", "ONE") if self.follows:
                self._follow("")
                self._continue_as(self.world.name("history"))
            case ("REPLICAOF", host, port) if host != "NO" and self.follows != f"{host}:{port}":
                self._follow(f"{host}:{port}")
            case ("CLIENT", "PAUSE", milliseconds, "WRITE"):
                self.paused_until = self.world.time() + int(milliseconds) / 1000
            case ("ACL", "SETUSER", name, "on") if name == self.settings["masteruser"]:
                self.accepts_replicas = True
            case ("CLIENT", "UNPAUSE"):
                self.paused_until = 0.0

    def _follow(self, address: str) -> None:
        old = self.world.servers.get(self.follows)
        if old is not None and self.world.is_open(self.number, old.number):
            old.acks.pop(self.address, None)
            old.good = old.count_replicas()
        self.follows = address
        self.acks.clear()
        self.good = 0
        self.unconfirmed.clear()
        self._unlink()

    def _continue_as(self, history: str) -> None:
        self.parent = self.history
        self.fork = self.offset
        self.history = history

    # -- as a primary --------------------------------------------------------------------------------------------------

    def count_replicas(self) -> int:
        return sum(int(self.world.time()) - int(at) <= MAX_LAG for at, _ in self.acks.values())

    def on_second(self) -> None:
        self.good = self.count_replicas()
        if self.acks and int(self.world.time()) % int(self.settings["repl-ping-replica-period"]) == 0:
            self._append(PING)

    def write(self) -> bool:
        """Takes a write if the server would. Returns whether it did."""
        if self.follows or self.cannot_save or self.good < int(self.settings["min-replicas-to-write"]):
            return False
        if self.world.time() < self.paused_until:
            return False
        self.world.written += 1
        self._append(self.world.written)
        if self.backlog is not None:
            self.unconfirmed[self.world.written] = self.offset
        return True

    def _append(self, item: int) -> None:
        if item != PING:
            self.writes.add(item)
        if self.backlog is not None:
            self.backlog[self.offset] = item
            self.offset += 1

    def _on_ack(self, replica: SimulatedServer) -> None:
        self.acks[replica.address] = (self.world.time(), replica.offset)
        for number, offset in list(self.unconfirmed.items()):
            if sum(offset <= reached for _, reached in self.acks.values()) < len(self.world.servers) // 2:
                break
            self.world.confirmed.add(number)
            del self.unconfirmed[number]

    # -- as a replica --------------------------------------------------------------------------------------------------

    def _unlink(self) -> None:
        self.source: tuple[str, str] | None = None
        """The run id and history of the primary to which the link is up."""
        self.links_at: float | None = None
        self.last_io = 0.0
        self.on_the_way: deque[tuple[float, int]] = deque()
        """When the replica will have reached which offset."""

    def copy(self) -> None:
        """Copies data from the primary for one tick, and confirms it."""
        chance = self.world.chance
        now = self.world.time()
        primary = self.world.servers.get(self.follows)
        if primary is None or not primary.is_alive or primary.follows or not primary.accepts_replicas:
            self._unlink()
            return
        if not primary.works or not self.world.is_open(self.number, primary.number):
            return
        if self.source != (primary.run_id, primary.history):
            if self.links_at is None:
                self._unlink()
                self.links_at = now + chance.choice((0.0, 0.0, 0.2, 1.0))
            if now >= self.links_at:
                self._link(primary)
            return
        self.on_the_way.append((now + self.lag + chance.choice((0.0, 0.0, 0.1)), primary.offset))
        while self.on_the_way and self.on_the_way[0][0] <= now and now >= self.paused_until:
            _, offset = self.on_the_way.popleft()
            assert primary.backlog is not None
            while self.offset < offset:
                self.received.add(primary.backlog[self.offset])
                self._append(primary.backlog[self.offset])
                self.last_io = now
        if chance.random() < 0.7:
            primary._on_ack(self)

    def _link(self, primary: SimulatedServer) -> None:
        limit = {primary.parent: primary.fork, primary.history: primary.offset}.get(self.history, -1)
        is_in_backlog = primary.backlog is not None and (
            self.offset == primary.offset or self.offset in primary.backlog
        )
        if self.backlog is not None and is_in_backlog and self.offset <= limit:
            assert self.writes <= primary.writes, "the same history has different data"
            if self.history != primary.history:
                self._continue_as(primary.history)
            primary.acks[self.address] = (self.world.time(), 0)
            primary.good = primary.count_replicas()
        else:
            self._copy_all(primary)
        self.source = (primary.run_id, primary.history)
        self.links_at = None
        self.last_io = self.world.time()

    def _copy_all(self, primary: SimulatedServer) -> None:
        if primary.backlog is None:
            primary.backlog = {}
            primary.history = self.world.name("history")
            primary.parent = ""
            primary.fork = 0
        self.world.on_overwrite(self, self.writes - primary.writes)
        self.writes = set(primary.writes)
        self.history = primary.history
        self.offset = primary.offset
        self.parent = ""
        self.fork = 0
        self.backlog = {}
        self.loaded_at = self.world.time() + self.load_seconds
        if self.world.has_snapshots:
            self.save()
