"""Unmodified `redis-cli --cluster` with the plain control plane: what operators do with a cluster over its life.

The tests also run with `valkey-cli` if it is in PATH. conda-forge has it in the package `valkey-server`.
"""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest
from real_cluster import PATIENCE, Cluster

from served_node import ServedNode

PROGRAMS = [name for name in ("redis-cli", "valkey-cli") if shutil.which(name)]
if not PROGRAMS:
    pytest.skip("there is no redis-cli (Debian has it in redis-tools)", allow_module_level=True)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    made = Cluster(tmp_path, kv=False)
    yield made
    made.kill()


@pytest.fixture(params=PROGRAMS)
def said(request: pytest.FixtureRequest) -> Callable[..., str]:
    return partial(output_of, request.param)


def output_of(program: str, command: str, *arguments: object, ok: bool = True) -> str:
    """Returns what the program prints with `--cluster`. Its questions are answered with yes."""
    line = [program, "--cluster", command, *map(str, arguments)]
    done = subprocess.run(line, input="yes\n", capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert not ok or done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def at(node: ServedNode) -> str:
    return f"127.0.0.1:{node.port}"


def slots(node: ServedNode) -> int:
    """Returns how many slots the node says it owns. Uses a new connection, because the node may have been reset."""
    with node.client() as client:
        lines = client.call("CLUSTER", "NODES").decode().splitlines()
    (mine,) = [line.split() for line in lines if "myself" in line]
    ranges = [list(map(int, words.split("-"))) for words in mine[8:] if not words.startswith("[")]
    return sum(each[-1] - each[0] + 1 for each in ranges)


def test_redis_cli_can_create_change_check_and_fix_a_cluster(cluster: Cluster, said: Callable[..., str]) -> None:
    nodes = cluster.start(6)
    first, second, third, *_, last = nodes

    def until_sound(*, replicas: int, masters: int) -> None:
        """Waits until all nodes have applied the last step."""

        def sound(node: ServedNode) -> bool:
            told = said("check", at(node), ok=False)
            roles = re.findall("([MS]): [0-9a-f]{40} ", told)
            return "[ERR]" not in told and (roles.count("S"), roles.count("M")) == (replicas, masters)

        for node in nodes:
            cluster.until(lambda node=node: sound(node), f"{node.name} is sound")

    made = said("create", *map(at, nodes), "--cluster-replicas", 1, "--cluster-yes")
    assert "All 16384 slots covered" in made
    until_sound(replicas=3, masters=3)

    said("del-node", at(first), last.text("CLUSTER", "MYID"))
    said("add-node", at(last), at(first), "--cluster-slave", "--cluster-master-id", third.text("CLUSTER", "MYID"))
    until_sound(replicas=3, masters=3)
    cluster.ask(last, "CLUSTER", "FAILOVER")
    cluster.until(lambda: slots(last) == 5461 and slots(third) == 0, "the replica has taken over")
    until_sound(replicas=3, masters=3)
    said("del-node", at(first), third.text("CLUSTER", "MYID"))
    said("add-node", at(third), at(first))
    until_sound(replicas=2, masters=4)

    one, two = (node.text("CLUSTER", "MYID") for node in (first, second))
    amount = ("--cluster-from", one, "--cluster-to", two, "--cluster-slots", 150, "--cluster-yes")
    said("reshard", at(first), *amount)
    until_sound(replicas=2, masters=4)
    assert (slots(first), slots(second), slots(third)) == (5311, 5612, 0)
    said("rebalance", at(first))
    until_sound(replicas=2, masters=4)
    assert abs(slots(first) - slots(second)) < 5

    assert first.call("CLUSTER", "SETSLOT", 300, "MIGRATING", two) == "OK"
    assert first.call("CLUSTER", "DELSLOTSRANGE", 16200, 16383) == "OK"
    broken = said("check", at(first), ok=False)
    assert "slots are open: 300" in broken
    assert "Not all 16384 slots are covered" in broken
    said("fix", at(first))
    until_sound(replicas=2, masters=4)
    assert "slots are open" not in said("check", at(first))

    assert "6 OK, 0 ERR" in said("set-timeout", at(first), 2500)
    assert last.call("CONFIG", "GET", "cluster-node-timeout")[1] == b"2500"
    assert said("call", at(first), "ping").count("PONG") == 6
    assert re.search("4 (masters|primaries)", said("info", at(first)))


def test_redis_cli_create_also_works_with_the_store(tmp_path: Path, said: Callable[..., str]) -> None:
    """The store decides about its slots and replicas itself, but the command succeeds all the same."""
    cluster = Cluster(tmp_path)
    try:
        nodes = cluster.start(3)
        made = said("create", *map(at, nodes), "--cluster-yes")
        assert "All 16384 slots covered" in made
        cluster.until(lambda: sorted(map(slots, nodes)) == [0, 0, 16384], "one shard")
        assert all(node.call("CLUSTER", "ADDSLOTSRANGE", 0, 5460) == "OK" for node in nodes)
        assert nodes[0].call("SET", "a", "1") == "OK"
        assert nodes[1].call("GET", "a") == b"1"
    finally:
        cluster.kill()
