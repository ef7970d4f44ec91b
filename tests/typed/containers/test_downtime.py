"""Times to live count while all members are down. The tests move the wall clocks between two runs."""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, patch

import pytest

from node_cluster import until
from raftfast import Config, Dropped, Node, NotLinearizable, StorageError, TimedOut
from raftfast.cli import run as run_command
from raftfast.cli.node_process import unused_ports
from raftfast.runtime.clocks import ClockWatch
from raftfast.runtime.storage import Storage
from raftfast.typed.containers.tables.ages import Ages
from raftfast.typed.containers.tables.downtime import Downtime
from raftfast.typed.containers.tables.tables import Tables

pytestmark = pytest.mark.medium

HOUR = 3600.0
ALL = -1


@pytest.fixture(autouse=True)
def ahead(monkeypatch: pytest.MonkeyPatch) -> dict[int, float]:
    """Gives the seconds by which the wall clocks are ahead: all by the key ALL, and each further by its peer port."""
    offsets = defaultdict[int, float](float)
    init = ClockWatch.__init__

    def with_offset(self: ClockWatch, engine: Any, modules: Any) -> None:
        init(self, engine, modules)
        port = engine.member.identity.address.cport
        self.wall_clock = lambda: time.time() + offsets[ALL] + offsets[port]

    monkeypatch.setattr(ClockWatch, "__init__", with_offset)
    return offsets


@asynccontextmanager
async def crashing(*nodes: Node) -> AsyncIterator[tuple[Node, ...]]:
    try:
        await asyncio.gather(*(node.start() for node in nodes))
        yield nodes
    finally:
        await asyncio.gather(*(node.abort() for node in nodes))


def members(folder: Path, ports: list[int]) -> list[Node]:
    peers = [f"127.0.0.1:{port}" for port in ports]
    settings = {"peers": peers, "secret": "only for this test", "config": Config(node_timeout=1.0)}
    return [Node(folder / str(port), listen=name, **settings) for port, name in zip(ports, peers, strict=True)]


async def in_transaction(node: Node, key: str, ttl: float) -> None:
    async with node.transaction() as t:
        t.dict("d", int).set(key, 1, ttl=ttl)
        t.dict("other", int)[key] = 1


async def in_short_transaction(node: Node, key: str, ttl: float) -> None:
    async with node.dict("d", int).transaction() as t:
        t.set(key, 1, ttl=ttl)


WRITES = {
    "set": lambda node, key, ttl: node.dict("d", int).set(key, 1, ttl=ttl),
    "keep_ttl": lambda node, key, ttl: node.dict("d", int).set(key, 1, ttl=ttl, keep_ttl=True),
    "add": lambda node, key, ttl: node.dict("d", int).add(key, 1, ttl=ttl),
    "set_many": lambda node, key, ttl: node.dict("d", int).set_many({key: 1}, ttl=ttl),
    "transaction": in_transaction,
    "short transaction": in_short_transaction,
}


@pytest.mark.parametrize("order", [("short", "long"), ("long", "short")])
@pytest.mark.parametrize("write", WRITES)
async def test_key_from_the_last_moment_before_a_crash_expires(tmp_path: Path, ahead, write: str, order) -> None:
    async with crashing(Node(tmp_path)) as (node,):
        for key in order:
            await WRITES[write](node, key, {"short": HOUR - 5, "long": HOUR + 60}[key])
    ahead[ALL] = HOUR
    async with Node(tmp_path) as node:
        assert node.dict("d", int).keys() == ["long"]


async def test_overdue_jobs_get_due_in_the_order_of_their_times(tmp_path: Path, ahead) -> None:
    async with crashing(Node(tmp_path)) as (node,):
        for delay in (300, 9000, 100, 200):
            await node.queue("q", int).put(delay, delay=delay)
    ahead[ALL] = HOUR
    async with Node(tmp_path) as node:
        queue = node.queue("q", int)
        assert node._machine.access().tables.count_due(queue._names) == 3
        assert [await queue.get() for _ in range(3)] == [100, 200, 300]


