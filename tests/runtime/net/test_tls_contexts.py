"""Each TLS context trusts only the CA that it was given, also after `truststore.inject_into_ssl()`."""

from __future__ import annotations

import asyncio
import importlib
import os
import ssl
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import trustme

import raftfast
from raftfast import Node, TimedOut
from raftfast.cli.client_port import client_tls, server_tls
from raftfast.cli.node_process import NodeProcess, unused_ports
from raftfast.cli.resp_client import RespClient
from raftfast.runtime.net import PeerAuth
from raftfast.valkey.governor.connection import ServerConnection

pytestmark = pytest.mark.medium

HOST = "127.0.0.1"

Files = dict[str, tuple[Path, Path, Path]]


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> Files:
    """A certificate and its key from each of two CAs. The third file is always the cluster's CA."""
    folder = tmp_path_factory.mktemp("tls")
    found = {}
    for name in ("cluster", "system"):
        ca = trustme.CA()
        ca.cert_pem.write_to_path(folder / f"{name}.ca")
        issued = ca.issue_cert(HOST)
        issued.cert_chain_pems[0].write_to_path(folder / f"{name}.crt")
        issued.private_key_pem.write_to_path(folder / f"{name}.key")
        found[name] = folder / f"{name}.crt", folder / f"{name}.key", folder / "cluster.ca"
    return found


@pytest.fixture(params=[1, 2], ids=["one truststore", "two truststores"], autouse=True)
def injected(request: pytest.FixtureRequest, files: Files, monkeypatch: pytest.MonkeyPatch) -> Iterator[int]:
    """Injects truststore, and yields the number of its copies. With pip-system-certs, a second one wraps the first."""
    monkeypatch.setenv("SSL_CERT_FILE", str(files["system"][0].with_suffix(".ca")))
    copies = []
    for _ in range(request.param):
        copies.append(importlib.import_module("truststore"))
        copies[-1].inject_into_ssl()
        for name in [name for name in sys.modules if name.partition(".")[0] == "truststore"]:
            del sys.modules[name]
    yield len(copies)
    for copy in reversed(copies):
        copy.extract_from_ssl()


def shake_hands(client: ssl.SSLContext, server: ssl.SSLContext) -> ssl.SSLObject:
    """Connects two contexts in memory, and returns the client's end. Raises the error of the end that refuses."""
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client.wrap_bio(back, there, server_hostname=HOST), server.wrap_bio(there, back, server_side=True)
    for end in ends * 4:
        try:
            end.do_handshake()
            end.read()
        except ssl.SSLWantReadError:
            pass
    assert all(end.version() for end in ends)
    return ends[0]


def contexts_of(port: str, files: tuple[Path, Path, Path]) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    if port == "client port":
        return client_tls(*files), server_tls(*files)
    contexts = PeerAuth.by_certificates(*files).contexts
    return contexts["dialer"], contexts["listener"]


@pytest.mark.parametrize("stranger", ["client", "server"])
@pytest.mark.parametrize("port", ["bus", "client port"])
def test_certificate_of_a_ca_of_the_system_is_refused(files: Files, port: str, stranger: str) -> None:
    client, server = contexts_of(port, files["cluster"])
    foreign_client, foreign_server = contexts_of(port, files["system"])
    shake_hands(client, server)
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(*((foreign_client, server) if stranger == "client" else (client, foreign_server)))


def test_bus_with_a_secret_loads_no_ca_and_issues_no_ticket() -> None:
    contexts = PeerAuth.by_secrets((b"k" * 32,)).contexts
    assert not shake_hands(contexts["dialer"], contexts["listener"]).session.has_ticket
    assert [context.cert_store_stats()["x509"] for context in contexts.values()] == [0, 0]


@pytest.mark.both_loops
async def test_only_a_client_of_the_bus_ca_can_write(files: Files, tmp_path: Path) -> None:
    name = f"{HOST}:{unused_ports(1)[0]}"

    def access(ca: str) -> dict[str, object]:
        return dict(zip(("bus_cert", "bus_key", "bus_ca"), files[ca], strict=True), peers=[name])

    async with Node(tmp_path, listen=name, **access("cluster")):
        async with Node(mode="client", **access("cluster")) as client:
            assert await client.counter("runs").add() == 1
        with pytest.raises(TimedOut):
            await Node(mode="client", ready_timeout=0.5, **access("system")).start()


@pytest.mark.both_loops
async def test_command_line_and_governor_talk_only_to_a_server_of_their_ca(files: Files) -> None:
    class Pong(asyncio.Protocol):
        def connection_made(self, transport: asyncio.Transport) -> None:
            self.transport = transport

        def data_received(self, data: bytes) -> None:
            self.transport.write(b"$4\r\nPONG\r\n")
            self.transport.close()

    def ping(port: int) -> object:
        with RespClient(HOST, port, tls=client_tls(*files["cluster"])) as client:
            return client.call("PING")

    async def answers(ca: str) -> list[object]:
        async with await asyncio.get_running_loop().create_server(Pong, HOST, ssl=server_tls(*files[ca])) as server:
            port = server.sockets[0].getsockname()[1]
            governor = ServerConnection(f"{HOST}:{port}", tls=client_tls(*files["cluster"]))
            found = await asyncio.gather(
                asyncio.to_thread(ping, port), governor.call([("PING",)]), return_exceptions=True
            )
            governor.close()
            return found

    assert await answers("cluster") == [b"PONG", [b"PONG"]]
    assert [type(each) for each in await answers("system")] == [ssl.SSLCertVerificationError] * 2


INJECT = """
import sys, truststore
truststore.inject_into_ssl()
for name in [name for name in sys.modules if name.partition(".")[0] == "truststore"]:
    del sys.modules[name]
"""


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_serve_accepts_only_clients_of_its_ca_if_truststore_is_injected_before_all_imports(
    files: Files, injected: int, loop: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "sitecustomize.py").write_text(INJECT * injected)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    flags = [f"--tls-{flag}={file}" for flag, file in zip(("cert", "key", "ca"), files["cluster"], strict=True)]

    def ping(ca: str) -> object:
        with RespClient(HOST, node.port, tls=client_tls(*files[ca])) as client:
            return client.call("PING")

    with NodeProcess(tmp_path / "data", extra=["--loop", loop, *flags]) as node:
        node.start()
        node.wait_ready(within=60)
        with pytest.raises((ssl.SSLError, ConnectionError)):
            ping("system")
        assert ping("cluster") == "PONG"


def test_no_other_file_creates_a_context() -> None:
    makers = [
        path.name
        for path in Path(raftfast.__file__).parent.rglob("*.py")
        if any(call in path.read_text() for call in ("SSLContext(", "create_default_context(", "ssl=True"))
    ]
    assert makers == ["tls.py"]
