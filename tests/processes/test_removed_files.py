"""If files of a running node are removed, or its whole folder, it writes them again from memory."""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from real_cluster import PATIENCE

from raftfast.cli.node_process import HOST, poll
from raftfast.runtime.storage import app_of, inspect
from served_node import ServedNode

NODE_TIMEOUT = ["--node-timeout", "15000"]
KEYS = 200


def remove_file(folder: Path) -> None:
    (folder / "nodes.conf").unlink()


def remove_state(folder: Path) -> None:
    (app,) = folder.glob("app-*")
    app.unlink()


def is_whole(folder: Path) -> bool:
    """Returns whether a node could start there with its state."""
    app = app_of(inspect(folder / "nodes.conf")) if (folder / "nodes.conf").exists() else None
    return app is not None and (folder / app.name).exists()


@pytest.mark.parametrize("remove", [remove_file, remove_state, shutil.rmtree])
def test_running_node_writes_removed_files_again(tmp_path: Path, remove: Callable[[Path], None]) -> None:
    """Otherwise it would acknowledge writes that nobody could find again."""
    with ServedNode(tmp_path / "node", extra=NODE_TIMEOUT, answer_timeout=PATIENCE) as node:
        node.start()
        node.wait_ready(within=PATIENCE)
        for number in range(KEYS):
            assert node.call("SET", f"before:{number}", "x") == "OK"
        assert node.stop(within=PATIENCE) == 0
        node.start()
        node.wait_ready(within=PATIENCE)
        node_id = node.node_id
        assert node.call("SET", "after", "x") == "OK"
        remove(node.directory)
        assert node.call("SET", "in between", "x") == "OK"
        poll(lambda: is_whole(node.directory), within=PATIENCE, what="all is there again")
        assert sum("writing all files again" in line for line in node.log_lines()) == 1
        node.kill()
        node.start()
        node.wait_ready(within=PATIENCE)
        assert node.node_id == node_id
        for key in ("after", "in between", *(f"before:{number}" for number in range(KEYS))):
            assert node.call("GET", key) == b"x"
        assert node.stop(within=PATIENCE) == 0


def test_node_ends_if_another_one_has_taken_its_folder(tmp_path: Path) -> None:
    """It changes no file of the other node."""
    with ServedNode(tmp_path / "node", extra=NODE_TIMEOUT, answer_timeout=PATIENCE) as node:
        node.start()
        node.wait_ready(within=PATIENCE)
        assert node.call("SET", "key", "old") == "OK"
        node.pause()
        shutil.rmtree(node.directory)
        with ServedNode(node.directory, extra=NODE_TIMEOUT, answer_timeout=PATIENCE) as other:
            other.log_path = tmp_path / "other.log"
            other.start()
            other.wait_ready(within=PATIENCE)
            assert other.call("SET", "key", "new") == "OK"
            node.resume()
            assert node.wait_exit(within=PATIENCE) == 3
            assert f"in use by another process (pid {other.pid})" in node.last_line()
            assert other.call("GET", "key") == b"new"
            assert other.stop(within=PATIENCE) == 0
            other.start()
            other.wait_ready(within=PATIENCE)
            assert other.call("GET", "key") == b"new"
            assert other.stop(within=PATIENCE) == 0


def test_node_ends_if_a_backup_was_restored_in_the_place_of_its_folder(tmp_path: Path) -> None:
    backup = str(tmp_path / "backup")
    with ServedNode(tmp_path / "node", extra=NODE_TIMEOUT, answer_timeout=PATIENCE) as node:
        node.start()
        node.wait_ready(within=PATIENCE)
        assert node.call("SET", "key", "saved") == "OK"
        run_raftfast("backup", f"{HOST}:{node.port}", "--out", backup)
        assert node.call("SET", "key", "later") == "OK"
        node.pause()
        shutil.rmtree(node.directory)
        run_raftfast("restore", backup, "--dir", str(node.directory))
        node.resume()
        assert node.wait_exit(within=PATIENCE) == 3
        assert "was replaced while the node was running" in node.last_line()
        node.start()
        node.wait_ready(within=PATIENCE)
        assert node.call("GET", "key") == b"saved"


def run_raftfast(*arguments: str) -> None:
    subprocess.run([sys.executable, "-m", "raftfast", *arguments], check=True, timeout=PATIENCE)


def test_folder_moved_away_from_a_running_node_is_refused_as_a_copy(tmp_path: Path) -> None:
    """The node goes on at its own path. A start in the moved folder would run the same node twice."""
    moved = tmp_path / "moved"
    with ServedNode(tmp_path / "node", extra=NODE_TIMEOUT, answer_timeout=PATIENCE) as node:
        node.start()
        node.wait_ready(within=PATIENCE)
        assert node.call("SET", "key", "x") == "OK"
        node.directory.rename(moved)
        poll(lambda: is_whole(node.directory), within=PATIENCE, what="all is there again")
        with ServedNode(moved, extra=NODE_TIMEOUT, answer_timeout=PATIENCE) as second:
            second.start()
            assert second.wait_exit(within=PATIENCE) == 1
            assert "is in use by another process" in second.last_line()
            assert node.stop(within=PATIENCE) == 0
            second.start()
            assert second.wait_exit(within=PATIENCE) == 1
            assert "is a copy of a node's data directory" in second.last_line()
