"""Real clients, unmodified: redis-py and valkey-py, in RESP2 and RESP3, plain and as cluster clients."""

from __future__ import annotations

import asyncio

import pytest
import redis
import redis.asyncio
import redis.cluster
import valkey
import valkey.asyncio
import valkey.cluster
from server_site import ME, PATIENCE, open_site, record

from raftfast.errors import Busy
from raftfast.valkey.server import Limits

ALL_SLOTS = ((0, 16383),)
PLAIN = {"redis": redis.Redis, "valkey": valkey.Valkey}
CLUSTER = {"redis": redis.cluster.RedisCluster, "valkey": valkey.cluster.ValkeyCluster}
ERROR = {"redis": redis.ResponseError, "valkey": valkey.ResponseError}
NOT_OWNED = {"redis": redis.exceptions.LockNotOwnedError, "valkey": valkey.exceptions.LockNotOwnedError}

clients = pytest.mark.parametrize("library", ["redis", "valkey"])
protocols = pytest.mark.parametrize("protocol", [2, 3])


@pytest.fixture
def site(threaded_site):
    """A site whose node announces the port it listens on, as cluster clients need."""
    made = threaded_site(record(slots=ALL_SLOTS))
    made.node.set_records([record(port=made.port.port, cport=17000, slots=ALL_SLOTS)])
    return made


@clients
@protocols
def test_plain_client_reads_and_writes_keys(site, library, protocol):
    with PLAIN[library](port=site.port.port, protocol=protocol, socket_timeout=PATIENCE) as client:
        assert client.ping() is True
        assert client.set("a", b"\x00\xff\r\n") is True
        assert client.get("a") == b"\x00\xff\r\n"
        assert client.set("a", "2", nx=True) is None
        assert client.set("a", "2", xx=True, get=True) == b"\x00\xff\r\n"
        assert client.incr("n", 5) == 5
        assert client.decr("n") == 4
        assert client.append("a", "x") == 2
        assert client.mset({"x": 1, "y": 2}) is True
        assert client.mget("x", "nope", "y") == [b"1", None, b"2"]
        assert client.exists("x", "y", "nope") == 2
        assert client.delete("x", "nope") == 1
        assert sorted(client.scan_iter(count=1)) == [b"a", b"n", b"y"]
        assert sorted(client.keys("[an]")) == [b"a", b"n"]
        assert client.dbsize() == 3
        with pytest.raises(ERROR[library], match="value is not an integer or out of range"):
            client.incr("a")
        with pytest.raises(ERROR[library], match="unknown command 'PFADD'"):
            client.pfadd("l", 1)
        assert client.flushall() is True
        assert client.get("a") is None


@clients
@protocols
def test_pipelines_and_transactions(site, library, protocol):
    with PLAIN[library](port=site.port.port, protocol=protocol, socket_timeout=PATIENCE) as client:
        with client.pipeline(transaction=False) as pipe:
            for number in range(500):
                pipe.set(f"k{number}", number)
            pipe.get("k499")
            pipe.incr("k499")
            assert pipe.execute() == [True] * 500 + [b"499", 500]
        with client.pipeline(transaction=True) as pipe:
            pipe.set("a", 1).incr("a").get("a").get("nope")
            assert pipe.execute() == [True, 2, b"2", None]


@clients
@protocols
def test_transaction_is_repeated_if_a_watched_key_changes(site, library, protocol):
    with PLAIN[library](port=site.port.port, protocol=protocol, socket_timeout=PATIENCE) as client:
        tries = []

        def double(pipe) -> None:
            value = int(pipe.get("n") or 1)
            tries.append(value)
            if len(tries) < 3:
                client.incr("n")
            pipe.multi()
            pipe.set("n", value * 2)

        assert client.transaction(double, "n") == [True]
        assert (tries, client.get("n")) == ([1, 1, 2], b"4")


