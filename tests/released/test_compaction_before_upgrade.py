"""The step in CHANGELOG.md keeps the effects of pydantic patches that an earlier release has applied."""

import asyncio
import json
import subprocess
import sys
from contextlib import AsyncExitStack
from pathlib import Path

import patched_cluster
import pytest
from patched_cluster import NewPatch, members_of, node_of

from earlier_releases import unpack_release
from raftfast.cli.node_process import unused_ports


@pytest.mark.processes
@pytest.mark.parametrize(
    ("commit", "owners"),
    [
        pytest.param("0ea7320", {"before": "team", "direct": None, "queued": None}, id="0.10"),
        pytest.param("1e153a7", {"before": "team", "direct": "team", "queued": None}, id="0.12"),
    ],
)
def test_upgrade_keeps_the_state_only_after_a_compaction(
    tmp_path: Path, commit: str, owners: dict[str, str | None]
) -> None:
    env = unpack_release(commit, tmp_path)
    peers = [f"127.0.0.1:{port}" for port in unused_ports(3)]

    async def upgrade(earlier: subprocess.Popen[str]) -> None:
        async with AsyncExitStack() as stack:
            client = await stack.enter_async_context(node_of(NewPatch, peers, mode="client"))
            assert client.state.owners == owners
            for member in members_of(NewPatch, tmp_path / "compacted", peers):
                print(file=earlier.stdin, flush=True)
                assert await asyncio.to_thread(earlier.stdout.readline) == "killed\n"
                stack.push_async_callback(member.abort)
                await member.start()
                await member.barrier()
                assert member.state.owners == owners

    async def replay() -> None:
        members = members_of(NewPatch, tmp_path / "uncompacted", peers)
        try:
            await asyncio.gather(*(member.start() for member in members))
            await members[0].barrier()
            assert members[0].state.owners == dict.fromkeys(owners, "team")
        finally:
            await asyncio.gather(*(member.abort() for member in members))

    command = [sys.executable, patched_cluster.__file__, tmp_path, *peers]
    with subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as earlier:
        try:
            assert json.loads(earlier.stdout.readline()) == [owners] * 3
            asyncio.run(upgrade(earlier))
        finally:
            earlier.kill()
    asyncio.run(replay())
