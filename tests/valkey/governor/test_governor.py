"""One member and its server, without a real group: when the member gives orders, and how it asks the server."""

from __future__ import annotations

import asyncio
import ssl
from contextlib import closing, nullcontext, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trustme
from real_group import HOST, Process, server_binary, until

from raftfast.cli import run
from raftfast.cli.node_process import unused_ports
from raftfast.valkey.governor import Group, ServerConnection
from raftfast.valkey.governor.keeper import Keeper
from raftfast.valkey.governor.orders import Order
from raftfast.valkey.governor.reports import ServerInfo
from raftfast.valkey.resp.replies import ReplyError


class FakeServer:
    """Takes the place of the connection to a replica without a primary. Keeps the orders."""

    def __init__(self) -> None:
        self.told: list[Order] = []

    async def ask(self) -> ServerInfo:
        return ServerInfo("run", "127.0.0.1:1")

    async def call(self, orders: list[Order]) -> None:
        self.told += orders


@pytest.mark.parametrize("is_outdated", [False, True])
def test_keeper_checks_the_epoch_again_before_each_command(is_outdated: bool) -> None:
    """The process may have been paused after the decision. Then the barrier brings a later decision."""
    group = Group()
    Group.appoint(group, 0, "a:1", "run")

    async def barrier() -> None:
        if is_outdated and len(server.told) == 1:
            Group.depose(group, group.epoch, "")

    server = FakeServer()
    node: Any = SimpleNamespace(state=group, barrier=barrier)
    asyncio.run(Keeper(node, "a:1", server).poll())  # type: ignore[arg-type]
    assert (("REPLICAOF", "NO", "ONE") in server.told) is not is_outdated
    assert len(server.told) == (1 if is_outdated else 8)


def test_server_that_restarts_as_a_primary_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    group = Group()
    answers = [ServerInfo("first"), ServerInfo("second"), ServerInfo("second")]

    async def ask() -> ServerInfo:
        return answers.pop(0)

    async def poll() -> None:
        keeper = Keeper(SimpleNamespace(state=group), "a:1", SimpleNamespace(ask=ask))  # type: ignore[arg-type]
        for _ in range(3):
            await keeper.poll()

    asyncio.run(poll())
    assert [record.message.count("put `replicaof 127.0.0.1 1`") for record in caplog.records] == [1]


@pytest.mark.parametrize(
    ("answer", "error"), [(b"HTTP/1.1 400 Bad Request\r\n", OSError), (b"+OK\r\n" * 20, ReplyError), (b"", OSError)]
)
def test_unexpected_reply_of_a_server_raises_a_known_error(answer: bytes, error: type[Exception]) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1 << 16)
        writer.write(answer)
        writer.close()

    async def ask() -> None:
        async with await asyncio.start_server(serve, HOST, 0) as listener:
            connection = ServerConnection(f"{HOST}:{listener.sockets[0].getsockname()[1]}")
            with closing(connection), pytest.raises(error):
                await connection.ask()

    asyncio.run(ask())


@pytest.mark.parametrize(
    ("refusal", "error"), [(b"-WRONGPASS invalid\r\n", "WRONGPASS"), (b"-ERR AUTH without any password\r\n", None)]
)
def test_wrong_password_is_an_error_but_an_unneeded_one_is_not(refusal: bytes, error: str | None) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            for answer in (refusal, b"-NOAUTH Authentication required.\r\n" if error else b"+PONG\r\n"):
                await reader.read(1 << 16)
                writer.write(answer)

    async def ask() -> None:
        async with await asyncio.start_server(serve, HOST, 0) as listener:
            connection = ServerConnection(f"{HOST}:{listener.sockets[0].getsockname()[1]}", "secret")
            with pytest.raises(ReplyError, match=error) if error else nullcontext():
                assert await connection.call([("PING",)]) == [b"PONG"]
            connection.close()

    asyncio.run(ask())


@pytest.mark.parametrize(
    ("flags", "line"),
    [
        (["127.0.0.1:6379"], "other machines can't reach a server at 127.0.0.1:6379: pass the address of this machine"),
        (["10.0.0.1:6379", "--server-cert", "file"], "--server-cert and --server-key need --server-ca"),
    ],
)
def test_flags_that_cannot_work_are_refused(
    flags: list[str], line: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    peers = "10.0.0.1:36379,10.0.0.2:36379,10.0.0.3:36379"
    assert run(["govern", *flags, "--dir", str(tmp_path / "data"), "--peers", peers]) == 2
    assert line in capsys.readouterr().err
    assert not (tmp_path / "data").exists()


@pytest.mark.processes
def test_connection_to_a_server_uses_a_password_and_tls(tmp_path: Path) -> None:
    ca = trustme.CA()
    front = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca.issue_cert(HOST).configure_cert(front)
    trusted = ssl.create_default_context()
    ca.configure_trust(trusted)
    (port,) = unused_ports(1)
    options = ["--port", str(port), "--bind", HOST, "--dir", str(tmp_path), "--save", "", "--requirepass", "secret"]
    server = Process([server_binary(), *options], tmp_path / "log")

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Takes the place of the server's own TLS, which not every build has."""
        inner_reader, inner_writer = await asyncio.open_connection(HOST, port)
        with closing(writer), closing(inner_writer), suppress(OSError):
            while data := await reader.read(1 << 16):
                inner_writer.write(data)
                writer.write(await inner_reader.read(1 << 16))

    async def ask() -> None:
        async with await asyncio.start_server(forward, HOST, 0, ssl=front) as listener:
            address = f"{HOST}:{listener.sockets[0].getsockname()[1]}"
            with (
                closing(ServerConnection(address, tls=trusted)) as anonymous,
                pytest.raises(ReplyError, match="NOAUTH"),
            ):
                await anonymous.ask()
            with pytest.raises(ssl.SSLError, match="certificate"):
                await ServerConnection(address, tls=ssl.create_default_context()).ask()
            connection = ServerConnection(address, "secret", trusted)
            assert await connection.call([("PING",)]) == [b"PONG"]
            connection.close()
            await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

    try:
        until(lambda: b"Ready to accept" in (tmp_path / "log").read_bytes(), "the server listens")
        asyncio.run(ask())
    finally:
        server.kill()
