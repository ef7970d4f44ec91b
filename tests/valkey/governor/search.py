"""Searches the decisions of a governed group for lost writes, with simulated servers.

    python tests/valkey/governor/search.py --minutes 10

A *strike* begins a switch, and causes one more fault right after its n-th step, which is a decision or an order. The
search goes through all strikes in an order that the seed defines. A *storm* causes random faults at random times. In a
*return*, replicas come back, confirm a write, and fail together with the primary.

No server may have to give up a confirmed write, or one that it has received as a replica, and none may be left with a
confirmed write that the primary lacks. The group must recover by itself if the servers have equal data, and from the
crash of one server, unless that was alone or has an append-only file which is not synced at each write. Otherwise it
may ask for an operator, who then does what the log says.

With an odd seed, the servers have the user for replicas of docs/valkey/failover.md, and an operator promotes any
server by hand at any time. With an even seed, the operator spares a restarted server while replicas still follow it.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import logging
import random
import re
import time
from collections import Counter
from functools import partial
from typing import NamedTuple

from simulated_group import World, simulate
from simulated_server import SimulatedServer

from raftfast.valkey.governor.advice import concerns

SIZES = (2, 3, 5)
FILES = ("nothing", "snapshot", "everysec", "always")
CAUSES = ("switch", "kill", "restart", "cut", "freeze", "disk", "crash all")
FAULTS = ("kill", "restart", "crash all", "cut", "freeze", "hang", "stop", "separate", "promote", "disk")
ABSENCES = ("kill", "cut", "freeze")
MAX_STEPS = 14


class Faults:
    """Causes faults that end by themselves, and repairs the group as an operator would."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.killed = 0
        self.over_at = 0.0
        self.outcomes: Counter[str] = Counter()
        for server in world.servers.values():
            server.lag = world.chance.choice((0.0, 0.0, 0.3))
            server.load_seconds = world.chance.choice((0.0, 0.0, 2.0))
        if len(world.servers) > 2 and world.chance.random() < 0.2:
            list(world.servers.values())[-1].priority = 0

    def cause(self, fault: str, server: SimulatedServer, seconds: float = 0.0) -> None:
        """Causes a fault that lasts for `seconds`, or else for a random time."""
        world = self.world
        if not seconds and fault != "restart":
            seconds = world.chance.choice((0.1, 0.5, 1, 2, 4, 8, 12))
        self.over_at = max(self.over_at, world.time() + seconds)
        process = world.processes[server.number]
        match fault:
            case "kill" | "restart" if server.is_alive:
                self.killed += 1
                server.kill()
                world.later(seconds, server.start)
            case "crash all":
                for each in world.servers.values():
                    self.cause("kill", each)
            case "hang":
                self._set(process, "hangs", seconds)
            case "freeze":
                self._set(server, "is_frozen", seconds)
                if world.chance.random() < 0.5:
                    self._set(process, "hangs", seconds)
            case "cut":
                self._separate(server.number, [each.number for each in world.processes], seconds)
            case "separate":
                self._separate(server.number, [world.chance.choice(world.processes).number], seconds)
            case "stop" if process.running is not None:
                process.stop()
                world.later(seconds, process.start)
            case "promote" if server.works and (world.has_replica_user or not self._is_restarted_primary(server)):
                self.outcomes["promoted by hand"] += 1
                self.outcomes["a restarted primary was promoted by hand"] += self._is_restarted_primary(server)
                server.obey(("REPLICAOF", "NO", "ONE"))
            case "disk":
                self._set(server, "cannot_save", seconds)
            case "switch":
                world.switch(world.chance.choice(world.replicas))

    def _is_restarted_primary(self, server: SimulatedServer) -> bool:
        """Returns whether replicas still follow a server that has restarted."""
        is_followed = any(each.follows == server.address for each in self.world.servers.values())
        return is_followed and server.run_id not in self.world.log[-1].synced.values()

    def _set(self, target: object, flag: str, seconds: float) -> None:
        setattr(target, flag, True)
        self.world.later(seconds, setattr, target, flag, False)

    def _separate(self, one: int, others: list[int], seconds: float) -> None:
        pairs = [frozenset((one, other)) for other in others if other != one]
        self.world.closed.update(pairs)
        self.world.later(seconds, self.world.closed.difference_update, pairs)

    async def recover(self) -> None:
        """Waits until the group is whole again, and checks its data."""
        world = self.world
        while world.time() < self.over_at:
            await asyncio.sleep(self.over_at - world.time() + 0.01)
        for _ in range(3):
            if await world.until(world.is_settled, 15):
                break
            await self._operate()
        await world.settle()
        assert not world.overwritten, f"confirmed writes were overwritten: {world.overwritten}"
        if self.killed <= 1:
            assert world.confirmed <= world.primary.writes, "a confirmed write is lost"
        world.confirmed &= world.primary.writes
        self.killed = 0

    async def _operate(self) -> None:
        world = self.world
        governor = world.processes[world.leader].governor
        advice = " ".join(concerns(world.log[-1], governor.reports, world.log[-1].members))
        if choice := re.search("a choice between (.*): any", advice):
            is_exposed = world.appendfsync == "everysec" or len(world.log[-1].synced) == 1
            assert self.killed > 1 or (self.killed and is_exposed), advice
            rivals = [server for address, server in world.servers.items() if address in choice[1]]
            assert any(each.writes != rivals[0].writes for each in rivals), "the servers have equal data"
            self.outcomes["an operator chose the data"] += 1
            precious = world.confirmed.union(*(each.received for each in world.servers.values()))
            await governor.promote(max(rivals, key=lambda each: len(each.writes & precious)).address)
        for server in world.replicas:
            if f"{server.address} is kept apart" in advice:
                self.outcomes["a server was kept apart"] += 1
                assert server.writes & world.confirmed <= world.primary.writes, "the primary lacks a confirmed write"
                server.received.clear()
                server.obey(("REPLICAOF", *world.primary.address.split(":")))


