"""The comparison of the contents of two real servers."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import closing

import pytest
import redis
from real_group import HOST, Process, documented_user, server_binary, until

from raftfast.cli.node_process import unused_ports
from raftfast.valkey.governor import ServerConnection, contents
from raftfast.valkey.resp.replies import ReplyError

pytestmark = pytest.mark.processes

Pair = list[redis.Redis]
LATER = 4_000_000_000_000


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    folder = tmp_path_factory.mktemp("contents")
    ports = unused_ports(2)
    command = [server_binary(), "--bind", HOST, "--dir", str(folder), "--save", "", *documented_user("raftfast")]
    command += ["--user", "blind", "on", ">secret", "+@all", "-@read"]
    started = [Process([*command, "--port", str(port)], folder / f"{port}.log") for port in ports]
    try:
        clients = [redis.Redis(HOST, port) for port in ports]
        until(lambda: all(client.ping() for client in clients), "the servers answer")
        clients[1].config_set("list-max-listpack-size", 3, "set-max-intset-entries", 0, "stream-node-max-entries", 1)
        clients[1].config_set("hash-max-listpack-entries", 0, "zset-max-listpack-entries", 0)
        yield clients
    finally:
        for process in started:
            process.kill()


@pytest.fixture
def pair(servers: Pair, monkeypatch: pytest.MonkeyPatch) -> Pair:
    """Two servers with the same data of each type, which they store in different forms."""
    monkeypatch.setattr(contents, "_CLOCK_SECONDS", 0)
    for client in servers:
        client.flushall()
        client.function_flush()
        client.mset({b"\xff%d" % number: number for number in range(500)})
        client.set("string", "value", pxat=LATER)
        client.rpush("list", *range(20))
        client.sadd("set", *range(20))
        client.zadd("zset", {str(number): number / 3 for number in range(20)})
        client.hset("hash", mapping={str(number): number for number in range(20)})
        for number in (1, 2, 3):
            client.xadd("stream", {"lag": number}, id=f"{number}-0")
        client.xgroup_create("stream", "group", 0)
        client.xclaim("stream", "group", "consumer", 0, ["1-0"], time=1000, force=True)
    return servers


def difference(pair: Pair, user: str = "raftfast") -> str:
    async def compare() -> str:
        one, other = (
            ServerConnection(f"{HOST}:{each.get_connection_kwargs()['port']}", "secret", user=user) for each in pair
        )
        with closing(one), closing(other):
            return await contents.find_difference(one, other)

    return asyncio.run(compare())


def test_equal_data_in_different_forms_is_equal(pair: Pair) -> None:
    assert all(pair[0].dump(key) != pair[1].dump(key) for key in ("list", "set", "zset", "hash", "stream"))
    assert difference(pair) == ""


@pytest.mark.parametrize(
    "write",
    [
        "SET new 1",
        "APPEND string s",
        "PERSIST string",
        "LSET list 5 6",
        "SREM set 3",
        "ZINCRBY zset 0.001 0",
        "HSET hash 3 4",
        f"PEXPIREAT hash {LATER}",
        f"HPEXPIREAT hash {LATER} FIELDS 1 3",
        "XDEL stream 2-0",
        "XACK stream group 1-0",
    ],
)
def test_one_more_write_is_found_on_either_server(pair: Pair, write: str) -> None:
    command, key, *arguments = write.split()
    if command == "HPEXPIREAT" and "hpexpireat" not in pair[0].command():
        pytest.skip("the fields of this server's hashes can't expire")
    pair[0].execute_command(command, key, *arguments)
    assert difference(pair) == difference(pair[::-1]) == f"the key '{key}' of database 0"


def test_other_databases_are_compared(pair: Pair) -> None:
    pair[1].copy("string", "a\nb", destination_db=7)
    assert difference(pair) == r"the key 'a\nb' of database 7"


def test_functions_are_compared(pair: Pair) -> None:
    pair[1].function_load("#!lua name=library\nredis.register_function('one', function() return 1 end)")
    assert difference(pair) == "their functions"


def test_key_that_expires_a_moment_later_on_one_server_is_no_difference(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def let_it_expire(_seconds: float) -> None:
        pair[1].delete("string")

    pair[0].delete("string")
    monkeypatch.setattr(contents.asyncio, "sleep", let_it_expire)
    assert difference(pair) == ""


def test_servers_that_refuse_reads_are_not_taken_for_equal(pair: Pair) -> None:
    with pytest.raises(ReplyError, match="NOPERM"):
        difference(pair, "blind")
