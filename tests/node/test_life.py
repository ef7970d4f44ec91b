"""The start and the end of a node: cancelled ones, what they wait for, and that nothing stays open."""

from __future__ import annotations

import asyncio
import gc
import itertools
import operator
import os
import signal
import socket
import subprocess
import sys
import warnings
from collections.abc import Iterator
from pathlib import Path

import pytest

from loop_turns import turns
from node_cluster import CONFIG, HOST, PATIENCE, Journal, cluster_of, error_of
from platforms import open_files
from raftfast import Event, Node, NodeClosed, StorageError
from raftfast.runtime.engine import Engine
from raftfast.runtime.tasks import wait_uncancelled
from real_nodes import no_thread_left, settled


def write_on(engine: Engine) -> None:
    """Makes each job of the storage cause another one at once, so that the storage is never idle again."""
    stored, numbers = engine.driver._on_stored, itertools.count()

    def store_and_submit(job) -> None:
        newest = engine.member.raft.next_ticket - 1  # joined jobs are confirmed by the ticket of the last one
        engine.driver.writes.add(job._replace(ticket=newest, hard_state=None, truncate_from=None, lines=[]))
        stored(job)
        answer = engine.member.proposals.intake.submit(b"%d" % next(numbers))
        answer.add_done_callback(lambda done: done.exception())  # fetches the error that it gets when the node ends

    engine.driver._on_stored = store_and_submit
    is_over = engine.turn_is_over
    # This keeps the node off the steady path, which would store beside these jobs.
    engine.turn_is_over = lambda: is_over() or True
    engine.driver.leave_path()


def turns_until_over() -> Iterator[int]:
    """Yields numbers of loop turns, in growing steps. The caller stops when its operation was over by then."""
    yield from range(24)
    count = 24
    while True:
        yield count
        count += count // 2


def opened_in(folder: Path) -> list[str]:
    """The files of a folder that this process has open."""
    return [name for name in open_files() if name.startswith(str(folder.resolve()))]


# ---------------------------------------------------------------------- starts and ends that are cancelled


@pytest.mark.slow
@pytest.mark.parametrize("what", ["start", "close", "abort"])
def test_node_leaves_nothing_open_if_the_loop_ends_during_its_start_or_end(tmp_path: Path, new_loop, what: str) -> None:
    """`asyncio.run` cancels all tasks when it ends. The folder must be free then, because the next round uses it."""

    async def main(count: int) -> tuple[Node, asyncio.Future[None]]:
        node = Node(tmp_path / "n", bus_port=0, state_machine=Journal(), config=CONFIG)
        if what != "start":
            await node.start()
            await node.propose(b"x")
        under_way = asyncio.ensure_future(getattr(node, what)())
        await turns(count)
        return node, under_way

    # Warnings are recorded, because uvloop waits for ever if one is raised in its close.
    with warnings.catch_warnings(record=True) as caught, no_thread_left():
        warnings.simplefilter("always")
        for count in turns_until_over():
            with asyncio.Runner(loop_factory=new_loop) as runner:
                node, under_way = runner.run(main(count))
                is_over = under_way.done()  # asked here, because the loop makes another turn after `main`
                if is_over and what == "start":
                    runner.run(node.close())
            del node, under_way
            gc.collect()
            unclosed = [str(each.message) for each in caught if each.category is ResourceWarning]
            assert not unclosed, f"left behind after {count} turns"
            assert opened_in(tmp_path) == []
            if is_over:
                break


@pytest.mark.medium
@pytest.mark.parametrize("again", [False, True])
@pytest.mark.both_loops
async def test_cancelled_close_returns_only_after_everything_is_closed(tmp_path: Path, again: bool) -> None:
    me, is_over = asyncio.current_task(), False
    for count in turns_until_over():
        node = Node(tmp_path / "n", bus_port=0, state_machine=Journal(), config=CONFIG)
        await node.start()
        await node.propose(b"x")
        closing = asyncio.ensure_future(node.close())
        await turns(count)
        is_over = closing.done()
        while not closing.done():
            for task in asyncio.all_tasks() - {me}:
                task.cancel()
            await (asyncio.sleep(0) if again else asyncio.wait([closing]))
        await node.close()  # not cancelled, though the close that it waits for was
        if is_over:
            break


