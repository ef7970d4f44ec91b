"""MEET as its caller sees it: which nodes become one cluster, in whatever order, and which errors there are."""

from __future__ import annotations

import asyncio
import itertools
import random
import socket
from pathlib import Path

import pytest

from node_cluster import CONFIG, ELECTIONS, HOST, Cluster, cluster_of, error_of, meet
from raftfast import ConfigError, MeetError, Node

SHAPES = {
    "star": [(0, n) for n in range(1, 5)],
    "reverse star": [(n, 0) for n in range(1, 5)],
    "chain": [(n, n + 1) for n in range(4)],
    "reverse chain": [(n + 1, n) for n in range(4)],
    "chain, far end first": [(n, n + 1) for n in (3, 2, 1, 0)],
}


def members_of(node: Node) -> set[str]:
    return set(node.cluster.nodes)


async def all_one(cluster: Cluster, count: int) -> None:
    """Waits until all live nodes are voters of one cluster of `count`."""
    await cluster.until(
        lambda: (
            len(cluster.live) == count
            and cluster.voters_agreed(count)
            and all(len(node.cluster.nodes) == count for node in cluster.live)
        ),
        f"one cluster of {count}",
    )
    assert len({node.status().cluster_id for node in cluster.live}) == 1


@pytest.mark.medium
@pytest.mark.parametrize("shape", ["star", "chain"])
@pytest.mark.both_loops
async def test_five_nodes_that_meet_one_after_another_become_one_cluster(tmp_path: Path, shape: str) -> None:
    async with cluster_of(tmp_path, 0) as cluster:
        await cluster.start(*range(5))
        for one, other in SHAPES[shape]:
            await meet(cluster[one], cluster[other])
        await all_one(cluster, 5)
        assert await cluster[4].propose(b"x") == b"1"
        await cluster.converge()


@pytest.mark.medium
@pytest.mark.parametrize("shape", sorted(SHAPES))
async def test_five_nodes_that_meet_all_at_once_become_one_cluster(tmp_path: Path, shape: str) -> None:
    """Two nodes may have got into different clusters before they are linked. Their MEET then raises an error. No node
    is left half joined."""
    async with cluster_of(tmp_path, 0, node_timeout=ELECTIONS) as cluster:
        await cluster.start(*range(5))
        errors = await asyncio.gather(*(error_of(meet(cluster[one], cluster[other])) for one, other in SHAPES[shape]))
        assert all(error is None or isinstance(error, MeetError) for error in errors), errors
        await cluster.until(lambda: all(node.status().standing == "member" for node in cluster.live), "all settled")
        if "star" in shape:
            await all_one(cluster, 5)


@pytest.mark.medium
async def test_meeting_a_known_member_succeeds_at_once(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 3) as cluster:
        for one, other in itertools.permutations(cluster.nodes.values(), 2):
            await meet(one, other)
        assert all(len(members_of(node)) == 3 for node in cluster.live)


@pytest.mark.medium
@pytest.mark.both_loops
async def test_two_nodes_that_meet_each_other_at_once_become_one_cluster(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 0) as cluster:
        first, second = await cluster.start(0, 1)
        errors = await asyncio.gather(error_of(meet(first, second)), error_of(meet(second, first)))
        assert errors == [None, None]
        await all_one(cluster, 2)


async def test_the_same_meet_many_times_at_once_makes_one_cluster(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 0) as cluster:
        first, second = await cluster.start(0, 1)
        errors = await asyncio.gather(*(error_of(meet(first, second)) for _ in range(10)))
        assert errors == [None] * 10
        await all_one(cluster, 2)


async def test_new_node_that_meets_a_member_joins_its_cluster(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 2) as cluster:
        (newcomer,) = await cluster.start(2)
        await meet(newcomer, cluster[1])
        await all_one(cluster, 3)
        assert newcomer.status().caught_up_by in ("log", "snapshot")


@pytest.mark.medium
async def test_two_clusters_are_not_merged(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 2) as cluster:
        one, other = await cluster.start(5, 6)
        await meet(one, other)
        await cluster.until(lambda: other.status().standing == "member", "a second cluster")
        for asker, asked in ((cluster[0], one), (other, cluster[1])):
            error = await error_of(meet(asker, asked))
            assert isinstance(error, MeetError)
            assert str(error) == "Cannot merge two existing clusters"
            assert not error.may_take_effect
        assert members_of(cluster[0]) == {cluster[0].node_id, cluster[1].node_id}
        assert members_of(one) == {one.node_id, other.node_id}


