"""`raftfast backup` if the node, the link or the disk fails: it ends the backup once and names the cause."""

from __future__ import annotations

import socket
import threading
from pathlib import Path

import pytest

from raftfast.cli import run
from raftfast.cli.backup import fetch
from raftfast.cli.resp_client import ReplyError
from raftfast.errors import RaftError, SnapshotError, StorageError
from raftfast.hot import nodesconf
from raftfast.runtime.storage import BackupFile, BackupHead, BackupWriter

APP = b"state" * 300_000
NODES = b"a node line\n"
GOOD = NODES + b"app %d %016x\n" % (len(APP), nodesconf.crc64(APP)) + APP
NAME = b"name"


class ScriptedNode:
    """Stands in for a client whose node serves `data`. `faults` has the errors or other replies to some verbs."""

    def __init__(self, data: bytes = GOOD, **faults: object) -> None:
        self.data = data
        self.faults = faults
        self.verbs: list[str] = []

    def call(self, *words: object) -> object:
        verb = str(words[2])
        self.verbs.append(verb)
        fault = self.faults.get(verb)
        if isinstance(fault, Exception):
            raise fault
        if fault is not None:
            return fault
        if verb == "BEGIN":
            return [NAME, len(self.data), BackupHead(9, 2, 4, None, len(self.data)).encode()]
        assert words[3] == NAME
        return "OK" if verb == "END" else self.data[words[4] : words[4] + words[5]]


ENDED = ReplyError("ERR no such backup: it was ended, or not read for a minute")
LINK = ConnectionError("the node closed the connection")


@pytest.mark.parametrize("end", [None, ENDED, LINK], ids=["ended", "ended already", "dead link"])
def test_a_backup_is_ended_once_after_its_last_read(tmp_path: Path, end):
    node = ScriptedNode(END=end)
    head, size = fetch(node, str(tmp_path / "b"))
    assert node.verbs == ["BEGIN", "READ", "READ", "END"]
    assert (head.index, size) == (9, (tmp_path / "b").stat().st_size)
    BackupFile(str(tmp_path / "b")).close()


@pytest.mark.parametrize("end", [None, ENDED, LINK], ids=["ended", "ended already", "dead link"])
@pytest.mark.parametrize(
    ("faults", "reason", "verbs"),
    [
        ({"READ": LINK}, "closed the connection", ["BEGIN", "READ", "END"]),
        ({"READ": ReplyError("ERR it went wrong")}, "it went wrong", ["BEGIN", "READ", "END"]),
        ({"READ": b""}, "an empty chunk", ["BEGIN", "READ", "END"]),
        ({"BEGIN": [NAME, 7, BackupHead(9, 2, 4, None, 8).encode()]}, "two different sizes", ["BEGIN", "END"]),
        ({"BEGIN": [NAME, 7, b"no head\n"]}, "not a backup of raftfast", ["BEGIN", "END"]),
        ({"BEGIN": "OK"}, "unexpected reply", ["BEGIN"]),
        ({"BEGIN": ReplyError("ERR another backup is open")}, "another backup", ["BEGIN"]),
    ],
)
def test_failed_backup_names_the_first_error_and_leaves_no_file(tmp_path: Path, end, faults, reason, verbs):
    node = ScriptedNode(END=end, **faults)
    with pytest.raises((RaftError, ReplyError, OSError), match=reason):
        fetch(node, str(tmp_path / "b"))
    assert node.verbs == verbs
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("end", [None, ENDED, LINK], ids=["ended", "ended already", "dead link"])
def test_disk_error_at_the_end_of_a_backup_is_reported(tmp_path: Path, monkeypatch, end):
    def full(self) -> int:
        raise StorageError("b: No space left on device")

    monkeypatch.setattr(BackupWriter, "finish", full)
    node = ScriptedNode(END=end)
    with pytest.raises(StorageError, match="No space left"):
        fetch(node, str(tmp_path / "b"))
    assert node.verbs == ["BEGIN", "READ", "READ", "END"]
    assert list(tmp_path.iterdir()) == []


def test_backup_that_is_longer_than_announced_is_refused(tmp_path: Path):
    node = ScriptedNode(READ=b"x" * (len(GOOD) + 1))
    with pytest.raises(SnapshotError, match="more data than it announced"):
        fetch(node, str(tmp_path / "b"))
    assert node.verbs == ["BEGIN", "READ", "END"]
    assert list(tmp_path.iterdir()) == []


def test_backup_from_a_port_that_does_not_reply_suggests_a_secret_file(tmp_path: Path, capsys):
    """A peer port with a secret closes connections that lack it."""
    with socket.create_server(("127.0.0.1", 0)) as bus:

        def close_after_first_bytes() -> None:
            for _ in range(2):
                connection, _ = bus.accept()
                with connection:
                    connection.recv(4096)

        thread = threading.Thread(target=close_after_first_bytes)
        thread.start()
        assert run(["backup", f"127.0.0.1:{bus.getsockname()[1]}", "--out", str(tmp_path / "b")]) == 1
        thread.join()
    assert "add --secret-file if this is a peer port" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []
