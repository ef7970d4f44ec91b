"""A call from another event loop raises RuntimeError before it has any effect, and the node goes on."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

import raftfast
from node_cluster import HOST, Journal
from raftfast import Node

pytestmark = pytest.mark.medium

Call = Callable[[], Awaitable[object]]


class Tickets(raftfast.State):
    sold: int = 0

    @raftfast.command
    def sell(self) -> None:
        self.sold += 1


def on_new_loop(call: Call) -> object:
    async def main() -> object:
        return await call()

    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        return runner.run(main())


async def inside(block: Any) -> None:
    async with block:
        pytest.fail("the body has run")


async def assert_refused(node: Node[Any], calls: dict[str, Call]) -> None:
    """Makes each call from a thread, while the node's loop waits for that thread, so that no answer can come early."""

    def facts() -> object:
        return node.node_id, node._member().raft.last_applied, node._running().driver.storage.stored_state.app

    errors = {}

    def call_all() -> None:
        for name, call in calls.items():
            try:
                errors[name] = repr(on_new_loop(call))
            except RuntimeError as error:
                errors[name] = "refused" if "raftfast.blocking" in str(error) else str(error)

    await node.barrier()
    before = facts()
    thread = threading.Thread(target=call_all, daemon=True)
    thread.start()
    thread.join(30)
    for _ in range(3):
        await node.barrier()
    assert errors == dict.fromkeys(calls, "refused")
    assert facts() == before


@pytest.mark.both_loops
async def test_calls_of_typed_state(tmp_path: Path) -> None:
    async with Node(tmp_path, host=HOST, bus_port=0, state=Tickets()) as node:
        ages, jobs = node.dict("ages", int), node.queue("jobs", int)
        ids = [await jobs.put(item) for item in range(2)]
        job = await jobs.claim(60)
        lease = await node.lock("held", 60).acquire()
        calls = {
            "command": node.state.sell,
            "call_many": lambda: node.call_many([Tickets.sell.call()] * 2),
            "set": lambda: ages.set("ann", 1),
            "set_many": lambda: ages.set_many({"ann": 1, "bob": 2}),
            "add": node.counter("runs").add,
            "add to a set": lambda: node.set("names", str).add("ann"),
            "put": lambda: jobs.put(2),
            "cancel": lambda: jobs.cancel(ids[1]),
            "get": jobs.get,
            "take": lambda: inside(jobs.take()),
            "finish": job.finish,
            "fail": lambda: job.finish(ValueError()),
            "block of a job": lambda: inside(job),
            "lock": lambda: inside(node.lock("free")),
            "try_acquire": node.lock("free").try_acquire,
            "singleton": lambda: node.singleton("work", inside),
            "renew": lease.renew,
            "release": lease.release,
            "block of a lease": lambda: inside(lease),
        }
        await assert_refused(node, calls)
        lease.check()
        job.check()
        await job.finish()
        await lease.release()
        assert await jobs.get() == 1
        assert await node.lock("free").try_acquire() is not None


@pytest.mark.both_loops
async def test_raw_commands_and_changes_of_the_cluster(tmp_path: Path) -> None:
    async with Node(tmp_path, host=HOST, bus_port=0, state_machine=Journal()) as node, node.session() as session:
        await node.propose(b"first")
        calls = {
            "submit": lambda: node.submit(b"x"),
            "propose": lambda: node.propose(b"x"),
            "with a timeout": lambda: node.propose(b"x", timeout=5),
            "with wait": lambda: node.propose(b"x", wait=True),
            "propose_many": lambda: node.propose_many([b"x"]),
            "new session": lambda: inside(node.session()),
            "in a session": lambda: session.propose(b"x"),
            "many in a session": lambda: session.propose_many([b"x", b"y"]),
            "add_slots": lambda: node.valkey.add_slots([1]),
            "announce": lambda: node.valkey.announce(hostname="other"),
            "meet": lambda: node.meet(HOST, 1, node.bus_port),
            "forget": lambda: node.forget("0" * 40),
            "transfer_leadership": node.transfer_leadership,
            "compact": node.compact,
            "reset": node.reset,
            "close": node.close,
            "abort": node.abort,
        }
        await assert_refused(node, calls)
        await session.propose(b"last")


async def test_node_goes_on_after_the_debug_mode_of_asyncio_has_refused_a_read(tmp_path: Path) -> None:
    async with Node(tmp_path, host=HOST, bus_port=0) as node:
        while node._running().driver._scheduled:
            await asyncio.sleep(0)
        asyncio.get_running_loop().set_debug(True)
        thread = threading.Thread(target=pytest.raises, args=(RuntimeError, on_new_loop, node.barrier))
        thread.start()
        thread.join()
        asyncio.get_running_loop().set_debug(False)
        assert not node._running().driver._scheduled
        assert await node.counter("runs").add() == 1


def test_thread_that_has_started_the_node_is_refused_while_the_loop_rests_or_runs_elsewhere(
    new_loop: Callable[[], asyncio.AbstractEventLoop], tmp_path: Path
) -> None:
    loop = new_loop()
    node = Node(tmp_path, host=HOST, bus_port=0)
    loop.run_until_complete(node.start())
    runs = node.counter("runs")
    with pytest.raises(RuntimeError, match="no effect"):
        on_new_loop(runs.add)

    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    asyncio.run_coroutine_threadsafe(asyncio.sleep(0), loop).result()
    with pytest.raises(RuntimeError, match="no effect"):
        on_new_loop(runs.add)
    assert asyncio.run_coroutine_threadsafe(runs.add(), loop).result() == 1
    asyncio.run_coroutine_threadsafe(node.close(), loop).result()
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.close()


def test_calls_that_propose_nothing_work_on_another_loop_and_submit_works_on_none(tmp_path: Path) -> None:
    async def without_waiting() -> None:
        assert await node.propose_many([]) == []
        assert node.publish("news", b"") == 0
        with pytest.raises(RuntimeError, match="no effect"):
            node.submit(b"from another loop")

    loop = asyncio.new_event_loop()
    journal = Journal()
    node = Node(tmp_path, host=HOST, bus_port=0, state_machine=journal)
    loop.run_until_complete(node.start())
    on_new_loop(without_waiting)
    loop.run_until_complete(node.submit(b"from no loop"))
    loop.run_until_complete(node.close())
    loop.close()
    assert journal.commands == [b"from no loop"]


def test_lease_of_a_closed_node_can_be_released_on_another_loop(tmp_path: Path) -> None:
    async def lease_of_closed_node() -> raftfast.Lease:
        async with Node(tmp_path, host=HOST, bus_port=0) as node:
            return await node.lock("report").acquire()

    assert on_new_loop(on_new_loop(lease_of_closed_node).release) is None
