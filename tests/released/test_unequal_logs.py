"""Members of a release below level 4, killed with unequal logs, reach that level with equal data (PROTOCOL 13)."""

import asyncio
import json
import shutil
from collections.abc import Mapping
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from unequal_logs import ON_ALL, ON_ONE, ON_TWO, PORTS, members_in, write

from raftfast.cli.node_process import unused_ports
from raftfast.runtime.net.dialer import Dialer
from raftfast.version import since


@pytest.fixture
def peers(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Returns free addresses. A dial of a recorded port goes to them, because another program may have that port."""
    ports = dict(zip(PORTS, unused_ports(3), strict=True))
    want = Dialer.want

    def want_free_ports(dialer: Dialer, targets: Mapping[str, tuple[str, int]]) -> None:
        want(dialer, {key: (host, ports.get(port, port)) for key, (host, port) in targets.items()})

    monkeypatch.setattr(Dialer, "want", want_free_ports)
    return [f"127.0.0.1:{port}" for port in ports.values()]


@pytest.mark.slow
@pytest.mark.parametrize("late", [0, 1, 2])
@pytest.mark.parametrize("release", ["0.1", "0.2", "0.3"])
async def test_any_two_members_raise_the_level_and_keep_what_was_committed(
    release: str, late: int, peers: list[str], tmp_path: Path
) -> None:
    folder = shutil.copytree(Path(__file__).parent / release / "unequal_logs", tmp_path / "members")
    old = json.loads((folder / "state.json").read_text())
    members = members_in(folder, peers)
    first = [member for member in members if member is not members[late]]
    async with AsyncExitStack() as stack, asyncio.timeout(60):
        for member in members:
            stack.push_async_callback(member.abort)
        await asyncio.gather(*(member.start() for member in first))
        assert [member.status().level for member in first] == [since.CALLS] * 2
        await write(first[0], ["new"])
        await members[late].start()
        await asyncio.gather(*(member.barrier() for member in members))

        notes = [list(note) for note in members[0].state.notes]
        undecided = [[name, old["notes"][0][1]] for name in ON_ONE]
        assert notes in ([*old["notes"], ["new", 1]], [*old["notes"], *undecided, ["new", 1]])
        for member in members:
            assert member.state.notes == members[0].state.notes
            assert sorted(member.dict("values", str)) == [*ON_ALL, *ON_TWO, "new"]

        jobs = members[late].queue("jobs", str)
        assert sorted([await jobs.get() for _ in range(len(old["jobs"]) + 1)]) == [*old["jobs"], "new"]
        assert not len(jobs)
