"""Nodes whose process has no free file descriptor, because idle clients, for example, use them all.

The tests lower the limit of a running process to what it has open. `test_client_port.py` tests what clients notice.
"""

from __future__ import annotations

import os
import resource
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from real_cluster import NODE_TIMEOUT_MS, PATIENCE, applied, boundary, snapshots_installed

from platforms import linux_only
from raftfast.cli.node_process import poll
from served_node import ServedNode

REWRITES = 5


def take_descriptors(node: ServedNode, idle: ExitStack) -> None:
    """Lowers the limit to the descriptors that are open, and fills the gaps with `idle` clients."""
    assert node.pid is not None
    node.call("PING")  # opens the connection that is used from here on
    used = set(map(int, os.listdir(f"/proc/{node.pid}/fd")))
    for _ in range(max(used) + 1 - len(used)):
        client = idle.enter_context(node.client())
        assert client.call("PING") == "PONG"
    used = set(map(int, os.listdir(f"/proc/{node.pid}/fd")))
    resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (len(used), len(used)))


@pytest.fixture
def idle() -> Iterator[ExitStack]:
    with ExitStack() as clients:
        yield clients


@pytest.fixture
def often(tmp_path: Path) -> list[str]:
    """Returns the flags of a node that rewrites its file all the time."""
    config = tmp_path / "often.toml"
    config.write_text("rewrite_min_bytes = 0\nrewrite_factor = 0.1\ntrim_keep = 5\ntrim_keep_time = 0.1\n")
    return ["--config", str(config)]


@linux_only
def test_node_without_free_descriptors_still_stores_its_state(
    tmp_path: Path, often: list[str], idle: ExitStack
) -> None:
    with ServedNode(tmp_path / "node", extra=["--node-timeout", "15000", *often], answer_timeout=PATIENCE) as node:
        node.start()
        node.wait_ready(within=PATIENCE)
        assert node.call("SET", "before", "x") == "OK"
        take_descriptors(node, idle)
        states: set[str] = set()

        def rewritten() -> bool:
            assert node.call("SET", "key", len(states)) == "OK"
            states.update(path.name for path in node.directory.glob("app-*"))
            return len(states) > REWRITES

        poll(rewritten, within=PATIENCE, what=f"{REWRITES} rewrites")
        assert node.running
        assert node.problems() == []
        assert node.stop(within=PATIENCE) == 0


@linux_only
def test_members_without_free_descriptors_bring_a_restarted_one_up_to_date(
    cluster, often: list[str], idle: ExitStack
) -> None:
    """They accept its connection, dial it, and write a snapshot for it."""
    cluster._flags = ["--node-timeout", str(NODE_TIMEOUT_MS), *often]
    cluster.form(3)
    away = next(node for node in cluster.nodes if node is not cluster.leader())
    others = [node for node in cluster.nodes if node is not away]
    away.kill()
    for node in others:
        take_descriptors(node, idle)
    behind, keys = applied(cluster.leader()), list[str]()

    def trimmed() -> bool:
        keys.append(f"key:{len(keys)}")
        cluster.ask(cluster.leader(), "SET", keys[-1], "x")
        return all(boundary(node) > behind for node in others)

    cluster.until(trimmed, "both trim their logs")
    away.start()
    away.wait_ready(within=PATIENCE)
    cluster.until_same()
    assert snapshots_installed(away) == 1
    assert [away.call("GET", key) for key in keys] == [b"x"] * len(keys)
    for node in others:
        assert not [line for line in node.log_lines() if "Traceback" in line]