async def test_single_node_that_has_commands_joins_no_other_cluster(tmp_path: Path) -> None:
    """It would lose the commands that it has acknowledged."""
    async with cluster_of(tmp_path, 0) as cluster:
        one, other, third = await cluster.start(0, 1, 2)
        await one.propose(b"mine")
        await other.propose(b"mine too")
        assert str(await error_of(meet(one, other))) == "Cannot merge two existing clusters"
        await meet(one, third)
        await cluster.until(lambda: third.status().standing == "member", "a member")
        await third.barrier()
        assert cluster.journals[2].commands == [b"mine"]


async def test_a_node_does_not_meet_itself(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 0) as cluster:
        (node,) = await cluster.start(0)
        error = await error_of(meet(node, node))
        assert isinstance(error, MeetError)
        assert "itself" in str(error)
        assert list(node.cluster.nodes) == [node.node_id]
        assert await node.propose(b"x") == b"1"


async def test_meet_fails_with_a_clear_error_if_nobody_is_there(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 0) as cluster:
        (node,) = await cluster.start(0)
        with socket.socket() as probe:
            probe.bind((HOST, 0))
            dead = probe.getsockname()[1]  # bound, but nobody listens
            error = await error_of(node.meet(HOST, 7001, dead))
        assert isinstance(error, MeetError)
        assert "connect" in str(error)
        error = await error_of(node.meet("no such host.invalid", 7001))
        assert isinstance(error, MeetError)
        assert list(node.cluster.nodes) == [node.node_id]


async def test_meet_fails_if_the_other_side_does_not_answer(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 0, node_timeout=0.1) as cluster:
        (node,) = await cluster.start(0)
        with socket.socket() as deaf:
            deaf.bind((HOST, 0))
            deaf.listen()
            assert isinstance(await error_of(node.meet(HOST, 7001, deaf.getsockname()[1])), MeetError)
        assert list(node.cluster.nodes) == [node.node_id]


@pytest.mark.both_loops
async def test_meet_fails_if_the_other_side_speaks_another_protocol(tmp_path: Path) -> None:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"-ERR unknown command\r\n" * 10)
        await reader.read()
        writer.close()

    server = await asyncio.start_server(answer, HOST, 0)
    async with cluster_of(tmp_path, 0) as cluster:
        (node,) = await cluster.start(0)
        error = await error_of(node.meet(HOST, 7001, server.sockets[0].getsockname()[1]))
        assert isinstance(error, MeetError)
        assert list(node.cluster.nodes) == [node.node_id]
    server.close()
    await server.wait_closed()


@pytest.mark.parametrize("ports", [(-1, None), (70000, None), (60000, None), (7001, 0), (7001, 70000), (True, None)])
async def test_meet_refuses_invalid_ports(tmp_path: Path, ports: tuple[int, int | None]) -> None:
    async with Node(tmp_path / "n", bus_port=0, config=CONFIG) as node:
        assert isinstance(await error_of(node.meet(HOST, *ports)), ConfigError)


async def test_nodes_still_join_if_the_caller_of_meet_is_cancelled(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 0) as cluster:
        first, second = await cluster.start(0, 1)
        task = asyncio.ensure_future(meet(first, second))
        await asyncio.sleep(0)
        task.cancel()
        await asyncio.wait([task])
        await all_one(cluster, 2)


async def test_commands_proposed_while_joining_wait_until_the_node_is_a_member(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 2) as cluster:
        await cluster[0].propose(b"before")
        (newcomer,) = await cluster.start(2)
        asking = asyncio.ensure_future(meet(newcomer, cluster[0]))
        await cluster.until(
            lambda: newcomer.status().standing == "joiner" or len(newcomer.cluster.nodes) > 1, "a joiner"
        )
        answer = await newcomer.propose(b"from the joiner")
        assert answer == b"2"
        await newcomer.barrier()
        assert cluster.journals[2].commands == [b"before", b"from the joiner"]
        await asking


@pytest.mark.medium
async def test_random_meets_always_end_and_leave_no_node_half_joined(tmp_path: Path, rng: random.Random) -> None:
    async with cluster_of(tmp_path, 0, node_timeout=ELECTIONS) as cluster:
        await cluster.start(*range(5))
        pairs = [(rng.randrange(5), rng.randrange(5)) for _ in range(10)]
        errors = await asyncio.gather(*(error_of(meet(cluster[a], cluster[b])) for a, b in pairs))
        assert all(error is None or isinstance(error, MeetError) for error in errors), errors
        await cluster.until(lambda: all(n.status().standing != "joiner" for n in cluster.live), "nobody joins")
        by_cluster: dict[str, set[str]] = {}
        for node in cluster.live:
            if node.status().standing == "member":
                by_cluster.setdefault(node.status().cluster_id or "", set()).add(node.node_id)
        for node in cluster.live:
            if node.status().standing == "member":
                mine = by_cluster[node.status().cluster_id or ""]
                await cluster.until(lambda node=node, mine=mine: members_of(node) >= mine, "all of its cluster")
