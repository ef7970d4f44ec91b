"""A copy of a node's data directory is refused, but not the directory itself on a volume that was mounted again.

The second test needs root, a loop device and mkfs.ext4, and is skipped if one of them is missing.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from real_cluster import PATIENCE

from raftfast.cli.node_process import poll
from raftfast.runtime.storage import Disk
from served_node import ServedNode

NODE_TIMEOUT = ["--node-timeout", "15000"]


def born(folder: Path) -> int:
    """Returns the second in which the folder's lock file was created."""
    fd = os.open(folder / "raftfast.lock", os.O_RDONLY)
    try:
        seconds = Disk().birth_time(fd)
    finally:
        os.close(fd)
    if seconds is None:
        pytest.skip("this file system does not tell when a file was made")
    return seconds


@pytest.mark.parametrize("command", ["cp -r", "cp -a"])
def test_copied_folder_is_refused_until_its_lock_file_is_removed(tmp_path: Path, command: str) -> None:
    with ServedNode(tmp_path / "node", extra=NODE_TIMEOUT, answer_timeout=PATIENCE) as node:
        node.start()
        node.wait_ready(within=PATIENCE)
        assert node.call("SET", "key", "value") == "OK"
        made = born(node.directory)
        poll(lambda: time.time() > made + 1.5, within=PATIENCE, what="the next second, by a file's coarser clock too")
        copy = tmp_path / "copy"
        subprocess.run([*command.split(), str(node.directory), str(copy)], check=True)
        before = (copy / "nodes.conf").read_bytes()
        with ServedNode(copy, extra=NODE_TIMEOUT, answer_timeout=PATIENCE) as second:
            for _ in range(2):  # a second attempt does not help
                second.start()
                assert second.wait_exit(within=PATIENCE) == 1
                loud = second.problems()
                assert len(loud) == 1, loud
                assert f"{copy} is a copy of a node's data directory" in loud[0]
                assert f"remove {copy}/raftfast.lock and start again" in loud[0]
                assert "start in an empty data directory" in loud[0]
                assert (copy / "nodes.conf").read_bytes() == before
            assert node.call("GET", "key") == b"value"
            assert node.stop(within=PATIENCE) == 0
            shutil.rmtree(node.directory)
            (copy / "raftfast.lock").unlink()
            for _ in range(2):
                second.start()
                second.wait_ready(within=PATIENCE)
                assert second.call("GET", "key") == b"value"
                assert second.stop(within=PATIENCE) == 0


def tried(*command: str) -> None:
    """Runs a command that needs root, and skips the test if it fails."""
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    except OSError as error:
        pytest.skip(f"no volume can be made: {error}")
    if done.returncode:
        pytest.skip(f"no volume can be made: {done.stderr.strip()}")


@contextmanager
def mounted(image: Path, folder: Path) -> Iterator[None]:
    folder.mkdir(exist_ok=True)
    tried("mount", "-o", "loop", str(image), str(folder))
    try:
        yield
    finally:
        subprocess.run(["umount", str(folder)], check=True)


def write_on(volume: Path, key: str) -> int:
    """Runs a node on the volume that writes `key`, and returns the volume's device number."""
    with ServedNode(volume / "node", extra=NODE_TIMEOUT, answer_timeout=PATIENCE) as node:
        node.log_path = volume.with_suffix(".log")
        node.start()
        node.wait_ready(within=PATIENCE)
        assert node.call("SET", key, "x") == "OK"
        assert node.call("GET", "first") == b"x"
        assert node.stop(within=PATIENCE) == 0
    return volume.stat().st_dev


def test_folder_on_a_volume_that_was_mounted_again_is_no_copy(tmp_path: Path) -> None:
    """A restarted container may see its volume with another device number, path and owner."""
    image, other, first, second = (tmp_path / name for name in ("image", "other", "first", "second"))
    for path in (image, other):
        with path.open("wb") as file:
            file.truncate(256 << 20)
        tried("mkfs.ext4", "-q", str(path))
    with mounted(image, first):
        before = write_on(first, "first")
        os.chown(first / "node" / "raftfast.lock", 1, 1)
    with mounted(other, first), mounted(image, second):  # the other volume takes the device number
        assert write_on(second, "second") != before
