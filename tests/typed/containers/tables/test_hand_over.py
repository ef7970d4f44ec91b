"""A lock passes between the tasks of one process without a commit, and still has one holder at a time."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from node_cluster import CONFIG, error_of, until
from raftfast import Busy, Lease, LeaseLost, Node
from raftfast.testing import Cluster
from raftfast.typed.containers.tables.hand_over import HandOver


def entries_of(node: Node, name: str = "x") -> list[str]:
    return list(node._machine.access().tables.table(f"lock:{name}"))


async def in_queue(node: Node, ttl: float = 60) -> asyncio.Task[Lease]:
    """Returns a task that waits for the lock x, behind all earlier ones."""
    count = len(entries_of(node))
    task = asyncio.create_task(node.lock("x", ttl).acquire())
    await until(lambda: len(entries_of(node)) > count, "it is in the queue", lambda: [node])
    await node.barrier()
    return task


def refuse_releases(node: Node) -> Callable[[], None]:
    """Makes all removals fail until the returned function is called."""
    inner = node._machine.access().tables._inner
    submit = inner.submit_command

    def refusing(command: bytes) -> Any:
        if b":null" in command:
            raise Busy("too much is pending")
        return submit(command)

    inner.submit_command = refusing
    return lambda: setattr(inner, "submit_command", submit)


async def test_waiting_tasks_of_one_process_get_the_lock_in_order_with_few_entries(tmp_path: Path) -> None:
    async with Node(tmp_path, bus_port=0) as node:
        held = list[tuple[int, int]]()

        async def hold(number: int) -> None:
            async with node.lock("x", ttl=600) as lease:
                held.append((number, lease.token))

        first = await node.lock("x", ttl=600).acquire()
        tasks = asyncio.gather(*map(hold, range(600)))
        await until(lambda: len(entries_of(node)) == 601, "all wait", lambda: [node])
        raft = node._engine.member.raft
        before = raft.last_applied
        await first.release()
        await tasks
        assert raft.last_applied - before < 30
        assert [number for number, _ in held] == list(range(600))
        tokens = [first.token, *(token for _, token in held)]
        assert tokens == sorted(set(tokens))
        assert not entries_of(node)
        assert not node._machine.access().tables.hand_over._passed


@pytest.mark.medium
async def test_next_holder_sees_a_write_for_which_the_last_one_did_not_wait(tmp_path: Path) -> None:
    async with Cluster(3, directory=tmp_path, config=CONFIG) as cluster:
        node = (await cluster.followers())[0]
        numbers = node.dict("numbers", int)
        node._engine.member.proposals.pace.next_entry = lambda: 50  # a cancelled write that must wait is dropped

        async def add() -> None:
            async with node.lock("x", ttl=60):
                write = asyncio.ensure_future(numbers.set("n", numbers["n"] + 1))
                await asyncio.sleep(0)
                write.cancel()

        await numbers.set("n", 0)
        await asyncio.gather(*(add() for _ in range(10)))
        assert numbers["n"] == 10


@pytest.mark.medium
async def test_failed_release_frees_the_lock_only_for_the_next_in_the_queue(tmp_path: Path) -> None:
    async with Cluster(3, directory=tmp_path, config=CONFIG) as cluster:
        one, two = await cluster.followers()
        first = await one.lock("x", ttl=60).acquire()
        await two.barrier()
        second = await in_queue(one)
        await two.barrier()
        other = await in_queue(two)
        await one.barrier()
        last = await in_queue(one)
        allow_releases = refuse_releases(one)
        await first.release()
        with pytest.raises(LeaseLost):
            first.check()
        allow_releases()
        held = await second
        await two.barrier()
        assert not other.done()
        await held.release()
        held = await other
        await one.barrier()
        assert not last.done()
        await held.release()
        await (await last).release()


async def test_lock_does_not_pass_to_a_task_whose_lease_has_ended(tmp_path: Path) -> None:
    async with Node(tmp_path, bus_port=0) as node:
        first = await node.lock("x", ttl=600).acquire()
        second = await in_queue(node, ttl=60)
        awake = node._engine.lease_clock
        node._engine.lease_clock = lambda: awake() + 60
        await first.release()
        (await second).check()  # it has renewed its entry first


async def test_node_that_closes_removes_an_entry_whose_release_is_held_back(tmp_path: Path) -> None:
    async with Node(tmp_path, bus_port=0) as node:
        first = await node.lock("x", ttl=600).acquire()
        second = await in_queue(node, ttl=600)
        never = asyncio.get_running_loop().create_future()
        node._machine.access().tables.hand_over.hold_back = lambda loop: never
        releasing = asyncio.create_task(first.release())
        kept = await second
    never.set_result(None)
    await releasing
    async with Node(tmp_path, bus_port=0) as node:
        assert entries_of(node) == [kept._key]


@pytest.mark.medium
async def test_members_are_told_at_once_only_if_the_lock_passes_to_another_process(tmp_path: Path) -> None:
    async with Cluster(3, directory=tmp_path, config=CONFIG) as cluster:
        one = await cluster.leader()
        two = (await cluster.followers())[0]
        first = await one.lock("x", ttl=60).acquire()
        second = await in_queue(one)
        await two.barrier()
        other = await in_queue(two)
        await one.barrier()
        announced = list[None]()
        one._machine.machine.announce = lambda: announced.append(None)
        await first.release()
        assert not announced
        await (await second).release()
        assert announced
        await other


def test_holder_is_the_first_entry_that_is_not_passed() -> None:
    rng = random.Random(1)
    hand_over = HandOver()
    table = dict[str, None]()
    passed = set[str]()
    for number in range(5000):
        step = rng.random()
        holder = next((key for key in table if key not in passed), None)
        assert hand_over.holder("x", table) == holder
        if step < 0.45 or holder is None:
            table[str(number)] = None
        elif step < 0.75:
            key = rng.choice((holder, holder, rng.choice(list(table))))
            passed.add(key)
            hand_over.add("x", key)
        else:
            key = rng.choice(list(table)[:5])
            del table[key]
            hand_over.discard("x", key)


async def test_short_lease_is_renewed_although_a_long_one_began_before_it(tmp_path: Path) -> None:
    async with Node(tmp_path, bus_port=0) as node, node.lock("long", ttl=6000):
        tables = node._machine.access().tables
        now = tables.clock()
        tables.clock = lambda: now  # the entry must not expire if the machine stalls before the renewal
        lease = await node.lock("x", ttl=0.6).acquire()
        table = tables.table("lock:x")
        key = lease._key
        await until(lambda: key in table and table[key].rev > lease.token, "it is renewed", lambda: [node])


@pytest.mark.parametrize("is_cancelled_too", [False, True])
async def test_lost_lease_leaves_the_cancellation_of_others_alone(tmp_path: Path, is_cancelled_too: bool) -> None:
    async with Node(tmp_path, bus_port=0) as node:

        async def hold() -> None:
            task = asyncio.current_task()
            async with node.lock("x", ttl=600) as lease:
                await node._machine.access().tables.write("lock:x", {}, {lease._key: None}, 0.0)
                assert not await lease.renew()
                with suppress(asyncio.CancelledError):
                    await asyncio.Event().wait()
                if is_cancelled_too:
                    task.cancel()
                raise asyncio.CancelledError

        task = asyncio.create_task(hold())
        await asyncio.wait([task])
        assert task.cancelled() if is_cancelled_too else isinstance(await error_of(task), LeaseLost)
        assert task.cancelling() == is_cancelled_too


async def test_body_takes_no_further_step_if_the_process_has_hung_beyond_a_young_lease(tmp_path: Path) -> None:
    async with Node(tmp_path, bus_port=0) as node:
        steps = []

        async def hold() -> None:
            loop = asyncio.get_running_loop()
            woken = loop.create_future()
            began = loop.time()
            async with node.lock("x", ttl=0.3):
                loop.call_at(began, lambda: woken.done() or woken.set_result(None))  # the first of all timers
                time.sleep(0.3)
                await woken
                steps.append("too late")

        assert isinstance(await error_of(asyncio.create_task(hold())), LeaseLost)
        assert not steps
