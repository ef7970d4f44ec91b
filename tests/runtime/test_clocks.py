"""Members notice that their wall clocks differ. The offsets are minutes, so that a busy machine can't hide them."""

from __future__ import annotations

import asyncio
import logging
import time
from collections import Counter

import pytest
import redis.asyncio
from prometheus_client import CollectorRegistry

from raftfast import Node
from raftfast.messages import Module
from raftfast.metrics import NodeCollector
from raftfast.runtime import clocks
from raftfast.testing import Cluster
from raftfast.valkey import server
from raftfast.valkey.store import KeyValueStore
from store_commands import decode_result, encode_command


class Watched:
    """A node with clocks that the test can set, and with a record of its log and of the messages about clocks."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.engine = engine = node._running()
        self.error = 0.0
        """How far the wall clock is ahead."""
        self.waited = 0.0
        """Time that the test has let pass on both clocks."""
        self.lines: list[tuple[int, str]] = []
        self.received: Counter[tuple[str, int]] = Counter()
        self.watch = node._run.clocks
        self.deliver = self.watch.modules.handlers[clocks._MODULE]
        self.watch.modules.handlers[clocks._MODULE] = self._on_message
        self.watch.wall_clock = lambda: time.time() + self.waited + self.error
        engine.lease_clock = lambda: time.monotonic() + self.waited
        engine.log = lambda level, text: "clock" in text and self.lines.append((level, text))

    def _on_message(self, link: int, node_id: str, message: Module) -> None:
        self.received[node_id, message.type] += 1
        self.deliver(link, node_id, message)

    def offset_of(self, other: Watched) -> float | None:
        return next(peer.clock_offset for peer in self.node.status().peers if peer.node_id == other.node.node_id)

    async def answers_of(self, other: Watched, count: int = 4) -> None:
        key = other.node.node_id, clocks._ANSWER
        goal = self.received[key] + count
        while self.received[key] < goal:
            await asyncio.sleep(0.01)

    def exchange(self, other: Watched, there: float, back: float) -> None:
        """Has this node get an answer whose question and answer took so many seconds."""
        asked_at = self.engine.lease_clock()
        self.waited = other.waited = self.waited + there
        data = b"%d %d" % (asked_at * 1e6, other.watch.wall_clock() * 1e6)
        self.waited = other.waited = self.waited + back
        self.deliver(0, other.node.node_id, Module(clocks._MODULE, clocks._ANSWER, data))


def with_cluster(body, size: int = 3) -> None:
    """Runs `body` with the leader and the other members."""

    async def main() -> None:
        async with Cluster(size) as cluster, asyncio.timeout(60):
            leader = await cluster.leader()
            await body(Watched(leader), *(Watched(node) for node in cluster.nodes if node is not leader))

    asyncio.run(main())


@pytest.fixture
def _often(monkeypatch) -> None:
    monkeypatch.setattr(clocks, "_INTERVAL", 0.02)


@pytest.fixture
def _never(monkeypatch) -> None:
    monkeypatch.setattr(clocks, "_INTERVAL", 1e6)


@pytest.mark.usefixtures("_often")
def test_a_wrong_clock_is_exported_and_logged_once_and_again_when_it_is_mended() -> None:
    async def body(leader: Watched, wrong: Watched, right: Watched) -> None:
        wrong.error = 120
        await asyncio.gather(leader.answers_of(wrong), leader.answers_of(right), wrong.answers_of(leader))
        assert leader.offset_of(wrong) == pytest.approx(120, abs=10)
        assert wrong.offset_of(leader) == pytest.approx(-120, abs=10)
        assert leader.offset_of(right) == pytest.approx(0, abs=0.1)
        registry = CollectorRegistry()
        registry.register(NodeCollector(leader.node))
        name = next(peer.name for peer in leader.node.status().peers if peer.node_id == wrong.node.node_id)
        assert registry.get_sample_value("raftfast_peer_clock_offset_seconds", {"peer": name}) > 110
        wrong.error = 0
        await asyncio.gather(leader.answers_of(wrong), wrong.answers_of(leader))
        for each, word in ((leader, "ahead of"), (wrong, "behind")):
            assert [level for level, _ in each.lines] == [logging.WARNING, logging.INFO]
            assert f" s {word} this node's" in each.lines[0][1]
        assert all(name in text for _, text in leader.lines)
        assert not right.lines
        assert {node_id for node_id, _ in right.received} == {leader.node.node_id}  # followers don't ask each other

    with_cluster(body)


@pytest.mark.usefixtures("_often")
def test_members_of_older_releases_and_other_servers_are_not_asked() -> None:
    async def body(leader: Watched, old: Watched, new: Watched) -> None:
        await leader.answers_of(old)
        leader.engine.member.links.outbound[old.node.node_id].level = 2
        await leader.answers_of(new)
        old.received.clear()
        await leader.answers_of(new)
        assert not old.received[leader.node.node_id, clocks._QUESTION]
        assert leader.offset_of(old) is None

    with_cluster(body)


@pytest.mark.usefixtures("_never")
def test_a_slow_link_neither_begins_nor_ends_a_warning() -> None:
    async def body(leader: Watched, other: Watched) -> None:
        for there, back in ((300, 0), (0, 300), (150, 150)):
            leader.exchange(other, there, back)
            assert leader.offset_of(other) == pytest.approx(0, abs=0.1)
        assert not leader.lines
        other.error = 120
        for there, back in ((10, 10), (0, 300), (0, 0)):
            leader.exchange(other, there, back)
        assert len(leader.lines) == 1
        other.error = 0
        leader.exchange(other, 10, 10)
        assert len(leader.lines) == 2

    with_cluster(body, 2)


@pytest.mark.usefixtures("_never")
def test_a_leader_with_a_wrong_clock_reports_only_some_members(monkeypatch) -> None:
    monkeypatch.setattr(clocks, "_MAX_REPORTED", 1)

    async def body(leader: Watched, *others: Watched) -> None:
        leader.error = 120
        for other in others * 2:
            leader.exchange(other, 0, 0)
            assert leader.offset_of(other) < -110
        assert len(leader.lines) == 1

    with_cluster(body)


@pytest.mark.usefixtures("_never")
def test_malformed_messages_are_skipped() -> None:
    async def body(leader: Watched, other: Watched) -> None:
        for data in (b"", b"1", b"x 1", b"1 -1", b"1 " + b"9" * 5000, b"9" * 19 + b" 1"):
            for kind in range(3):
                leader.deliver(0, other.node.node_id, Module(clocks._MODULE, kind, data))
        leader.deliver(0, "f" * 40, Module(clocks._MODULE, clocks._ANSWER, b"1 1"))  # no member
        assert not leader.watch.offsets

    with_cluster(body, 2)


@pytest.mark.usefixtures("_never")
@pytest.mark.parametrize("moment", ["before the port opens", "later"])
async def test_wrong_clock_of_a_follower_ends_no_key_of_the_store(moment: str) -> None:
    async with Cluster(3, state_machine=KeyValueStore) as cluster:
        leader = await cluster.leader()
        wrong = Watched(next(node for node in cluster.nodes if node is not leader))
        await leader.propose(encode_command("SET", "lock", "first", "EX", 600))
        wrong.error = 0 if moment == "later" else 3600
        port = await server.serve(wrong.node, kv=wrong.engine.member.state_machine)
        wrong.error = 3600
        async with redis.asyncio.Redis(host=port.host, port=port.port) as client:
            assert await client.get("lock") == b"first"
            assert not await client.set("lock", "second", nx=True)
            await client.set("new", 1, ex=600)
        await port.close()
        assert 500 < decode_result(await leader.propose(encode_command("TTL", "new"))) <= 600


@pytest.mark.usefixtures("_never")
@pytest.mark.parametrize("leap", ["all clocks", "the leader's clock"])
async def test_follower_learns_at_once_that_the_clock_of_the_leader_is_corrected(leap: str) -> None:
    """Or it would give keys the old time, and the leader would delete them at once."""
    async with Cluster(2) as cluster:
        leader = Watched(await cluster.leader())
        follower = Watched(next(node for node in cluster.nodes if node is not leader.node))
        leader.error, follower.error = -3600, -3600 if leap == "all clocks" else 0
        await follower.watch.hear_leader()
        assert follower.watch.leader_time() == pytest.approx(time.time() - 3600, abs=60)
        leader.error = follower.error = 0
        await follower.watch.hear_leader()
        assert follower.watch.leader_time() == pytest.approx(time.time(), abs=60)
