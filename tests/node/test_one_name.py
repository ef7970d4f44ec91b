"""If `peers` has one name that may stand for several processes, none of them founds a cluster."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from platforms import linux_only
from raftfast import Node
from raftfast.cli.node_process import unused_ports
from raftfast.runtime.net import dialer, listener, names

pytestmark = linux_only  # the loopback of macOS has only one IPv4 address

IPS = ["127.0.0.1", "127.0.0.2"]


def resolve(monkeypatch: pytest.MonkeyPatch, ips: list[str], bindable: list[str]) -> None:
    """Lets the name `app` lead to `ips`, of which this machine has `bindable`."""

    async def to_dial(host: str) -> list[str]:
        return ips if host == "app" else [host]

    async def to_bind(host: str) -> list[str]:
        return bindable if host == "app" else [host]

    monkeypatch.setattr(dialer, "look_up", to_dial)
    monkeypatch.setattr(listener, "look_up", to_bind)
    monkeypatch.setattr(names, "is_ours", bindable.__contains__)


@pytest.mark.parametrize(("host", "bindable"), [(IPS[0], IPS), ("app", IPS[:1])], ids=["machine", "container"])
def test_process_with_a_part_of_the_name_founds_nothing(host, bindable, tmp_path: Path, monkeypatch) -> None:
    resolve(monkeypatch, IPS, bindable)
    (port,) = unused_ports(1)

    async def main() -> None:
        node = Node(tmp_path / "n", peers=[f"app:{port}"], listen=f"{host}:{port}", secret="s" * 16)
        starting = asyncio.create_task(node.start())
        try:
            while node._engine is None or "give each process its own name" not in node.status().waits_for:
                assert not starting.done(), "it has founded a cluster"
                await asyncio.sleep(0.01)
        finally:
            await node.close()
            await asyncio.gather(starting, return_exceptions=True)

    asyncio.run(asyncio.wait_for(main(), 30))


@pytest.mark.medium
@pytest.mark.parametrize(("host", "ips"), [("app", IPS), ("app", IPS[:1]), (IPS[0], [IPS[0], "::1"])])
def test_process_with_the_whole_name_founds_its_cluster(host, ips, tmp_path: Path, monkeypatch) -> None:
    resolve(monkeypatch, ips, ips)
    (port,) = unused_ports(1)

    async def main() -> None:
        for _ in range(2):
            async with Node(tmp_path / "n", peers=[f"app:{port}"], listen=f"{host}:{port}", secret="s" * 16) as node:
                assert node.members == (f"app:{port}",)

    asyncio.run(asyncio.wait_for(main(), 30))


def test_name_among_others_may_have_unused_addresses(tmp_path: Path, monkeypatch) -> None:
    resolve(monkeypatch, IPS, IPS)
    ports = unused_ports(2)
    peers = [f"app:{port}" for port in ports]

    async def main() -> None:
        nodes = [Node(tmp_path / str(port), peers=peers, listen=f"{IPS[0]}:{port}") for port in ports]
        try:
            await asyncio.gather(*(node.start() for node in nodes))
            assert set(nodes[0].members) == set(peers)
        finally:
            await asyncio.gather(*(node.close() for node in nodes))

    asyncio.run(asyncio.wait_for(main(), 30))
