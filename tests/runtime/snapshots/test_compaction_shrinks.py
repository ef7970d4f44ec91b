"""If the state gets small, the folder gets small too, though nothing more is written."""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest

from node_cluster import CONFIG, until
from raftfast import Node
from raftfast.valkey.store import KeyValueStore
from real_nodes import settled
from store_commands import encode_command


def size_of(folder: Path) -> int:
    """Returns the size of all files in a folder. A file that is replaced at this moment counts as 0."""
    size = 0
    for name in os.listdir(folder):
        with suppress(FileNotFoundError):
            size += (folder / name).stat().st_size
    return size


async def test_the_folder_gets_small_after_flushall(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The log is short, so its length is no reason for a rewrite. Without one, deleted data would stay for ever."""
    monkeypatch.setattr("raftfast.runtime.disk_space._CHECK_INTERVAL", 0.01)
    config = replace(CONFIG, rewrite_min_bytes=100_000)
    async with Node(tmp_path / "n", bus_port=0, state_machine=KeyValueStore(), config=config) as node:
        for number in range(50):
            await node.propose(encode_command("SET", f"key:{number}", "x" * 10_000))
        await settled(node._engine)
        assert size_of(tmp_path / "n") > 400_000
        await node.propose(encode_command("FLUSHALL"))
        await until(lambda: size_of(tmp_path / "n") < 10_000, "the folder gets small", lambda: [node])