@pytest.mark.parametrize("part", ["_run._listener", "_engine.dialer"])
@pytest.mark.both_loops
async def test_close_can_be_cancelled_while_it_waits_for_listener_or_dialer(tmp_path: Path, part: str) -> None:
    node = Node(tmp_path / "n", bus_port=0, state_machine=Journal(), config=CONFIG)
    await node.start()
    waited_for, waiting = operator.attrgetter(part)(node), asyncio.Event()
    close = waited_for.close

    async def close_and_wait(*reason: str) -> None:
        await close(*reason)
        waiting.set()
        await asyncio.get_running_loop().create_future()

    waited_for.close = close_and_wait
    closing = asyncio.ensure_future(node.close())
    await asyncio.wait_for(waiting.wait(), PATIENCE)
    waited_for.close = close
    for task in (closing, node._run._closing):  # first the caller's task, then the one that closes the node
        task.cancel()
        await asyncio.wait([task], timeout=PATIENCE)
        assert task.cancelled()
    assert opened_in(tmp_path) == []


@pytest.mark.both_loops
async def test_wait_uncancelled_returns_only_at_the_end_however_often_it_is_cancelled() -> None:
    given_back = asyncio.get_running_loop().create_future()
    waiting = asyncio.ensure_future(wait_uncancelled(given_back))
    for _ in range(5):
        await asyncio.sleep(0)
        waiting.cancel()
    await turns(5)
    assert not waiting.done()
    given_back.set_result(None)
    await asyncio.wait([waiting])
    assert waiting.cancelled()
    await wait_uncancelled(given_back)


@pytest.mark.both_loops
async def test_failed_start_leaves_no_unhandled_error_if_its_caller_is_cancelled(tmp_path: Path) -> None:
    with socket.create_server((HOST, 0)) as taken:
        node = Node(tmp_path / "n", bus_port=taken.getsockname()[1], config=CONFIG)
        task = asyncio.ensure_future(node.start())
        await asyncio.sleep(0)
        node._run._starting.add_done_callback(lambda _: task.cancel())
        await asyncio.wait([task])
        assert task.cancelled()


class Exits(Journal):
    def apply(self, index: int, command: bytes) -> bytes | None:
        if command == b"exit":
            sys.exit(3)
        return super().apply(index, command)


def test_sys_exit_in_the_state_machine_ends_the_loop_and_the_node(tmp_path: Path, new_loop) -> None:
    node = Node(tmp_path / "n", bus_port=0, state_machine=Exits(), config=CONFIG)
    told: list[BaseException | None] = []

    async def main() -> None:
        async with node:
            await node.propose(b"x")
            exiting = node.submit(b"exit")
            try:
                await asyncio.Event().wait()
            finally:
                told.append(exiting.exception())

    with no_thread_left(), pytest.raises(SystemExit) as raised, asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(main())
    assert raised.value.code == 3
    assert isinstance(node.failure, NodeClosed)
    assert isinstance(told[0], NodeClosed)
    assert told[0].may_take_effect
    assert opened_in(tmp_path) == []


@pytest.mark.medium
@pytest.mark.parametrize("mode", ["member", "auto"])
@pytest.mark.both_loops
async def test_failed_node_frees_folder_and_port_without_being_closed(tmp_path: Path, mode: str) -> None:
    node = Node(tmp_path / "n", mode=mode, bus_port=0, config=CONFIG)
    await node.start()
    await node.counter("n").add(7)
    node._engine.driver.fail(StorageError("the disk is gone"))
    while opened_in(tmp_path):
        await asyncio.sleep(0.01)
    async with Node(tmp_path / "n", bus_port=node.bus_port, config=CONFIG) as again:
        assert await again.counter("n").get() == 7
        with pytest.raises(NodeClosed, match="the disk is gone"):
            await node.barrier()
        await node.close()
        assert await again.counter("n").add() == 8


# ---------------------------------------------------------------------- while others write


@pytest.mark.both_loops
async def test_close_does_not_wait_for_clients_that_keep_writing(tmp_path: Path) -> None:
    node = Node(tmp_path / "n", bus_port=0, state_machine=Journal(), config=CONFIG)
    await node.start()
    engine = node._engine
    write_on(engine)
    await node.propose(b"first")
    async with asyncio.timeout(PATIENCE):
        await settled(engine)
        applied = engine.member.raft.last_applied
        await node.close()
    assert engine.driver.storage.stored_index >= applied
    journal = Journal()
    async with Node(tmp_path / "n", bus_port=0, state_machine=journal, config=CONFIG) as again:
        await again.barrier()
        assert journal.commands[:2] == [b"first", b"0"]