@clients
@protocols
def test_lock_class_of_the_clients_works(site, library, protocol):
    """The clients' Lock class sends scripts to release and extend a lock. The node runs them without Lua."""
    with PLAIN[library](port=site.port.port, protocol=protocol, socket_timeout=PATIENCE) as client:
        fences = []
        for _ in range(2):
            lock = client.lock("job", timeout=100, blocking=False)
            with lock:
                assert not client.lock("job", blocking=False).acquire()
                assert lock.owned()
                fences.append(client.execute_command("FENCE", "job", lock.local.token))
                assert lock.extend(100)
                assert 190_000 < client.pttl("job") <= 200_000
                assert lock.extend(300, replace_ttl=True)
                assert 290_000 < client.pttl("job") <= 300_000
                assert lock.reacquire()
                assert 90_000 < client.pttl("job") <= 100_000
            assert not lock.locked()
        assert fences[0] < fences[1]
        assert client.execute_command("FENCE", "job", "whoever") is None
        assert lock.acquire()
        client.set("job", "another holder")
        with pytest.raises(NOT_OWNED[library]):
            lock.release()
        assert client.get("job") == b"another holder"


@clients
@protocols
def test_client_reads_info_and_settings_of_the_server(site, library, protocol):
    with PLAIN[library](port=site.port.port, protocol=protocol, socket_timeout=PATIENCE, client_name="me") as client:
        assert client.client_getname() in (b"me", "me")
        assert client.client_list()[0]["name"] == "me"
        assert client.client_id() >= 1
        assert client.info("cluster")["cluster_enabled"] == 1
        info = client.info()
        assert info["role"] == "master"
        assert info["used_memory"] > 1 << 20
        assert info["raft_term"] == 7
        assert "db0" not in info
        client.set("a", 1)
        assert client.info("keyspace")["db0"]["keys"] == 1
        assert client.config_get("cluster-node-*")["cluster-node-timeout"] == "1500"
        assert client.config_set("cluster-announce-hostname", "h.example") is True
        assert client.config_get("cluster-announce-hostname")["cluster-announce-hostname"] == "h.example"
        commands = client.command()
        assert commands["get"]["arity"] == 2
        assert set(commands["get"]["flags"]) == {"readonly", "fast"}
        assert commands["mset"]["step_count"] == 2
        assert client.command_count() == len(commands)
        assert len(client.execute_command("DEBUG", "DIGEST")) == 40
        assert client.select(0) is True
        assert client.execute_command("RESET") in (b"RESET", "RESET")
        assert client.ping() is True


@pytest.mark.medium
@clients
@protocols
def test_a_cluster_client_starts_and_works(site, library, protocol):
    client = CLUSTER[library](host="127.0.0.1", port=site.port.port, protocol=protocol, socket_timeout=PATIENCE)
    try:
        assert client.set("a{t}", 1) is True
        assert client.get("a{t}") == b"1"
        assert client.incr("n") == 1
        assert client.mset_nonatomic({"x": 1, "y": 2})
        assert client.mget_nonatomic("x", "y") == [b"1", b"2"]
        assert client.delete("x", "y") == 2
        with client.pipeline() as pipe:
            for number in range(50):
                pipe.incrby(f"p{number}", number)
            assert pipe.execute() == list(range(50))
        nodes = client.cluster_nodes()
        shown = nodes[f"127.0.0.1:{site.port.port}"]
        assert shown["node_id"] == ME
        assert shown["flags"] == "myself,master"
        assert shown["slots"] == [["0", "16383"]]
        info = client.cluster_info()
        assert info["cluster_state"] == "ok"
        assert info["cluster_raft_leader"] == ME
        slots = client.cluster_slots()
        assert slots[0, 16383]["primary"][:2] == ("127.0.0.1", site.port.port)
        shards = client.cluster_shards()
        assert len(shards) == 1
        assert ME in str(shards)
        assert client.cluster_keyslot("foo{bar}") == 5061
        assert client.cluster_count_failure_report(ME) == 0
        assert client.cluster_countkeysinslot(client.keyslot("n")) == 1
        assert client.cluster_get_keys_in_slot(client.keyslot("n"), 10) in ([b"n"], ["n"])
        assert client.dbsize() in (52, {f"127.0.0.1:{site.port.port}": 52})
    finally:
        client.close()