class Strike(NamedTuple):
    servers: int
    files: str
    cause: str
    """Why the primary changes."""
    step: int
    fault: str
    target: int
    """The server that the fault hits: 0 is the old primary, 1 the latest one, and the others are the rest."""


def strikes(seed: int) -> list[Strike]:
    """Returns all strikes, shuffled."""
    every = itertools.product(SIZES, FILES, CAUSES, range(1, MAX_STEPS + 1), FAULTS, range(3))
    found = [strike for strike in map(Strike._make, every) if strike.target < strike.servers]
    random.Random(seed).shuffle(found)
    return found


def run_strike(strike: Strike, seed: int) -> Counter[str]:
    """Runs one strike. Raises AssertionError if the group breaks a promise. Returns what was remarkable."""
    outcomes: Counter[str] = Counter()

    async def story(world: World) -> None:
        faults = Faults(world)
        faults.outcomes = outcomes
        await world.settle()
        await asyncio.sleep(1 + world.chance.random())
        old = world.primary
        steps = itertools.count(1)

        def on_step() -> None:
            if next(steps) == strike.step:
                others = [each for each in world.replicas if each is not old]
                new = world.primary if world.primary is not old else world.chance.choice(others)
                faults.cause(strike.fault, (old, new, world.chance.choice(others or [new]))[strike.target])
                outcomes["struck"] += 1

        world.on_step = on_step
        faults.cause(strike.cause, old)
        await asyncio.sleep(1)
        await world.until(lambda: world.time() > faults.over_at and world.is_settled(), 25)
        world.on_step = lambda: None
        await faults.recover()

    world = simulate(story, seed, strike.servers, strike.files, has_replica_user=seed % 2 == 1)
    assert "promoted by hand" in outcomes or len(world.both_wrote) < 25, "two servers took writes for over a second"
    return outcomes


def run_storm(servers: int, files: str, seed: int, rounds: int = 4) -> Counter[str]:
    """Runs rounds of up to five overlapping faults. Raises and returns what `run_strike` does."""
    outcomes: Counter[str] = Counter()

    async def story(world: World) -> None:
        faults = Faults(world)
        faults.outcomes = outcomes
        chance = world.chance
        await world.settle()
        for _ in range(rounds):
            for _ in range(chance.randint(1, 5)):
                await asyncio.sleep(chance.choice((0.0, 0.1, 0.3, 1.0, 3.0)) * chance.random())
                server = world.primary if chance.random() < 0.5 else chance.choice(list(world.servers.values()))
                faults.cause(chance.choice((*FAULTS, "switch")), server)
            await asyncio.sleep(1)
            await faults.recover()
        assert await world.until(lambda: world.confirmed)

    world = simulate(story, seed, servers, files, has_replica_user=seed % 2 == 1)
    assert "promoted by hand" in outcomes or len(world.both_wrote) < 25, "two servers took writes for over a second"
    return outcomes


def run_return(servers: int, files: str, seed: int) -> Counter[str]:
    """Runs one return. Raises and returns what `run_strike` does."""
    outcomes: Counter[str] = Counter()

    async def story(world: World) -> None:
        faults = Faults(world)
        faults.outcomes = outcomes
        chance = world.chance
        await world.settle()
        returning = chance.sample(world.replicas, servers // 2)
        for server in returning:
            faults.cause(chance.choice(ABSENCES), server, 8)
        await asyncio.sleep(6)
        for server in world.replicas:
            server.lag = 0.0 if server in returning else 1.0
        await asyncio.sleep(2)
        before = world.written
        await world.until(lambda: max(world.confirmed, default=0) > before, 10)
        await asyncio.sleep(chance.choice((0.0, 0.0, 0.3)) * chance.random())
        outcomes["struck before a replica counted"] += len(world.log[-1].synced) < servers
        faults.cause(chance.choice(("kill", "kill", *ABSENCES)), world.primary)
        for server in returning:
            faults.cause(chance.choice(ABSENCES), server, chance.choice((2, 8)))
        await faults.recover()

    simulate(story, seed, servers, files, has_replica_user=seed % 2 == 1)
    return outcomes


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--minutes", type=float, default=2, help="end after this time, even if strikes are left")
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    logging.disable()
    outcomes: Counter[str] = Counter()
    end = time.monotonic() + 60 * arguments.minutes
    for number, strike in enumerate(strikes(arguments.seed)):
        if time.monotonic() > end:
            break
        seed = arguments.seed * 100_000 + number
        runs = [partial(run_strike, strike, seed)]
        if number % 3 == 0:
            runs += [partial(run, strike.servers, strike.files, seed) for run in (run_storm, run_return)]
        for run in runs:
            try:
                outcomes += run()
                outcomes["passed"] += 1
            except AssertionError as error:
                outcomes["FAILED"] += 1
                print(f"{run.func.__name__}{run.args}: {str(error)[:200]}", flush=True)
    print(dict(outcomes))
    return int("FAILED" in outcomes)


if __name__ == "__main__":
    raise SystemExit(main())