async def test_downtimes_add_up_and_shorten_the_rest(tmp_path: Path, ahead) -> None:
    async with Node(tmp_path) as node:
        await node.dict("d", int).set("key", 1, ttl=2 * HOUR + 2)
    for ahead[ALL] in (HOUR, 2 * HOUR - 600):
        async with Node(tmp_path) as node:
            assert "key" in node.dict("d", int)
    ahead[ALL] = 2 * HOUR
    async with Node(tmp_path) as node:
        await node.wait_for(lambda: "key" not in node.dict("d", int))


async def test_many_overdue_keys_are_gone_after_the_start(tmp_path: Path, ahead) -> None:
    async with Node(tmp_path) as node:
        await node.dict("d", int).set_many(dict.fromkeys(map(str, range(12_000)), 1), ttl=60)
        await node.dict("d", int).set_many({"x" * 100_000 + str(n): 1 for n in range(5)}, ttl=60)
    ahead[ALL] = HOUR
    async with Node(tmp_path) as node:
        assert len(node.dict("d", int)) == 0


async def test_wall_clocks_end_no_lock(tmp_path: Path, ahead) -> None:
    async with crashing(Node(tmp_path)) as (node,):
        await node.dict("d", int).set("key", 1, ttl=60)
        lease = await node.lock("l", ttl=60).acquire()
    ahead[ALL] = HOUR
    for _ in range(2):  # the second leader finds the leap in the cluster's clock
        async with Node(tmp_path) as node:
            await asyncio.sleep(0.4)
            assert await node.lock("l").try_acquire() is None
    assert lease.token


async def test_clock_that_leaps_while_the_node_runs_ends_nothing(tmp_path: Path, ahead) -> None:
    async with Node(tmp_path) as node:
        await node.dict("d", int).set("key", 1, ttl=600)
        ages = node._machine.access().tables.ages
        ahead[ALL], rev = HOUR, ages.rev
        await node.wait_for(lambda: ages.rev > rev)
    async with Node(tmp_path) as node:
        assert "key" in node.dict("d", int)


async def test_old_date_at_boot_ends_nothing_and_is_logged_once(tmp_path: Path, ahead, caplog) -> None:
    async with crashing(Node(tmp_path)) as (node,):
        await node.dict("d", int).set("before", 1, ttl=HOUR)
        await node.queue("q", int).put(1, delay=HOUR)
    ahead[ALL] = -48 * HOUR
    async with crashing(Node(tmp_path)) as (node,):
        await node.dict("d", int).set("during", 1, ttl=HOUR)
    assert caplog.text.count("the clocks of most voters have gone back by 1728") == 1
    caplog.clear()
    ahead[ALL] = 0
    async with Node(tmp_path) as node:
        assert node.dict("d", int).keys() == ["before", "during"]
        assert node._machine.access().tables.count_due(node.queue("q", int)._names) == 0


