"""A change wakes only the tasks that it concerns, and a watch lets other tasks run."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from raftfast import Node, NodeClosed
from raftfast.typed.containers.tables.watchers import Watcher


@pytest.fixture
def notified(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The key of each notification that a watcher gets."""
    keys = []
    changed = Watcher.changed

    def record(watcher: Watcher, key: str) -> None:
        keys.append(key)
        changed(watcher, key)

    monkeypatch.setattr(Watcher, "changed", record)
    return keys


async def test_write_reaches_only_the_watches_of_its_prefixes(tmp_path: Path, notified: list[str]) -> None:
    async with Node(tmp_path, bus_port=0) as node:
        inbox = node.dict("inbox", int)
        prefixes = ["", "user-1", "user-1/a", "user-1/ab", *(f"user-{number}/" for number in range(100))]
        waits = {prefix: asyncio.ensure_future(anext(inbox.watch(prefix), None)) for prefix in prefixes}
        await node.barrier()
        await inbox.set("user-1/a", 1)
        await node.barrier()
        assert [prefix for prefix, wait in waits.items() if wait.done()] == ["", "user-1", "user-1/a", "user-1/"]
        assert len(notified) == 4
    await asyncio.wait(waits.values())


async def test_release_of_a_lock_wakes_only_the_next_waiter(tmp_path: Path, notified: list[str]) -> None:
    async with Node(tmp_path, bus_port=0) as node:
        node._engine.member.proposals.pace.next_entry = lambda: 50  # all join before the first one leaves
        order = []

        async def hold(number: int) -> None:
            async with node.lock("x", ttl=1000):
                order.append(number)
                await asyncio.sleep(0)

        await asyncio.gather(*map(hold, range(50)))
        assert order == list(range(50))
        assert len(notified) == 49


async def test_waiters_of_a_closed_node_do_not_hold_up_a_lock(tmp_path: Path) -> None:
    async with Node(tmp_path, bus_port=0) as node:
        lock = node.lock("x", ttl=1000)
        lease = await lock.acquire()
        waiting = asyncio.gather(lock.acquire(), lock.acquire(), return_exceptions=True)
        await asyncio.gather(node.counter("barrier").add())
    assert [type(error) for error in await waiting] == [NodeClosed, NodeClosed]
    async with Node(tmp_path, bus_port=0) as node:
        assert list(node._machine.access().tables.table("lock:x")) == [lease._key]


@pytest.mark.parametrize(("prefix", "least"), [("", 10), ("19999", 3)])
async def test_watch_lets_other_tasks_run_while_it_reads_existing_keys(tmp_path: Path, prefix: str, least: int) -> None:
    async with Node(tmp_path, bus_port=0) as node:
        numbers = node.dict("numbers", int)
        await numbers.set_many({str(number): number for number in range(20_000)})

        async def watch() -> None:
            async for change in numbers.watch(prefix):
                if change.value == 19_999:
                    return

        watching = asyncio.create_task(watch())
        turns = 0
        while not watching.done():
            await asyncio.sleep(0)
            turns += 1
        assert turns >= least


@pytest.mark.medium
@pytest.mark.parametrize("ending", ["deletion", "expiry", "snapshot"])
async def test_unread_watch_forgets_keys_that_came_and_went(tmp_path: Path, ending: str) -> None:
    async with Node(tmp_path, bus_port=0) as node:
        numbers = node.dict("numbers", int)
        await numbers.set("told", 1)
        watch = numbers.watch()
        await anext(watch)
        snapshot = list(numbers._tables.snapshot())
        passing = {str(number): number for number in range(3000)}
        await numbers.set_many(passing, ttl=0.01 if ending == "expiry" else None)
        if ending == "deletion":
            await numbers.delete_many(passing)
        elif ending == "snapshot":
            numbers._tables.restore(snapshot)
        await node.wait_for(lambda: len(numbers) == 1)
        assert len(watch._watcher._keys) <= 1000
        await numbers.set("told", 2)
        await numbers.delete("told")
        await numbers.set("7", 1)
        await numbers.add("7")
        changes = [await anext(watch), await anext(watch)]
        assert [(each.key, each.value, each.old) for each in changes] == [("told", None, 1), ("7", 2, None)]


@pytest.mark.medium
async def test_burst_is_reported_in_the_order_of_the_first_changes(tmp_path: Path) -> None:
    async with Node(tmp_path, bus_port=0) as node:
        numbers = node.dict("numbers", int)
        await numbers.set("told", 1)
        watch = numbers.watch()
        await anext(watch)
        await numbers.set_many({"a": 1, "b": 1})
        await numbers.delete("a")
        await numbers.set("a", 2)
        assert [(await anext(watch)).key for _ in range(2)] == ["a", "b"]
