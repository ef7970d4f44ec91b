"""The pure package and its tests run without the names that only Linux has. This is not a test on a Mac."""

from __future__ import annotations

import errno
import os
import subprocess
import sys
from pathlib import Path

import pytest
from real_cluster import PATIENCE

from platforms import linux_only
from raftfast import portable
from raftfast.cli.node_process import HOST, NodeProcess
from raftfast.cli.resp_client import ReplyError, RespClient

pytestmark = linux_only

ROOT = Path(__file__).parents[2]

SERVICE = """
import asyncio, fcntl, raftfast
from raftfast.testing import Cluster

async def main():
    async with Cluster(3, directory=".") as cluster:
        node = await cluster.leader()
        async with node.lock("report") as lease:
            lease.check()
            before = len(fcntl.synced)
            print(await node.counter("runs").add(1), len(fcntl.synced) > before)

asyncio.run(main())
"""


@pytest.fixture
def like_macos(monkeypatch: pytest.MonkeyPatch) -> None:
    """Changes the Python of each process that the test starts."""
    monkeypatch.setenv("PYTHONPATH", str(ROOT / "tests/support/like_macos"), prepend=os.pathsep)


def run_pytest(*arguments: str) -> None:
    variables = {name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "RAFTFAST_"))}
    command = [sys.executable, "-m", "pytest", "-qq", "-p", "no:cacheprovider", *arguments]
    done = subprocess.run(command, cwd=ROOT, env=variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_command_of_the_readme_collects_all_tests(like_macos: None) -> None:
    run_pytest("-n", "auto", "--collect-only")


def test_tests_of_twins_and_of_open_files_pass(like_macos: None) -> None:
    run_pytest("tests/hot/test_disk.py", "tests/node/test_node_backup.py", "tests/runtime/test_descriptors.py")


def test_cluster_takes_a_lock_and_syncs_the_drive(like_macos: None, tmp_path: Path) -> None:
    command = [sys.executable, "-c", SERVICE]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert done.stdout == "1 True\n", done.stderr


def test_store_serves_clients_and_limits_the_memory_of_scripts(like_macos: None, tmp_path: Path) -> None:
    with NodeProcess(tmp_path / "node") as node:
        node.start()
        node.wait_ready(within=PATIENCE)
        with RespClient(HOST, node.port, timeout=PATIENCE) as client:
            assert client.call("EVAL", "return 7", 0) == 7
            with pytest.raises(ReplyError, match="memory"):
                client.call("EVAL", "return #string.rep(string.rep('x', 2^20), 200)", 0)


@pytest.mark.parametrize(("code", "falls_back"), [(errno.ENOTSUP, True), (errno.EIO, False)])
def test_plain_fsync_is_used_only_if_the_full_one_is_unsupported(
    code: int, falls_back: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(fd: int, command: int) -> None:
        raise OSError(code, os.strerror(code))

    synced: list[int] = []
    monkeypatch.setattr(portable, "_FULL_FSYNC", -1)
    monkeypatch.setattr("fcntl.fcntl", refuse)
    monkeypatch.setattr("os.fsync", synced.append)
    if falls_back:
        portable.fdatasync(99)
    else:
        with pytest.raises(OSError, match="Input/output error"):
            portable.fdatasync(99)
    assert synced == [99] * falls_back
