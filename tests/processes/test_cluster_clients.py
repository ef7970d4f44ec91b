"""Unmodified cluster and Sentinel clients with the built-in store: they see one shard and survive a lost primary."""

from __future__ import annotations

import asyncio
from typing import Any

import redis.asyncio
import redis.asyncio.sentinel
import redis.cluster
import redis.sentinel
import valkey.asyncio
import valkey.asyncio.sentinel
import valkey.cluster
import valkey.sentinel
from real_cluster import PATIENCE, Cluster

from raftfast.cli.node_process import HOST, poll

BLOCKING = (redis.cluster.RedisCluster, valkey.cluster.ValkeyCluster)
ASYNCHRONOUS = (redis.asyncio.RedisCluster, valkey.asyncio.ValkeyCluster)


def test_cluster_clients_work_with_a_single_node_and_survive_a_killed_leader(cluster: Cluster) -> None:
    def options(port: int, protocol: int) -> dict[str, Any]:
        return {"host": "127.0.0.1", "port": port, "protocol": protocol, "socket_timeout": PATIENCE}

    (first,) = cluster.start()
    for make in BLOCKING:
        with make(**options(first.port, 3)) as client:
            assert client.mset_nonatomic({f"k{number}": number for number in range(30)})
    for other in cluster.start(2):
        cluster.meet(first, other)

    leader = cluster.leader()
    port = next(node.port for node in cluster.nodes if node is not leader)
    blocking = [make(**options(port, protocol)) for make in BLOCKING for protocol in (2, 3)]
    for client in blocking:
        assert client.set("k0", "before")
        assert len(list(client.scan_iter())) == 30

    async def use(make: Any, protocol: int) -> None:
        async with make(**options(port, protocol)) as client:
            assert await client.set("k0", "before")
            ready.release()
            await killed.wait()
            assert await client.set("k1", "after")
            assert await client.get("k1") == b"after"

    async def main() -> None:
        tasks = [asyncio.create_task(use(make, protocol)) for make in ASYNCHRONOUS for protocol in (2, 3)]
        for _ in tasks:
            await ready.acquire()
        leader.kill()
        killed.set()
        assert all(await asyncio.gather(*(asyncio.to_thread(client.set, "k2", "after") for client in blocking)))
        await asyncio.gather(*tasks)

    ready, killed = asyncio.Semaphore(0), asyncio.Event()
    asyncio.run(main())
    for client in blocking:
        assert client.get("k1") == b"after"
        assert len(list(client.scan_iter())) == 30
        client.close()


SENTINEL = {redis: redis.sentinel.Sentinel, valkey: valkey.sentinel.Sentinel}
ASYNCHRONOUS_SENTINEL = {redis: redis.asyncio.sentinel.Sentinel, valkey: valkey.asyncio.sentinel.Sentinel}


def test_sentinel_clients_find_the_next_leader(cluster: Cluster) -> None:
    cluster.form(3)
    members = [(HOST, node.port) for node in cluster.nodes]
    leader = cluster.leader()

    def clients_of(sentinels: dict[Any, Any]) -> list[tuple[Any, Any]]:
        made = []
        for library, make in sentinels.items():
            for protocol in (2, 3):
                asked = make(members, sentinel_kwargs={"protocol": 2})  # valkey-py can't read its replies in RESP3
                made.append((library, asked.master_for("mymaster", protocol=protocol, socket_timeout=PATIENCE)))
        return made

    def goes_on(library: Any, client: Any) -> bool:
        try:
            return bool(client.set("k", "after"))
        except library.ConnectionError, library.TimeoutError:
            return False

    async def until_it_goes_on(library: Any, client: Any) -> None:
        while True:
            try:
                assert await client.set("k", "after")
                break
            except library.ConnectionError, library.TimeoutError:
                await asyncio.sleep(0.05)
        await client.aclose()
        for sentinel in client.connection_pool.sentinel_manager.sentinels:
            await sentinel.aclose()

    async def main() -> None:
        asynchronous = clients_of(ASYNCHRONOUS_SENTINEL)
        for _, client in asynchronous:
            assert await client.set("k", "before")
        await asyncio.to_thread(leader.kill)
        await asyncio.gather(*(until_it_goes_on(library, client) for library, client in asynchronous))

    asked = redis.sentinel.Sentinel(members)
    assert asked.discover_master("mymaster") == (HOST, leader.port)
    assert len(asked.discover_slaves("mymaster")) == 2
    blocking = clients_of(SENTINEL)
    for _, client in blocking:
        assert client.set("k", "before")
    asyncio.run(main())
    for library, client in blocking:
        poll(lambda library=library, client=client: goes_on(library, client), within=PATIENCE, what="it goes on")
        client.close()


def test_clients_connect_by_host_name_if_that_is_the_preferred_endpoint(cluster: Cluster) -> None:
    flags = ["--announce-ip", "192.0.2.1", "--announce-hostname", "localhost", "--preferred-endpoint-type", "hostname"]
    node = cluster.new_node(extra=flags)
    node.start()
    node.wait_ready(within=PATIENCE)
    for make in BLOCKING:
        with make(host="127.0.0.1", port=node.port, socket_timeout=PATIENCE) as client:
            assert client.set("k", "v")
            assert list(client.cluster_nodes()) == [f"192.0.2.1:{node.port}"]
    assert redis.sentinel.Sentinel([(HOST, node.port)]).discover_master("mymaster") == ("localhost", node.port)
