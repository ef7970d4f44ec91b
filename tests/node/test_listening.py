"""On which addresses the bus listens. The nodes dial nobody, and their sockets are on loopback."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from raftfast import Config, Node
from raftfast.cli.node_process import HOST, unused_ports
from raftfast.node import cluster_hosts
from raftfast.runtime.net import Dialer, Listener, names

SECRET = {"secret": "s" * 16}
IPV4 = "192.0.2.1"
IPV6 = "2001:db8::1"


@pytest.fixture(autouse=True)
def asked(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The addresses on which a node wanted to listen. Those of IPv6 are in use."""
    ips = []
    add_address = Listener.add_address

    def add(listener: Listener, ip: str, port: int) -> None:
        ips.append(ip)
        if ":" in ip:
            raise OSError(errno.EADDRINUSE, "")
        add_address(listener, HOST, port)

    monkeypatch.setattr(Listener, "add_address", add)
    monkeypatch.setattr(Dialer, "want", lambda dialer, targets: None)
    monkeypatch.setattr(cluster_hosts, "_CHECK_SECONDS", 0.01)
    return ips


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(60):
        while not condition():
            await asyncio.sleep(0.01)


@asynccontextmanager
async def waiting_node(folder: Path, listen: str | None = None, **options: Any) -> AsyncIterator[Node]:
    (port,) = unused_ports(1)
    listen = None if listen is None else f"{listen}:{port}"
    node = Node(folder, peers=[f"a:{port}", f"b:{port}"], listen=listen, config=Config(node_timeout=0.1), **options)
    starting = asyncio.create_task(node.start())
    try:
        yield node
        assert not starting.done()
    finally:
        await node.close()
        await asyncio.gather(starting, return_exceptions=True)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("options", "ips", "expected"),
    [
        (SECRET, [IPV6], ["0.0.0.0", "::"]),
        (SECRET, [IPV4, IPV6], ["0.0.0.0", "::"]),
        (SECRET, ["::1"], ["0.0.0.0", "::1"]),
        (SECRET | {"listen": ""}, [IPV6], ["0.0.0.0", "::"]),
        (SECRET | {"announce_ip": IPV6}, [IPV4], ["0.0.0.0", "::"]),
        (SECRET, [IPV4], ["0.0.0.0"]),
        (SECRET, [HOST, "::1", "fe80::1"], ["0.0.0.0"]),
        (SECRET | {"listen": "0.0.0.0"}, [IPV6], ["0.0.0.0"]),
        (SECRET | {"host": "0.0.0.0"}, [IPV6], ["0.0.0.0"]),
        ({"insecure": True}, [IPV6], ["0.0.0.0"]),
        ({}, [IPV6], [HOST]),
    ],
)
def test_ipv6_needs_a_secret_and_a_peer_there(run, tmp_path, fake_names, asked, caplog, options, ips, expected) -> None:
    async def main() -> None:
        async with waiting_node(tmp_path, **options) as node:
            await until(lambda: asked)
            fake_names.addresses["b"] = ips  # a name may appear after the start
            await until(lambda: names.last_addresses("b") and len(asked) >= len(expected))
            await asyncio.sleep(0.05)
            assert asked == expected
            assert node.host == expected[0]

    run(main())
    assert caplog.text.count("the peer port can't listen on IPv6: Address already in use") == len(expected) - 1


async def test_node_follows_the_address_of_a_peer_that_it_does_not_dial(tmp_path, fake_names) -> None:
    async with waiting_node(tmp_path):
        for ip in (IPV4, IPV6):
            fake_names.addresses["b"] = [ip]
            await until(lambda: names.last_addresses("b") == fake_names.addresses["b"])


async def test_node_warns_if_the_name_in_listen_leads_to_loopback(tmp_path, fake_names, caplog) -> None:
    fake_names.addresses["a"] = [HOST]
    async with waiting_node(tmp_path, listen="a", **SECRET):
        await until(lambda: f"peers on other machines can't reach {HOST}: listen on 0.0.0.0" in caplog.messages)
