"""A backup that breaks leaves no copy of the state, neither on the member nor beside the tool."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftfast import blocking
from raftfast.cli import run
from raftfast.cli.bus import RequestRefused, open_bus
from raftfast.cli.node_process import HOST, unused_ports
from raftfast.node import admin_requests
from raftfast.node.backup import Backup
from raftfast.node.settings.access import Access

pytestmark = pytest.mark.medium

NO_SECRET = Access(None, None, (None, None, None), False)


@pytest.fixture
def address(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """The address of a member in the folder `node`, which ends no backup for being idle."""
    monkeypatch.setattr(admin_requests, "_IDLE_SECONDS", 1e9)
    monkeypatch.setattr(admin_requests, "_CHECK_SECONDS", 0.01)
    address = f"{HOST}:{unused_ports(1)[0]}"
    with blocking.Node(tmp_path / "node", peers=[address]) as node:
        node.dict("texts", str).set("key", "value")
        node.compact()
        yield address


def wait_for_one_copy(tmp_path: Path) -> None:
    for _ in range(2000):
        if len(files := list((tmp_path / "node").glob("app-*"))) == 1:
            return
        time.sleep(0.01)
    pytest.fail(f"the member keeps {files}")


def test_member_removes_its_copy_if_the_tool_fails(address: str, tmp_path: Path) -> None:
    for _ in range(3):
        assert run(["backup", address, "--out", str(tmp_path / "gone" / "backup")]) == 1
    wait_for_one_copy(tmp_path)


def test_member_keeps_its_copy_for_a_slow_tool_until_it_is_idle_for_too_long(
    address: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(admin_requests, "_PIECE_BYTES", 1)
    with open_bus(NO_SECRET) as bus:
        bus.run(bus.ask(address, "backup"))
        time.sleep(0.1)
        monkeypatch.setattr(admin_requests, "_IDLE_SECONDS", 0.05)
        assert bus.run(bus.ask(address, "piece", offset=0))
        wait_for_one_copy(tmp_path)
        with pytest.raises(RequestRefused, match="the backup has ended"):
            bus.run(bus.ask(address, "piece", offset=1))


@pytest.mark.parametrize("command", [["backup", "--out", "backup"], ["dump"]], ids=["backup", "dump"])
def test_sigterm_leaves_no_file(
    command: list[str], address: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_reading = threading.Event()

    async def hang(backup: Backup, offset: int, size: int) -> None:
        is_reading.set()
        await asyncio.Event().wait()

    monkeypatch.setattr(Backup, "read", hang)
    folder = tmp_path / "tool"
    folder.mkdir()
    arguments = [sys.executable, "-m", "raftfast", *command, address]
    environment = {**os.environ, "TMPDIR": str(folder)}
    with subprocess.Popen(arguments, cwd=folder, env=environment, stderr=subprocess.PIPE) as tool:
        assert is_reading.wait(60)
        assert list(folder.rglob("backup.part-*"))
        tool.terminate()
        _, errors = tool.communicate()
    assert list(folder.iterdir()) == []
    assert (tool.returncode, errors) == (143, b"")
    wait_for_one_copy(tmp_path)
