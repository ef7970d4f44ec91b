"""Failover of real servers with ioredis, the client for Node.js."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from real_group import Process, RealGroup, until

pytestmark = pytest.mark.processes


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """`ioredis_writer.js`, in a folder with the unmodified package."""
    if not (shutil.which("node") and shutil.which("npm")):
        pytest.skip("needs node and npm")
    folder = tmp_path_factory.mktemp("node")
    install = ["npm", "install", "--no-audit", "--no-fund", "--prefix", str(folder), "ioredis@6"]
    if subprocess.run(install, capture_output=True, check=False).returncode:
        pytest.skip("npm can't install ioredis")
    return Path(shutil.copy(Path(__file__).with_name("ioredis_writer.js"), folder))


@pytest.fixture(scope="module")
def group(program: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealGroup]:
    with RealGroup(tmp_path_factory.mktemp("group")) as made:
        yield made


@pytest.mark.parametrize("hears_switches", [False, True])
def test_ioredis_continues_after_a_switch_and_loses_no_confirmed_write(
    program: Path, group: RealGroup, tmp_path: Path, hears_switches: bool
) -> None:
    """The connection to a server that hangs stays open. So only a client that hears of the switch leaves it."""
    old = group.wait_settled()
    group.client(old).delete("numbers")
    log = tmp_path / "confirmed"
    errors = f"exec node \"$@\" 2>'{tmp_path}/errors'"
    ports = [str(port) for port in sorted(group.member_ports, key=lambda port: port != group.member_ports[old])]
    writer = Process(["sh", "-c", errors, "", str(program), str(hears_switches).lower(), *ports], log)

    def confirmed() -> set[bytes]:
        return set(log.read_bytes().splitlines())

    try:
        until(lambda: len(confirmed()) > 100, "ioredis writes")
        if hears_switches:
            group.servers[old].freeze()
            group.members[old].freeze()
        else:
            group.servers[old].kill()
        until(lambda: group.primary() != old, "the switch")
        before = len(confirmed())
        until(lambda: len(confirmed()) > before + 100, "ioredis writes to the new primary")
    finally:
        writer.kill()
    assert confirmed() <= group.client(group.primary()).smembers("numbers")
    if hears_switches:
        group.servers[old].thaw()
        group.members[old].thaw()
    else:
        group.servers[old].start()