@clients
@protocols
def test_commands_that_change_the_cluster(threaded_site, library, protocol):
    site = threaded_site(kv=False)
    with PLAIN[library](port=site.port.port, protocol=protocol, socket_timeout=PATIENCE) as client:
        assert client.execute_command("CLUSTER ADDSLOTS", 1, 2) in (b"OK", True)
        assert client.cluster("ADDSLOTSRANGE", "3", "5") in (b"OK", True)
        with pytest.raises(ERROR[library], match="Slot 3 is already busy"):
            client.cluster("ADDSLOTS", "3")
        assert client.cluster("MEET", "127.0.0.1", "7001") in (b"OK", True)
        assert site.node.calls[:2] == [("add_slots", [1, 2]), ("add_slots", [3, 4, 5])]


@pytest.mark.medium
@clients
def test_asynchronous_clients_read_and_write_keys(library):
    plain = {"redis": redis.asyncio.Redis, "valkey": valkey.asyncio.Valkey}[library]
    cluster = {"redis": redis.asyncio.RedisCluster, "valkey": valkey.asyncio.ValkeyCluster}[library]

    async def main() -> None:
        async with open_site(record(slots=ALL_SLOTS)) as site:
            site.node.set_records([record(port=site.port.port, cport=17000, slots=ALL_SLOTS)])
            for protocol in (2, 3):
                async with plain(port=site.port.port, protocol=protocol) as client:
                    assert await client.set("a", 1) is True
                    assert await client.mget("a", "b") == [b"1", None]
                async with cluster(host="127.0.0.1", port=site.port.port, protocol=protocol) as client:
                    assert await client.set("b", 2) is True
                    assert await client.get("b") == b"2"
                    assert (await client.cluster_info())["cluster_state"] == "ok"
                    assert await client.delete("b") == 1

    asyncio.run(main())


@pytest.mark.medium
def test_client_port_works_under_uvloop():
    uvloop = pytest.importorskip("uvloop")

    async def main() -> None:
        async with open_site() as site:
            client = redis.asyncio.Redis(port=site.port.port)
            async with client, client.pipeline(transaction=False) as pipe:
                for number in range(3000):
                    pipe.set(f"k{number}", "v" * 100)
                pipe.get("k2999")
                assert (await pipe.execute())[-1] == b"v" * 100
            raw = await site.connect()
            raw.writer.write(b"SET a 1\r\nGET a\r\n*1\r\n!\r\n")
            raw.writer.write_eof()
            assert await raw.rest() == b"+OK\r\n$1\r\n1\r\n-ERR Protocol error: expected '$', got '!'\r\n"

    uvloop.run(main())


def heard(pubsub, count):
    """Returns the next `count` messages as (type, pattern, channel, data), with confirmations of subscriptions."""
    found = []
    while len(found) < count:
        message = pubsub.get_message(timeout=PATIENCE)
        assert message is not None
        found.append(tuple(message.values()))
    return found


@clients
@protocols
def test_subscribers_get_messages_by_channel_and_pattern(site, library, protocol):
    binary = b"\xff\r\n\0"
    with PLAIN[library](port=site.port.port, protocol=protocol, socket_timeout=PATIENCE) as client:
        with client.pubsub() as pubsub:
            pubsub.subscribe(binary, "b")
            pubsub.psubscribe("b*")
            assert len(heard(pubsub, 3)) == 3
            assert client.publish(binary, binary) == 1
            assert client.publish("b", "") == 2
            assert heard(pubsub, 1) == [("message", None, binary, binary)]
            assert sorted(heard(pubsub, 2)) == [("message", None, b"b", b""), ("pmessage", b"b*", b"b", b"")]
            assert sorted(client.pubsub_channels()) == [b"b", binary]
            assert client.pubsub_numsub("b", "c") == [(b"b", 1), (b"c", 0)]
            assert client.pubsub_numpat() == 1
            pubsub.ping()
            assert heard(pubsub, 1)[0][0] == "pong"
            pubsub.unsubscribe()
            pubsub.punsubscribe()
            assert sorted(each[3] for each in heard(pubsub, 3)) == [0, 1, 2]
        with client.pipeline(transaction=True) as pipe:
            pipe.set("a", 1).publish("b", 1).incr("a")
            assert pipe.execute() == [True, 0, 2]


