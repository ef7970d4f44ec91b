"""Commands and clients find a lone server by its folder."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from raftfast import TimedOut, blocking
from raftfast.cli import run


@pytest.fixture(autouse=True)
def _only_the_folder(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name in [name for name in os.environ if name.startswith("RAFTFAST_")]:
        monkeypatch.delenv(name)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("RAFTFAST_DIR", "data")


@pytest.mark.parametrize("mode", ["member", "auto"])
def test_commands_reach_the_member_of_the_folder(mode: str, capsys: pytest.CaptureFixture[str]) -> None:
    with blocking.Node.from_env(mode=mode) as node:
        node.dict("ages", int).set("ann", 7)
        assert run(["status", "--json"]) == 0
        assert json.loads(capsys.readouterr().out)["members"][0]["id"] == node.status().node_id
        assert run(["set", "ages", "ann", "8"]) == run(["backup", "--out", "monday"]) == 0
        assert node.dict("ages", int).get("ann") == 8


def test_commands_leave_another_node_alone_that_has_got_the_port(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["status"]) == 1
    assert "no member has left its address in data" in capsys.readouterr().err
    with blocking.Node("data"), blocking.Node("other") as other:
        note = json.loads(Path("data/raftfast.member").read_text())
        note[2] = json.loads(Path("other/raftfast.member").read_text())[2]
        Path("data/raftfast.member").write_text(json.dumps(note))
        assert run(["set", "ages", "ann", "8", "--force"]) == 1
        assert "another node has its address" in capsys.readouterr().err
        assert other.dict("ages", int).get("ann") is None


def test_a_client_follows_the_member_of_the_folder_across_a_restart() -> None:
    with pytest.raises(TimedOut), blocking.Node.from_env(mode="client", ready_timeout=0.05):
        pass
    first = blocking.Node.from_env()
    first.start()
    try:
        with blocking.Node.from_env(mode="client") as client:
            assert client.counter("runs").add() == 1
            first.close()
            with blocking.Node.from_env() as second:
                second.dict("ages", int).set("ann", 7)
                assert next(client.dict("ages", int).watch()).value == 7
    finally:
        first.close()
