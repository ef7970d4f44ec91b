"""Tests of followers whose disk thread has the leader's link (`Driver._begin_offload`), on both event loops.

Each write offloads the link again here, so that every other event takes it back.
"""

from __future__ import annotations

import asyncio
import errno
import os
import random
import threading
from collections.abc import AsyncIterator, Callable, Generator, Iterator
from contextlib import asynccontextmanager
from functools import partialmethod
from pathlib import Path

import pytest

from client_cluster import until
from node_cluster import CONFIG, Cluster, cluster_of
from raftfast import COMPILED, Node, nodesconf
from raftfast.runtime.engine import Engine
from raftfast.runtime.net.cipher import Cipher
from real_nodes import settled
from stored_file import check_file

pytestmark = pytest.mark.skipif(not COMPILED, reason="only the compiled thread can be offloaded")


@pytest.fixture(autouse=True, params=["plain", "encrypted"])
def links(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Runs each test also with a secret, and checks that each cipher is used only by the thread that has it."""
    wrong = []

    def watched(call: Callable[..., bytes]) -> Callable[..., bytes]:
        def method(cipher: Cipher, *args: bytes) -> bytes:
            result = call(cipher, *args)
            if cipher.is_offloaded != (threading.current_thread().name == "raftfast-writer"):
                wrong.append(call.__name__)
            return result

        return method

    if request.param == "encrypted":
        monkeypatch.setattr(Cluster, "make", partialmethod(Cluster.make, secret="the secret of this test"))
        for name in ("encrypt", "decrypt", "take_output"):
            monkeypatch.setattr(Cipher, name, watched(getattr(Cipher, name)))
    yield
    assert not wrong


def is_offloaded(node: Node) -> bool:
    return node._engine is not None and node._engine.driver._offload is not None


async def until_offloaded(node: Node) -> None:
    """Looks in each step of the event loop, because a turn takes the link back."""
    await until(lambda: is_offloaded(node), pause=0)


@asynccontextmanager
async def loaded(folder: Path) -> AsyncIterator[tuple[Cluster, Node]]:
    """Yields a cluster, and one of its followers, while clients send commands to the leader.

    At the end, the files of all nodes that still run must have the same entries.
    """
    cluster = Cluster(folder, CONFIG)
    await cluster.form(3)
    leader = await cluster.leader()

    is_loading = True

    async def send() -> None:
        while is_loading:
            await leader.submit(b"x" * 50)

    clients = [asyncio.create_task(send()) for _ in range(4)]
    try:
        yield cluster, (await cluster.followers())[0]
        is_loading = False  # the command of a cancelled client could arrive while the files are compared
        await asyncio.wait(clients)
        await cluster.converge()
        await compare_files([node._engine for node in cluster.live if node._engine is not None])
    finally:
        for client in clients:
            client.cancel()
        await asyncio.wait(clients)
        await cluster.close()


async def compare_files(engines: list[Engine]) -> None:
    entries = set()
    for engine in engines:
        await settled(engine)
        storage = engine.driver.storage
        check_file(storage)
        assert storage.is_filled
        assert storage.last_index == engine.member.raft.log.last_index
        entries.update(nodesconf.parse(Path(storage.path).read_bytes()).entries)
    assert len(entries) == len({index for index, _, _ in entries})


@pytest.mark.medium
@pytest.mark.both_loops
async def test_node_aborted_while_its_link_was_offloaded_still_has_its_id(tmp_path):
    async with loaded(tmp_path) as (_, node):
        node_id = node.node_id
        await until_offloaded(node)
        await node.abort()
        assert not is_offloaded(node)
        assert (node.node_id, node.is_leader) == (node_id, False)


@pytest.mark.medium
@pytest.mark.parametrize("links", ["encrypted"], indirect=True)
@pytest.mark.both_loops
async def test_offloaded_link_ends_when_its_keys_are_used_up(tmp_path):
    async with loaded(tmp_path) as (_, node):
        await until_offloaded(node)
        link = node._engine._offloaded
        link.cipher._left = 0  # the leader's end of the link has bytes left
        await link.wait_released()
        assert link.close_reason == "it is time for new TLS keys"
        await until_offloaded(node)
        assert node._engine._offloaded.cipher is not link.cipher


@pytest.mark.medium
async def test_a_procedure_begins_after_the_link_was_taken_back(tmp_path):
    """A reset changes the log in its first step."""

    def procedure(node: Node) -> Generator[None, None, bool]:
        yield from ()
        return is_offloaded(node)

    async with loaded(tmp_path) as (_, node):
        await until_offloaded(node)
        assert node._engine is not None
        assert not await node._engine.run_procedure(procedure(node))
        await until_offloaded(node)
        await node.reset()
        assert node.failure is None
        await node.abort()


@pytest.mark.medium
async def test_each_message_is_counted_once(tmp_path):
    async with cluster_of(tmp_path, 3) as cluster:
        leader = await cluster.leader()
        was_offloaded = False
        for _ in range(100):
            await leader.submit(b"x")
            was_offloaded |= any(map(is_offloaded, cluster.live))
        assert was_offloaded

        def are_equal() -> bool:
            mine = leader.status().counters
            theirs = [node.status().counters for node in cluster.live if node is not leader]
            return all(
                mine[f"messages_{one}_{kind}"] == sum(each[f"messages_{other}_{kind}"] for each in theirs)
                for one, other, kind in (("out", "in", "AppendEntries"), ("in", "out", "AppendEntriesAck"))
            )

        await cluster.until(are_equal, "what was sent has arrived")


@pytest.mark.medium
@pytest.mark.both_loops
async def test_late_events_of_an_offloaded_link_change_nothing(tmp_path):
    """When the link is taken back, the event loop may have seen the thread's call already, or may still have to read
    what the thread left."""
    async with loaded(tmp_path) as (_, node):
        engine = node._engine
        assert engine is not None
        for _ in range(20):
            await until_offloaded(node)
            link = engine._offloaded
            assert link is not None
            engine.driver.end_offload()
            engine._on_written()
            assert link.begin_offload() == -1


@pytest.mark.medium
async def test_a_node_without_a_free_descriptor_goes_on_without_offloading(tmp_path, monkeypatch):
    refused = 0

    def refuse(*_: object) -> int:
        nonlocal refused
        refused += 1
        raise OSError(errno.EMFILE, "Too many open files")

    async with loaded(tmp_path) as (_, node):
        with monkeypatch.context() as patch:
            patch.setattr(os, "dup", refuse)
            await until(lambda: refused > 20, pause=0)
        await until_offloaded(node)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.both_loops
async def test_all_logs_are_equal_after_links_were_cut_while_they_were_offloaded(tmp_path, seed):
    rng = random.Random(seed)
    async with loaded(tmp_path) as (cluster, _):
        for _ in range(20):
            node = rng.choice(await cluster.followers())
            await until_offloaded(node)
            for _ in range(rng.randrange(20)):
                await asyncio.sleep(0)
            assert node._engine is not None
            rng.choice(list(node._engine.links.values())).abort("cut by the test")


@pytest.mark.medium
async def test_commands_go_on_beside_a_thread_that_computes(tmp_path):
    """The disk's thread then waits for the GIL while it has the offload's lock, and the event loop for that lock."""
    is_over = threading.Event()

    def compute() -> None:
        while not is_over.is_set():
            pass

    async with loaded(tmp_path) as (_, node):
        await until_offloaded(node)
        first = node.status().last_applied
        thread = threading.Thread(target=compute)
        thread.start()
        try:
            await until(lambda: node.status().last_applied > first + 5, pause=0)
        finally:
            is_over.set()
            thread.join()
