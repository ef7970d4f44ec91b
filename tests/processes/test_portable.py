"""The pure package runs without the names that only Linux has. This is no test on a Mac."""

from __future__ import annotations

import errno
import os
import subprocess
import sys
from pathlib import Path

import pytest
from real_cluster import PATIENCE

from raftfast import portable
from raftfast.cli.node_process import HOST, NodeProcess
from raftfast.cli.resp_client import ReplyError, RespClient

LIKE_MACOS = """
import fcntl, os, pathlib, select, socket, time

socket.TCP_KEEPALIVE = socket.TCP_KEEPIDLE
del socket.TCP_KEEPIDLE, time.CLOCK_BOOTTIME, select.epoll
for name in ("eventfd", "eventfd_read", "eventfd_write", "fdatasync", "pipe2", "pidfd_open", "memfd_create",
             "posix_fallocate", "posix_fadvise", "sched_getaffinity", "getrandom", "O_TMPFILE", "O_DIRECT"):
    vars(os).pop(name, None)

fcntl.F_FULLFSYNC = -1
fcntl.synced = []
def control(fd, command, *others, real=fcntl.fcntl):
    return fcntl.synced.append(fd) if command == fcntl.F_FULLFSYNC else real(fd, command, *others)
fcntl.fcntl = control

def without_proc(real):
    return lambda path, *args, **kwargs: real(str(path).replace("/proc/", "/no-proc/"), *args, **kwargs)
pathlib.Path.exists = without_proc(os.path.exists)
pathlib.Path.open = without_proc(open)
"""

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
def like_macos(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Changes the Python of each process that the test starts."""
    (tmp_path / "sitecustomize.py").write_text(LIKE_MACOS)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("RAFTFAST_NO_EXTENSIONS", "1")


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
