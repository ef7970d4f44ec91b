"""What the commands say about a slow snapshot, an unfit file system, a damaged backup and foreign files."""

from __future__ import annotations

import asyncio
import errno
import gzip
import json
import os
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftfast import StorageError, blocking, portable
from raftfast.cli import backup, bus, run
from raftfast.cli.node_process import HOST, unused_ports
from raftfast.cli.secret import make_secret
from raftfast.node.backup import Backup

pytestmark = pytest.mark.medium


@pytest.fixture
def address(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """The address of a member that has written `monday.backup` to the current folder."""
    monkeypatch.chdir(tmp_path)
    address = f"{HOST}:{unused_ports(1)[0]}"
    make_secret(Path("secret"))
    with blocking.Node("node", peers=[address], secret_file="secret") as node:
        node.counter("visits").add()
        node.save_backup("monday.backup")
        yield address


@pytest.mark.parametrize("command", ["backup --out next", "dump"])
def test_slow_snapshot_names_the_call_without_a_time_limit(address, command, monkeypatch, capsys) -> None:
    monkeypatch.setattr(Backup, "of", lambda *_: asyncio.Event().wait())
    monkeypatch.setattr(bus, "_ANSWER_SECONDS", 0.1)
    assert run([*command.split(), address, "--secret-file", "secret"]) == 1
    assert "if its snapshot takes longer, call `node.save_backup`" in capsys.readouterr().err


def test_slow_snapshot_is_named_on_a_client_port(tmp_path, monkeypatch, capsys) -> None:
    monkeypatch.setattr(backup, "_REPLY_TIMEOUT", 0.1)
    with socket.create_server((HOST, 0)) as silent:
        assert run(["backup", f"{HOST}:{silent.getsockname()[1]}", "--out", str(tmp_path / "next")]) == 1
    assert "its snapshot takes longer" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("code", "cause"), [(errno.EINVAL, "this file system can't sync a directory"), (errno.EIO, os.strerror(errno.EIO))]
)
def test_failed_sync_of_a_folder_is_named(address, code, cause, monkeypatch, capsys) -> None:
    def fsync(fd: int) -> None:
        if os.path.isdir(fd) and not os.path.samestat(os.stat(fd), os.stat("node")):
            raise OSError(code, os.strerror(code))

    monkeypatch.setattr(portable, "fsync", fsync)
    for command in (f"backup {address} --out next --secret-file secret", "restore monday.backup --dir restored"):
        assert run(command.split()) == 1
        assert cause in capsys.readouterr().err
    os.mkdir("empty")
    for folder in ("new", "empty"):
        with pytest.raises(StorageError, match=cause), blocking.Node(folder, bus_port=0):
            pass


def test_damaged_backup_is_reported_as_json(address, capsys) -> None:
    file = Path("monday.backup")
    whole = file.read_bytes()
    for damaged in (whole[:-9], whole[:30], whole + b"x", whole.replace(b"visits", b"Visits")):
        file.write_bytes(damaged)
        assert run(["inspect", "--json", str(file)]) == 1
        out, err = capsys.readouterr()
        assert json.loads(out) == {"file": str(file), "sound": False, "line": None, "reason": err.strip()}


def test_each_command_that_reads_a_backup_names_its_packing(address: str, capsys: pytest.CaptureFixture[str]) -> None:
    commands = (
        "inspect x",
        "inspect --json x",
        "inspect --repair-tail x",
        "dump x",
        "get x a b",
        "restore x --dir new",
    )
    Path("x").write_bytes(gzip.compress(Path("monday.backup").read_bytes()))
    for command in commands:
        assert run(command.split()) == 1
        assert "compressed" in capsys.readouterr().err, command
    assert not Path("new").exists()


def test_inspect_calls_exactly_those_files_temporary_that_the_node_removes(tmp_path, capsys) -> None:
    def start_and_stop() -> None:
        with blocking.Node(tmp_path, bus_port=0) as node:
            node.counter("visits").add()

    own = {"app-1-0123456789abcdef", "nodes.conf.tmp-1-2"}
    names = own | {f"{name}.bak" for name in own} | {"app-monday.backup", "app-1", "nodes.conf.tmp-mine"}
    start_and_stop()
    for name in names:
        (tmp_path / name).touch()
    assert run(["inspect", str(tmp_path)]) == 0
    said = capsys.readouterr().out
    start_and_stop()
    assert {name for name in names if f"temporary  {name}:" in said} == names - set(os.listdir(tmp_path)) == own
