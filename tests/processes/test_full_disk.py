"""Real nodes on file systems that get full: they refuse writes in time, or end with their own exit code.

Most tests mount a tmpfs of 2 MiB as root, and are skipped if that is not allowed. One test limits the size of the
process's files instead.
"""

from __future__ import annotations

import errno
import os
import resource
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from real_cluster import PATIENCE

from platforms import linux_only
from raftfast.cli.node_process import HOST, poll
from raftfast.cli.resp_client import ReplyError
from raftfast.runtime.storage import inspect
from served_node import ServedNode

STORAGE_FAILED = 3
MAX_WRITES = 20_000
NODE_TIMEOUT = ["--node-timeout", "15000"]
"""So long that no leader steps down, and no node is marked as failed, because of a slow disk or machine."""


@pytest.fixture
def small_disk(mount_disk: Callable[[str, int], Path]) -> Path:
    return mount_disk("small", 2 << 20)


def node_in(folder: Path, *, reserve: int) -> ServedNode:
    config = folder.parent / f"{folder.name}-{reserve}.toml"
    config.write_text(f"disk_reserve_bytes = {reserve}\n")
    return ServedNode(folder / "node", extra=[*NODE_TIMEOUT, "--config", str(config)], answer_timeout=PATIENCE)


def write_until_refused(node: ServedNode, prefix: str) -> tuple[list[str], str]:
    """Writes keys until one is not acknowledged. Returns the acknowledged keys and the error of the last one."""
    acknowledged: list[str] = []
    with node.client() as client:
        for number in range(MAX_WRITES):
            key = f"{prefix}:{number}"
            try:
                assert client.call("SET", key, key + "x" * 1000) == "OK"
            except (ReplyError, OSError) as error:
                return acknowledged, str(error)
            acknowledged.append(key)
    raise AssertionError("the disk never got full")


def all_there(node: ServedNode, keys: list[str]) -> bool:
    with node.client() as client:
        found = list(client.pipeline(*(("GET", key) for key in keys)))
    return all(value == f"{key}{'x' * 1000}".encode() for key, value in zip(keys, found, strict=True))


def test_node_without_a_reserve_ends_with_code_3_if_the_disk_is_full(small_disk: Path) -> None:
    with node_in(small_disk, reserve=0) as node:
        node.log_path = small_disk.parent / "node.log"
        node.start()
        node.wait_ready(within=PATIENCE)
        acknowledged, _ = write_until_refused(node, "k")
        assert node.wait_exit(within=PATIENCE) == STORAGE_FAILED
        loud = node.problems()
        assert len(loud) == 1, loud
        assert "the node stops" in loud[0]
        assert "No space left on device" in loud[0] or "full" in loud[0]
        assert str(node.directory) in loud[0]
        # On a full disk a start may fail, with an error and without changes. So the disk is enlarged first.
        subprocess.run(["mount", "-o", "remount,size=16m", str(small_disk)], check=True)
        node.start()
        node.wait_ready(within=PATIENCE)
        assert all_there(node, acknowledged)
        print(f"{len(acknowledged)} acknowledged writes, all found after the disk was full")
        assert node.stop(within=PATIENCE) == 0


def test_node_with_a_reserve_refuses_writes_before_the_disk_is_full(small_disk: Path) -> None:
    with node_in(small_disk, reserve=1 << 20) as node:
        node.log_path = small_disk.parent / "node.log"
        node.start()
        node.wait_ready(within=PATIENCE)
        acknowledged, error = write_until_refused(node, "k")
        assert error.startswith("ERR disk: ")
        assert "disk_reserve_bytes" in error
        assert node.running
        with node.client() as client:
            assert client.call("GET", acknowledged[0]) is not None
        assert node.stop(within=PATIENCE) == 0, "there is room for the last rewrite"
        subprocess.run(["mount", "-o", "remount,size=16m", str(small_disk)], check=True)
        node.start()
        node.wait_ready(within=PATIENCE)
        assert all_there(node, acknowledged)
        assert node.call("SET", "more", "room") == "OK"
        assert node.stop(within=PATIENCE) == 0


def test_deletions_are_accepted_on_a_nearly_full_disk_and_free_space(small_disk: Path) -> None:
    """If they were refused like other writes, only a larger disk would help."""
    with node_in(small_disk, reserve=1 << 20) as node:
        node.log_path = small_disk.parent / "node.log"
        node.start()
        node.wait_ready(within=PATIENCE)
        acknowledged, error = write_until_refused(node, "k")
        assert error.startswith("ERR disk: ")
        assert node.call("DEL", acknowledged[0], acknowledged[1]) == 2
        assert node.call("FLUSHALL") == "OK"
        poll(lambda: node.call("SET", "new", "1") == "OK", within=PATIENCE, what="commands are taken again")
        assert node.call("DBSIZE") == 1
        assert node.stop(within=PATIENCE) == 0


@linux_only
def test_node_whose_file_may_not_grow_ends_with_code_3(tmp_path: Path) -> None:
    with node_in(tmp_path, reserve=0) as node:
        node.start()
        node.wait_ready(within=PATIENCE)
        node.call("SET", "before", "1")
        size = os.path.getsize(node.directory / "nodes.conf")
        assert node.pid is not None
        resource.prlimit(node.pid, resource.RLIMIT_FSIZE, (size + 5000, resource.RLIM_INFINITY))
        acknowledged, _ = write_until_refused(node, "k")
        assert node.wait_exit(within=PATIENCE) == STORAGE_FAILED
        assert "short write" in node.last_line() or "too large" in node.last_line()
        node.start()
        node.wait_ready(within=PATIENCE)
        assert all_there(node, acknowledged)
        assert node.call("GET", "before") == b"1"
        assert node.stop(within=PATIENCE) == 0


