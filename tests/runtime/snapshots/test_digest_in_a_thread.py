"""A thread may take the steps of a digest, and a digest that is interrupted or left alone holds up nothing."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftfast import Config, Node
from raftfast.node.state_digest import digest_steps
from raftfast.testing import Cluster
from wiring import Commands, Host, Wiring

QUICK = Config(node_timeout=0.1)


class Copying(Commands):
    """Notes the threads that call `snapshot`, and those that read its result."""

    snapshot_is_copy = True

    def __init__(self) -> None:
        super().__init__()
        self.callers: set[int] = set()
        self.readers: set[int] = set()
        self.before_piece: Callable[[], object] = lambda: None

    def snapshot(self) -> Iterator[bytes]:
        self.callers.add(threading.get_ident())
        return self.rows(list(self.applied))

    def rows(self, commands: list[bytes]) -> Iterator[bytes]:
        for command in commands:
            self.readers.add(threading.get_ident())
            self.before_piece()
            yield command + b"\n"


class Yielding(Copying):
    def snapshot(self) -> Iterator[bytes]:
        yield from self.rows(self.applied)


def lone_member(machine: type[Copying] = Copying) -> tuple[Host, str]:
    """Returns a member with some commands, and its digest."""
    world = Wiring("a", machine=machine)
    world.run(0.1)
    for command in (b"1", b"2", b"3", b"4", b"5"):
        world.done(world["a"].propose(command))
    *_, expected = digest_steps(world["a"].member)
    world["a"].machine.readers.clear()
    return world["a"], expected


def interrupt() -> None:
    raise SystemExit


def test_node_leaves_the_steps_to_a_thread_until_that_pauses() -> None:
    host, expected = lone_member()
    steps = digest_steps(host.member)
    with ThreadPoolExecutor(1) as thread:
        for _ in range(3):
            host.wiring.run(0.3 * host.member.config.node_timeout)
            thread.submit(next, steps).result()
        assert threading.get_ident() not in host.machine.readers
        host.wiring.run(host.member.config.node_timeout)
        assert not host.member.snapshot_calls.is_busy
        assert thread.submit(list, steps).result() == [expected]


def test_node_neither_waits_nor_spins_while_a_thread_reads_a_piece() -> None:
    host, expected = lone_member()
    is_reading = threading.Event()
    may_go_on = threading.Event()
    waits: list[bool] = []
    host.machine.before_piece = lambda: (is_reading.set(), waits.append(may_go_on.wait(10)))
    with ThreadPoolExecutor(1) as thread:
        reading = thread.submit(list, digest_steps(host.member))
        is_reading.wait()
        host.wiring.run(3 * host.member.config.node_timeout)  # raises if the node asks for turns without end
        may_go_on.set()
        assert reading.result()[-1] == expected
    assert all(waits)


@pytest.mark.medium
async def test_second_digest_gives_up_on_a_piece_that_waits_for_the_loop(tmp_path: Path) -> None:
    machine = Copying()
    loop = asyncio.get_running_loop()
    async with Node(tmp_path, state_machine=machine, config=Config(node_timeout=1)) as node:
        await node.propose_many([b"1", b"2"])
        expected = node.state_digest()
        is_reading = threading.Event()

        def wait_for_loop() -> None:
            machine.before_piece = lambda: None
            answer = asyncio.run_coroutine_threadsafe(asyncio.sleep(0), loop)
            is_reading.set()
            answer.result(10)

        machine.before_piece = wait_for_loop
        reading = loop.run_in_executor(None, list, node.digest_steps())
        is_reading.wait()
        assert node.state_digest() == expected
        assert (await reading)[-1] == expected


async def test_digests_in_several_threads_call_snapshot_on_the_loop(tmp_path: Path) -> None:
    machine = Copying()
    async with Node(tmp_path, state_machine=machine, config=Config(node_timeout=30)) as node:
        await node.propose_many([b"%d" % number for number in range(200)])
        expected = node.state_digest()
        found = await asyncio.gather(*(asyncio.to_thread(list, node.digest_steps()) for _ in range(4)))
        assert [steps[-1] for steps in found] == [expected] * 4
        assert machine.callers == {threading.get_ident()}


@pytest.mark.medium
async def test_thread_waits_for_a_slow_snapshot_that_the_loop_has_begun(tmp_path: Path) -> None:
    class Slow(Copying):
        seconds = 0.0

        def snapshot(self) -> Iterator[bytes]:
            time.sleep(self.seconds)
            return super().snapshot()

    machine = Slow()
    async with Node(tmp_path, state_machine=machine, config=Config(node_timeout=0.5)) as node:
        await node.propose(b"1")
        first = node.digest_steps()
        second = node.digest_steps()
        machine.seconds = 1.5 * node.config.node_timeout
        found = await asyncio.to_thread(list, second)
        machine.seconds = 0.0
        assert found[-1] == list(first)[-1]
        assert machine.callers == {threading.get_ident()}


async def test_error_of_a_snapshot_on_the_loop_reaches_the_thread(tmp_path: Path) -> None:
    machine = Copying()
    async with Node(tmp_path, state_machine=machine, config=Config(node_timeout=30)) as node:
        first = node.digest_steps()
        second = node.digest_steps()
        vars(machine)["snapshot"] = lambda: {}["gone"]
        with pytest.raises(KeyError):
            await asyncio.to_thread(list, second)
        del vars(machine)["snapshot"]
        assert list(first)[-1] == node.state_digest()


async def test_second_digest_ends_although_the_loop_waits_for_its_thread(tmp_path: Path) -> None:
    async with Node(tmp_path, state_machine=Copying(), config=QUICK) as node:
        await node.propose(b"1")
        first = node.digest_steps()
        with ThreadPoolExecutor(1) as thread:
            assert thread.submit(list, node.digest_steps()).result()[-1] == list(first)[-1]


@pytest.mark.parametrize("is_read_at_once", [True, False])
@pytest.mark.parametrize("machine", [Copying, Yielding])
def test_interrupted_digest_holds_up_no_snapshot(machine: type[Copying], is_read_at_once: bool) -> None:
    host, _ = lone_member(machine)
    host.machine.before_piece = interrupt
    with pytest.raises(SystemExit):
        list(digest_steps(host.member, is_read_at_once=is_read_at_once))
    assert not host.member.snapshot_calls.is_busy


def test_digest_that_was_interrupted_in_the_step_of_another_gives_no_result() -> None:
    host, _ = lone_member()
    first = digest_steps(host.member)
    host.machine.before_piece = interrupt
    with pytest.raises(SystemExit):
        list(digest_steps(host.member))
    with pytest.raises(SystemExit):
        list(first)


@pytest.mark.medium
async def test_idle_members_compact_and_close_beside_digests_that_nobody_reads() -> None:
    async with Cluster(2, state_machine=Copying, config=Config(node_timeout=0.5)) as cluster:
        await cluster.nodes[0].propose(b"1")
        await cluster.wait_until(cluster.converged)
        unread = [node.digest_steps() for node in cluster.nodes]
        await asyncio.gather(*(node.compact() for node in cluster.nodes))
        assert len({list(steps)[-1] for steps in unread}) == 1
        await cluster.nodes[0].propose(b"2")
        unread = [node.digest_steps() for node in cluster.nodes]
        for node in cluster.nodes:
            await node.close()
