"""A program loads only the parts of raftfast that it uses, and a running node imports nothing."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
from real_cluster import PATIENCE

from raftfast.cli.node_process import unused_ports

pytestmark = pytest.mark.usefixtures("cached_bytecode")


def output_of(folder: Path, *arguments: str) -> list[str]:
    command = [sys.executable, *arguments]
    ended = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=3 * PATIENCE)
    assert ended.returncode == 0, ended.stderr
    return ended.stdout.splitlines()


@pytest.mark.parametrize(
    ("kind", "lazy"),
    [
        ("raw", "normal"),
        ("typed", "normal"),
        ("blocking-raw", "normal"),
        ("blocking-typed", "normal"),
        ("blocking-typed", "all"),
    ],
)
def test_running_nodes_import_nothing(tmp_path: Path, kind: str, lazy: str) -> None:
    program = str(Path(__file__).with_name("busy_nodes.py"))
    *_, late = output_of(tmp_path, "-X", f"lazy_imports={lazy}", program, kind, *map(str, unused_ports(3)))
    assert json.loads(late) == []


def test_worker_outlasts_a_time_without_file_descriptors(tmp_path: Path) -> None:
    program = """
import asyncio, contextlib, os, resource, raftfast

async def main():
    async with raftfast.Node("data") as node:
        jobs, has_failed, is_done = node.queue("jobs", str), asyncio.Event(), asyncio.Event()

        @jobs.worker(pause=0.1)
        async def send(job):
            has_failed.set()
            with open(os.devnull):
                is_done.set()

        resource.setrlimit(resource.RLIMIT_NOFILE, (200, 200))
        held = []
        with contextlib.suppress(OSError):
            while True:
                held.append(os.open(os.devnull, os.O_RDONLY))
        await jobs.put("mail")
        await has_failed.wait()
        await asyncio.sleep(0.2)
        print(is_done.is_set())
        for each in held:
            os.close(each)
        await is_done.wait()

asyncio.run(main())
"""
    assert output_of(tmp_path, "-c", program) == ["False"]


def test_store_has_all_its_commands_with_lazy_imports(tmp_path: Path) -> None:
    program = """
from raftfast.valkey.store import COMMANDS, KeyValueStore, pack
print(sorted(COMMANDS), KeyValueStore().makes_room(pack([b"DEL", b"key"], 0)))
"""
    (lazy,), (eager,) = (output_of(tmp_path, "-X", f"lazy_imports={each}", "-c", program) for each in ("all", "normal"))
    assert lazy == eager
    assert "ZADD" in lazy
    assert lazy.endswith("True")