def last_applied(node: ServedNode) -> int:
    """Returns the index of the last entry that is in the stored state."""
    return int(inspect(node.directory / "nodes.conf").vars["lastApplied"])


def take_inodes(folder: Path) -> list[Path]:
    """Creates files until no inode is free, and returns them."""
    made: list[Path] = []
    while True:
        path = folder / str(len(made))
        try:
            path.touch()
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            return made
        made.append(path)


def test_node_goes_on_if_the_file_system_has_no_free_inodes(small_disk: Path) -> None:
    """There is space, but no new file can be created. The state that can't be stored is in the log."""
    subprocess.run(["mount", "-o", "remount,size=64m,nr_inodes=40", str(small_disk)], check=True)
    config = small_disk.parent / "often.toml"
    config.write_text("disk_reserve_bytes = 1000\nrewrite_min_bytes = 10000\nrewrite_factor = 0.1\n")
    flags = [*NODE_TIMEOUT, "--config", str(config)]
    with ServedNode(small_disk / "node", extra=flags, answer_timeout=PATIENCE) as node:
        node.log_path = small_disk.parent / "node.log"
        node.start()
        node.wait_ready(within=PATIENCE)
        others = take_inodes(small_disk)
        keys = [f"k:{number}" for number in range(200)]
        pipelined(node, keys)
        poll(lambda: "the state can't be stored now" in node.last_line(), within=PATIENCE, what="a rewrite is put off")
        pipelined(node, ["more"])
        before = last_applied(node)
        for other in others:
            other.unlink()
        poll(lambda: last_applied(node) > before, within=PATIENCE, what="it is tried again")
        node.kill()
        node.start()
        node.wait_ready(within=PATIENCE)
        assert all_there(node, [*keys, "more"])
        assert node.stop(within=PATIENCE) == 0


KEYS, VALUE = 20, "x" * 1000
ROLES = ("follower", "learner")


def pipelined(node: ServedNode, keys: list[str]) -> None:
    """Writes all keys in one pipeline, and checks that each is acknowledged."""
    with node.client() as client:
        replies = list(client.pipeline(*(("SET", key, key + VALUE) for key in keys)))
    assert replies == ["OK"] * len(keys), replies[:3]


def follows(node: ServedNode, leader: ServedNode) -> bool:
    return node.number("cluster_raft_last_applied") == leader.number("cluster_raft_last_applied")


def same_state(node: ServedNode, other: ServedNode) -> bool:
    return follows(node, other) and node.text("DEBUG", "DIGEST") == other.text("DEBUG", "DIGEST")


def test_follower_on_a_small_disk_goes_on_until_the_state_itself_fills_it(small_disk: Path, tmp_path: Path) -> None:
    """It is short of space from the start. It frees what it can while the state is small, and then waits for space.

    It is a learner, so it never leads, and the leader goes on alone.
    """
    config = tmp_path / "config.toml"
    config.write_text("max_voters = 1\nrewrite_min_bytes = 100_000\nrewrite_factor = 100.0\n")
    flags = [*NODE_TIMEOUT, "--config", str(config)]
    free = [*flags[:-1], str(tmp_path / "free.toml")]
    (tmp_path / "free.toml").write_text(config.read_text() + "disk_reserve_bytes = 0\n")
    leader = ServedNode(tmp_path / "leader", extra=free, answer_timeout=PATIENCE)
    follower = ServedNode(small_disk / "node", extra=flags, answer_timeout=PATIENCE)
    follower.log_path = tmp_path / "follower.log"
    with leader, follower:
        for node in (leader, follower):
            node.start()
        for node in (leader, follower):
            node.wait_ready(within=PATIENCE)
        assert leader.call("CLUSTER", "MEET", HOST, follower.port, follower.bus_port) == "OK"
        poll(lambda: follower.info()["cluster_raft_role"] in ROLES, within=PATIENCE, what="the follower joins")
        for _ in range(200):  # twice what its disk holds
            pipelined(leader, [f"same:{number}" for number in range(KEYS)])
            poll(lambda: not follower.running or follows(follower, leader), within=PATIENCE, what="it follows")
            assert follower.running, follower.last_line()
        assert any("commands are refused" in line for line in follower.log_lines())

        def waits() -> bool:
            return any("entries wait for space" in line for line in follower.log_lines())

        written = 0
        while not waits():
            keys = [f"more:{number}" for number in range(written, written + KEYS)]
            pipelined(leader, keys)
            written += KEYS
            assert written < 4000, "the disk never got full"
            poll(lambda: waits() or follows(follower, leader), within=PATIENCE, what="it follows, or waits")
        for _ in range(100):
            pipelined(leader, keys)
        assert follower.running
        subprocess.run(["mount", "-o", "remount,size=64m", str(small_disk)], check=True)
        # The leader may mark it as failed or recovered at any time. Then the states are equal a moment later.
        poll(lambda: same_state(follower, leader), within=PATIENCE, what="it catches up, and has the leader's state")
        assert follower.stop(within=PATIENCE) == 0
        assert leader.stop(within=PATIENCE) == 0