async def test_node_with_a_full_disk_starts_and_keys_expire_once_there_is_space(tmp_path: Path, ahead, caplog) -> None:
    async with Node(tmp_path) as node:
        await node.dict("d", int).set("short", 1, ttl=60)
    ahead[ALL] = HOUR
    node = Node(tmp_path, ready_timeout=20)
    values = node.dict("d", int)
    try:
        with patch.object(Storage, "free_bytes", return_value=node.config.disk_reserve_bytes // 8):
            await node.start()
            await node.barrier()
            assert await values.get("short") == 1
        await node.wait_for(lambda: "short" not in values)
    finally:
        await node.close()
    caplog.clear()


async def test_disk_that_fills_after_the_first_mark_blocks_no_start(tmp_path: Path, ahead, caplog) -> None:
    async with Node(tmp_path) as node:
        await node.dict("d", int).set("short", 1, ttl=60)
    ahead[ALL] = HOUR
    node = Node(tmp_path, ready_timeout=20)
    end_overdue = Downtime._end_overdue

    async def fill_first(self: Downtime, facts: Any, term: int) -> None:
        stack.enter_context(patch.object(Storage, "free_bytes", return_value=node.config.disk_reserve_bytes // 8))
        facts.driver.disk.start_check()
        await until(lambda: facts.member.proposals.calls.refusal, "the refusal", lambda: [node])
        await end_overdue(self, facts, term)

    with ExitStack() as stack, patch.object(Downtime, "_end_overdue", fill_first):
        async with node:
            assert await node.dict("d", int).get("short") == 1
    caplog.clear()


async def test_restored_backup_has_no_expired_key(tmp_path: Path, ahead) -> None:
    async with Node(tmp_path / "old") as node:
        await node.dict("d", int).set("long", 1, ttl=2 * HOUR)
        await node.dict("d", int).set("short", 1, ttl=60)
        await node.save_backup(tmp_path / "backup")
    ahead[ALL] = HOUR
    assert (
        await asyncio.to_thread(run_command, ["restore", str(tmp_path / "backup"), "--dir", str(tmp_path / "new")]) == 0
    )
    async with Node(tmp_path / "new") as node:
        assert node.dict("d", int).keys() == ["long"]


@pytest.mark.slow
@pytest.mark.parametrize("error", [10 * HOUR, -10 * HOUR])
async def test_one_wrong_clock_among_three_changes_nothing(tmp_path: Path, ahead, error: float) -> None:
    ports = unused_ports(3)
    ahead[ports[0]] = error
    async with crashing(*members(tmp_path, ports)) as nodes:
        await until(
            lambda: all(len(node._run.engine.member.raft.voters) == 3 for node in nodes), "voters", lambda: nodes
        )
        await nodes[0].dict("d", int).set("long", 1, ttl=2 * HOUR)
        await nodes[0].dict("d", int).set("short", 1, ttl=60)
    ahead[ALL] = HOUR
    ahead[ports[0]] = -error
    async with crashing(*members(tmp_path, ports)) as nodes:
        assert [node.dict("d", int).keys() for node in nodes] == [["long"]] * 3


@asynccontextmanager
async def outliving_client(folder: Path, ahead: dict[int, float]) -> AsyncIterator[tuple[Node, Any]]:
    """Yields a client whose member has been down for an hour, and what starts that member again.

    The member then needs a while for its first mark, as over slow links, so that the client's calls come first.
    """
    quorum_time = ClockWatch.quorum_time

    async def slow_quorum_time(self: ClockWatch, is_fresh: bool) -> tuple[float, float, float]:
        await asyncio.sleep(1.0 if is_fresh else 0.0)
        return await quorum_time(self, is_fresh)

    ports = unused_ports(1)
    client = Node(peers=[f"127.0.0.1:{ports[0]}"], mode="client", secret="only for this test")
    try:
        async with crashing(*members(folder, ports)):
            await client.start()
            await client.dict("d", int).set("short", 100, ttl=60)
        await asyncio.sleep(0.5)
        ahead[ALL] = HOUR
        with patch.object(ClockWatch, "quorum_time", slow_quorum_time):
            yield client, crashing(*members(folder, ports))
    finally:
        await client.abort()


async def after_barrier(node: Node) -> bool:
    await node.barrier()
    return "short" not in node.dict("d", int)


async def by_get(node: Node) -> bool:
    return await node.dict("d", int).get("short") is None


async def by_add(node: Node) -> bool:
    return await node.dict("d", int).add("short", ttl=60) == 1


async def by_revision(node: Node) -> bool:
    return await node.dict("d", int).set("short", 1, if_rev=0) > 0


async def by_kept_ttl(node: Node) -> bool:
    await node.dict("d", int).set("short", 1, ttl=60, keep_ttl=True)
    await asyncio.sleep(0.4)
    return await node.dict("d", int).get("short") == 1


@pytest.mark.slow
@pytest.mark.parametrize("is_gone", [by_get, after_barrier, by_add, by_revision, by_kept_ttl])
async def test_client_that_outlives_the_members_meets_no_expired_key(tmp_path: Path, ahead, is_gone) -> None:
    async with outliving_client(tmp_path, ahead) as (client, restart):
        asking = asyncio.create_task(is_gone(client))
        async with restart:
            assert await asking


@pytest.mark.slow
@pytest.mark.parametrize("has_asked", [True, False])
async def test_write_from_an_outage_is_not_as_old_as_the_last_mark(tmp_path: Path, ahead, has_asked: bool) -> None:
    """The pause of a job asks for no mark, and a request may time out just before its write gets through."""
    ports = unused_ports(3)
    async with crashing(*members(tmp_path, ports)) as nodes:
        await until(
            lambda: all(len(node._run.engine.member.raft.voters) == 3 for node in nodes), "voters", lambda: nodes
        )
        at = next(at for at, node in enumerate(nodes) if not node._run.engine.member.raft.is_leader)
        values = nodes[at].dict("d", int)
        await values.set("short", 1, ttl=60)
        await asyncio.gather(*(node.abort() for node in nodes if node is not nodes[at]))
        await until(lambda: not nodes[at].ready, "the outage", lambda: nodes)
        ahead[ALL] = HOUR
        write = values.set("new", 1, ttl=60) if has_asked else values._tables.write("dict:d", {}, {"new": "1"}, 60.0)
        writing = asyncio.ensure_future(write)
        with patch.object(Downtime, "until_swept", AsyncMock()):  # or the request of a start may come first
            other = members(tmp_path, ports)[at - 1]
            await other.start()
        try:
            await writing
            await nodes[at].wait_for(lambda: "short" not in values)
            await asyncio.sleep(0.4)
            assert await values.get("new") == 1
        finally:
            await other.abort()


async def test_write_gets_its_time_although_its_request_for_a_mark_fails(tmp_path: Path, ahead, caplog) -> None:
    async with crashing(Node(tmp_path)) as (node,):
        refused = asyncio.get_running_loop().create_future()
        refused.set_exception(StorageError("no space"))
        with patch.object(Tables, "submit", return_value=refused):
            writing = asyncio.create_task(node.dict("d", int).set("short", 1, ttl=60))
            await asyncio.sleep(0)
        with patch.object(Ages, "is_due", return_value=False):
            await writing
    assert "record the age of keys for now: no space" in caplog.text
    caplog.clear()
    ahead[ALL] = HOUR
    async with Node(tmp_path) as node:
        assert node.dict("d", int).keys() == []


async def test_nobody_reads_an_overdue_key_while_the_leader_makes_no_progress(tmp_path: Path, ahead, caplog) -> None:
    config = Config(node_timeout=0.1)
    async with Node(tmp_path, config=config) as node:
        await node.dict("d", int).set("short", 1, ttl=60)
    ahead[ALL] = HOUR
    node = Node(tmp_path, config=config)
    values = node.dict("d", int)
    with patch.object(ClockWatch, "quorum_time", side_effect=Dropped("too few members have told their time")):
        starting = asyncio.create_task(node.start())
        await until(lambda: starting.done() or "the start waits" in caplog.text, "the deadline", lambda: [node])
        errors = await asyncio.gather(node.barrier(), values.get("short"), values.add("short"), return_exceptions=True)
        has_started = starting.done()
    await starting
    keys = values.keys()
    await node.close()
    assert list(map(type, errors)) == [NotLinearizable, NotLinearizable, Dropped]
    assert (has_started, keys) == (False, [])
    caplog.clear()


async def test_ready_timeout_bounds_the_wait_for_overdue_keys(tmp_path: Path, ahead, caplog) -> None:
    config = Config(node_timeout=0.1)
    async with Node(tmp_path, config=config) as node:
        await node.dict("d", int).set("short", 1, ttl=60)
    ahead[ALL] = HOUR
    with (
        patch.object(ClockWatch, "quorum_time", side_effect=Dropped("too few members have told their time")),
        pytest.raises(TimedOut, match="expired in a downtime"),
    ):
        await Node(tmp_path, config=config, ready_timeout=2).start()
    caplog.clear()