# ---------------------------------------------------------------------- the end of events


async def listen(node: Node) -> list[Event]:
    return [event async for event in node.events()]


async def listening(node: Node) -> asyncio.Task[list[Event]]:
    task = asyncio.ensure_future(listen(node))
    await asyncio.sleep(0)  # the first step of the iteration
    return task


@pytest.mark.parametrize("how", ["never started", "refused", "cancelled"])
async def test_events_end_if_the_node_never_runs(tmp_path: Path, how: str) -> None:
    async with cluster_of(tmp_path, 1):
        node = Node(tmp_path / ("node-0" if how == "refused" else "n"), bus_port=0, config=CONFIG)
        task = await listening(node)
        if how == "refused":
            assert isinstance(await error_of(node.start()), StorageError)
        elif how == "cancelled":
            asyncio.get_running_loop().set_task_factory(None)  # an eager start may already have elected a leader
            starting = asyncio.ensure_future(node.start())
            await asyncio.sleep(0)
            node._run._starting.cancel()  # before its first step
            assert isinstance(await error_of(starting), NodeClosed)
        else:
            await node.close()
        assert await asyncio.wait_for(task, PATIENCE) == []
        assert await asyncio.wait_for(listen(node), PATIENCE) == []


async def test_events_end_for_earlier_and_later_listeners_if_the_node_fails(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 1) as cluster:
        node = cluster[0]
        before = await listening(node)
        node._engine.driver.fail(RuntimeError("a fault"))
        at_once = await listening(node)
        assert await asyncio.wait_for(before, PATIENCE) == []
        assert await asyncio.wait_for(at_once, PATIENCE) == []
        assert await asyncio.wait_for(listen(node), PATIENCE) == []


# ---------------------------------------------------------------------- SIGTERM


BEGINNING = """
import asyncio, contextlib, os, signal, sys
import uvloop
import raftfast
from node_cluster import CONFIG, Journal

node = raftfast.Node(sys.argv[1], bus_port=0, state_machine=Journal(), config=CONFIG)
"""

END = """
with asyncio.Runner(loop_factory=sys.modules[sys.argv[2]].new_event_loop) as runner:
    runner.run(main())
"""

ENTERED_BY_A_TASK_THAT_ENDS = """
async def main():
    stack = contextlib.AsyncExitStack()

    async def startup():
        await stack.enter_async_context(node)

    await asyncio.create_task(startup())
    os.kill(os.getpid(), signal.SIGTERM)
    await asyncio.Event().wait()
"""

HANDLED_BY_THE_SERVICE = """
async def main():
    told = asyncio.Event()
    async with node:
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, told.set)
        os.kill(os.getpid(), signal.SIGTERM)
        await told.wait()
        told.clear()
    os.kill(os.getpid(), signal.SIGTERM)
    await told.wait()
"""

HANDLED_BY_THE_PROCESS = """
async def main():
    told = []
    async with node:
        signal.signal(signal.SIGTERM, lambda *_: told.append(1))
        os.kill(os.getpid(), signal.SIGTERM)
        while not told:
            await asyncio.sleep(0)
        await node.propose(b"x")
    os.kill(os.getpid(), signal.SIGTERM)
    while len(told) < 2:
        await asyncio.sleep(0)
"""


@pytest.mark.slow
@pytest.mark.parametrize("module", ["asyncio", "uvloop"])
@pytest.mark.parametrize(
    ("main", "code"),
    [(ENTERED_BY_A_TASK_THAT_ENDS, -signal.SIGTERM), (HANDLED_BY_THE_SERVICE, 0), (HANDLED_BY_THE_PROCESS, 0)],
    ids=["no handler", "handler of the loop", "handler of the process"],
)
def test_sigterm_ends_the_process_unless_the_service_handles_it(
    tmp_path: Path, main: str, code: int, module: str
) -> None:
    paths = os.pathsep.join(filter(None, sys.path))
    done = subprocess.run(
        [sys.executable, "-c", BEGINNING + main + END, str(tmp_path / "n"), module],
        env={**os.environ, "PYTHONPATH": paths},
        timeout=PATIENCE,
        check=False,
    )
    assert done.returncode == code
