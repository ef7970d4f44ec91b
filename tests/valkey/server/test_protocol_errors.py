"""What happens to a client that breaks the protocol: it gets the error, and its connection ends."""

from __future__ import annotations

import pytest
from server_site import PATIENCE, open_site


async def test_client_that_is_still_sending_a_too_long_value_gets_the_error(monkeypatch):
    """If the port closes a socket with unread bytes, the client sees a reset instead of the error."""
    monkeypatch.setattr("raftfast.valkey.server.connection._LINGER_SECONDS", PATIENCE)
    async with open_site() as site:
        raw = await site.connect()
        raw.writer.transport.set_write_buffer_limits(0)  # asyncio can't abort a transport that was closed with data
        raw.writer.write(b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$20971520\r\n" + b"x" * (20 << 20) + b"\r\n")
        await raw.writer.drain()
        assert await raw.rest() == b"-ERR Protocol error: invalid bulk length\r\n"
        raw.writer.close()
        await raw.writer.wait_closed()
        assert site.node.log == []


async def test_client_that_keeps_sending_after_a_protocol_error_is_disconnected(monkeypatch):
    monkeypatch.setattr("raftfast.valkey.server.connection._LINGER_SECONDS", 0.01)
    async with open_site() as site:
        raw = await site.connect()
        raw.writer.write(b"*x\r\n")

        async def send_for_ever() -> None:
            while True:
                raw.writer.write(b"SET a 1\r\n" * 1000)
                await raw.writer.drain()

        with pytest.raises(ConnectionError):
            await send_for_ever()
        assert site.node.log == []


async def test_close_does_not_wait_for_clients_that_made_a_protocol_error():
    async with open_site() as site:
        raw = await site.connect()
        raw.writer.write(b"*x\r\n")
        assert await raw.rest() == b"-ERR Protocol error: invalid multibulk length\r\n"
        await site.port.close()
        assert site.port.clients == 0


@pytest.mark.parametrize("head", [b"POST /a HTTP/1.1\r\n", b"GET / HTTP/1.1\r\nHost: x\r\n", b"post x\r\n"])
async def test_web_page_cannot_make_a_browser_send_commands(head):
    """A web page can make a browser POST a form. Its lines must not run as commands."""
    async with open_site() as site:
        raw = await site.connect()
        raw.writer.write(head + b"\r\nSET a 1\r\nSET b 1\r\n")
        assert b"+OK" not in await raw.rest()
        assert site.node.log == []


@pytest.mark.parametrize(("first", "shown"), [(b"+", "+"), (b"!", "!"), (b" ", "?"), (b"\x1b", "?"), (b"\xff", "?")])
async def test_protocol_error_shows_the_unexpected_byte_if_printable(first, shown):
    async with open_site() as site:
        raw = await site.connect()
        raw.writer.write(b"*1\r\n" + first + b"x\r\n")
        assert await raw.rest() == f"-ERR Protocol error: expected '$', got '{shown}'\r\n".encode()