@clients
@protocols
def test_cluster_subscribers_get_sharded_messages(site, library, protocol):
    with CLUSTER[library](host="127.0.0.1", port=site.port.port, protocol=protocol, socket_timeout=PATIENCE) as client:
        pubsub = client.pubsub()
        pubsub.ssubscribe("a", "b")
        found = []
        while len(found) < 2:
            found += [message] if (message := pubsub.get_sharded_message(timeout=1)) is not None else []
        assert client.spublish("b", b"\0") == 1
        while (message := pubsub.get_sharded_message(timeout=1)) is None:
            pass
        assert (message["type"], message["channel"], message["data"]) == ("smessage", b"b", b"\0")
        assert sorted(client.pubsub_shardchannels(target_nodes="all")) == [b"a", b"b"]
        assert client.pubsub_shardnumsub("b", target_nodes="all") == [(b"b", 1)]
        pubsub.close()


@clients
def test_asynchronous_subscribers_get_messages(library):
    plain = {"redis": redis.asyncio.Redis, "valkey": valkey.asyncio.Valkey}[library]

    async def main() -> None:
        async with open_site() as site:
            for protocol in (2, 3):
                async with plain(port=site.port.port, protocol=protocol) as client, client.pubsub() as pubsub:
                    await pubsub.subscribe("a")
                    messages = pubsub.listen()
                    assert (await anext(messages))["type"] == "subscribe"
                    assert await client.publish("a", "hello") == 1
                    assert (await anext(messages))["data"] == b"hello"

    asyncio.run(main())


@protocols
def test_asynchronous_cluster_subscribers_get_sharded_messages(protocol):
    """Only redis-py has such a client."""

    async def main() -> None:
        async with open_site(record(slots=ALL_SLOTS)) as site:
            site.node.set_records([record(port=site.port.port, cport=17000, slots=ALL_SLOTS)])
            async with redis.asyncio.RedisCluster(host="127.0.0.1", port=site.port.port, protocol=protocol) as client:
                pubsub, found = client.pubsub(), []
                await pubsub.ssubscribe("a")
                while not found:
                    found += [message] if (message := await pubsub.get_sharded_message(timeout=1)) else []
                assert await client.spublish("a", "hello") == 1
                while not (message := await pubsub.get_sharded_message(timeout=1)):
                    pass
                assert (message["type"], message["data"]) == ("smessage", b"hello")
                await pubsub.aclose()

    asyncio.run(main())


async def test_long_pipeline_succeeds_if_its_own_writes_fill_the_node():
    """The later writes of a long pipeline must wait for the first ones. They must not get `-ERR busy`."""
    async with open_site() as site:
        submit, room = site.node.submit, 3

        def bounded(command: bytes) -> asyncio.Future[bytes | None]:
            if len(site.node.waiting) >= room:
                raise Busy("full")
            return submit(command)

        site.node.submit = bounded
        raw = await site.connect()
        await raw.ask(b"INCR a\r\n" * 50, b"".join(b":%d\r\n" % number for number in range(1, 51)))
        room = 0
        await raw.ask(b"INCR a\r\n", b"-ERR busy: too many proposals are pending, try again later\r\n")


@pytest.mark.medium
def test_client_info_has_all_fields_that_valkey_py_reads(threaded_site):
    """valkey-py raises KeyError if a field is missing."""
    site = threaded_site(limits=Limits(max_clients=10))
    with valkey.Valkey(port=site.port.port) as client:
        client.client_setname("me")
        info = client.client_info()
        assert (info["name"], info["cmd"], info["multi"], info["omem"]) == ("me", "client|info", -1, 0)
        assert client.client_list()[0]["cmd"] == "client|list"
    assert site.node.node_id == ME
