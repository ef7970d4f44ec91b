"""The step in CHANGELOG.md keeps the effects of pydantic patches that an earlier release has applied."""

import asyncio
import json
import subprocess
import sys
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

    async def owners_after_upgrade(name: str) -> list[dict[str, str | None]]:
        members = members_of(NewPatch, tmp_path / name, peers)
        try:
            await asyncio.gather(*(member.start() for member in members))
            await asyncio.gather(*(member.barrier() for member in members))
            async with node_of(NewPatch, peers, mode="client") as client:
                return [node.state.owners for node in (*members, client)]
        finally:
            await asyncio.gather(*(member.abort() for member in members))

    printed = subprocess.check_output([sys.executable, patched_cluster.__file__, tmp_path, *peers], env=env)
    assert json.loads(printed) == [owners] * 3
    assert asyncio.run(owners_after_upgrade("compacted")) == [owners] * 4
    assert asyncio.run(owners_after_upgrade("uncompacted")) == [dict.fromkeys(owners, "team")] * 4
