"""The command line's summaries are whole, and its errors give advice that fits the command."""

from __future__ import annotations

import os
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from raftfast.cli import run
from raftfast.cli.node_process import HOST
from raftfast.testing import Cluster


def test_help_cuts_no_summary_off_in_80_columns(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    assert run(["--help"]) == 0
    summaries = capsys.readouterr().out.partition("Commands:")[2]
    assert "transfer" in summaries
    assert "..." not in summaries


def test_status_of_a_web_server_says_that_it_is_no_bus_port(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    class Refusing(BaseHTTPRequestHandler):
        def handle(self) -> None:
            self.request.recv(65536)
            self.wfile.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")

    assert run(["secret", str(tmp_path / "secret")]) == 0
    with HTTPServer((HOST, 0), Refusing) as server:
        thread = threading.Thread(target=server.handle_request)
        thread.start()
        assert run(["status", f"{HOST}:{server.server_port}", "--secret-file", str(tmp_path / "secret")]) == 1
        thread.join()
    assert "this is not the peer port of a node" in capsys.readouterr().err


@pytest.mark.medium
@pytest.mark.parametrize(
    ("words", "advice"),
    [
        ("restore backup --dir {}", "restore the backup into a new or empty data directory"),
        ("recover --dir {} --i-understand-that-acknowledged-writes-may-be-lost", "stop the node first"),
        ("inspect --repair-tail {}", "stop the node first"),
    ],
)
async def test_command_in_the_folder_of_a_running_node_says_what_to_do(
    words: str, advice: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    async with Cluster(2, directory=tmp_path) as cluster:
        await cluster.nodes[0].save_backup("backup")
        folder = next(tmp_path.glob("*/nodes.conf")).parent.name
        assert run(words.format(folder).split()) == 1
    in_use = f"{folder} is in use by another process (pid {os.getpid()})"
    assert capsys.readouterr().err == f"raftfast: {in_use}: {advice}\n"
