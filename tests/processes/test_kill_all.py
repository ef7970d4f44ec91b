"""kill -9 of all processes at random moments under load: every acknowledged write is found afterwards."""

from __future__ import annotations

import operator
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial

import pytest
import redis
from real_cluster import PATIENCE, term

from raftfast.cli.node_process import HOST, poll
from write_load import Load


@pytest.mark.slow
def test_no_acknowledged_write_is_lost_when_all_are_killed(cluster, rng):
    """All are killed at once, then after one leader, then at once again."""
    cluster.form(3)
    for number, one_by_one in enumerate([False, True, False]):
        leader = cluster.leader()
        before = term(leader)
        with Load(f"r{number}", [node.client for node in cluster.nodes], writers=3, depth=rng.randint(1, 64)) as load:
            # The moment is a number of acknowledged writes, which unlike a time means the same on any machine.
            assert load.wait_for(rng.randint(1, 1000), within=PATIENCE)
            if one_by_one:
                leader.kill()
                cluster.leader(above=before)
                assert load.wait_for(len(load.acknowledged) + 200, within=PATIENCE)
            for node in rng.sample(cluster.nodes, 3):
                node.kill()
        assert not any(node.running for node in cluster.nodes)
        cluster.written += load.acknowledged
        for node in rng.sample(cluster.nodes, 3):
            node.start()
        for node in cluster.nodes:
            node.wait_ready(within=PATIENCE)
        cluster.leader()
        assert cluster.lost(cluster.written) == {}
        cluster.until_same()
    print(f"{len(cluster.written)} acknowledged writes, all found")


@pytest.mark.slow
def test_transactions_stay_whole_while_members_are_killed_and_paused(cluster, rng):
    """Each transaction increments two counters. Readers on any member must find them equal and up to date."""
    cluster.form(3)
    stop, faults, done = threading.Event(), [], [0, 0, 0]

    def use(number: int, work: Callable[[redis.Redis], None]) -> None:
        """Works with one member after another, each for as long as it answers."""
        while not stop.is_set():
            node = cluster.nodes[number % 3]
            with suppress(redis.RedisError), redis.Redis(HOST, node.port, socket_timeout=2, retry=None) as client:
                while not stop.is_set():
                    work(client)
            number += 1

    def count(writer: int, client: redis.Redis) -> None:
        first, second = client.pipeline().incr(f"a{writer}").incr(f"b{writer}").execute()
        if first != second or first <= done[writer]:
            faults.append(f"writer {writer}: {first} and {second} after {done[writer]}")
        done[writer] = first

    def read(client: redis.Redis) -> None:
        before = list(done)
        values = [int(value or 0) for value in client.mget("a0", "b0", "a1", "b1", "a2", "b2")]
        if values[::2] != values[1::2] or any(map(operator.lt, values[::2], before, strict=False)):
            faults.append(f"{values} after {before}")

    works = [*(partial(count, writer) for writer in range(3)), read, read]
    threads = [threading.Thread(target=use, args=(number, work)) for number, work in enumerate(works)]
    for thread in threads:
        thread.start()
    try:
        for fault in rng.sample(["kill", "pause", "kill"], 3):
            goal, leader = sum(done) + rng.randint(50, 500), cluster.leader()
            poll(lambda goal=goal: sum(done) >= goal, within=PATIENCE, what="transactions")
            before = term(leader)
            getattr(leader, fault)()
            cluster.leader(above=before)
            goal = sum(done) + 100
            poll(lambda goal=goal: sum(done) >= goal, within=PATIENCE, what="transactions without it")
            if fault == "pause":
                leader.resume()
            else:
                cluster.revive(leader)
    finally:
        stop.set()
        for thread in threads:
            thread.join()
    assert not faults
    cluster.until_same()
