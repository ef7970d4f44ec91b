"""A link that can be cut: forwards connections from one port on loopback to another. SIGSTOP cuts it.

Usage: python link.py LISTEN_PORT SERVER_PORT
"""

from __future__ import annotations

import asyncio
import sys

HOST = "127.0.0.1"


async def forward(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    try:
        while data := await source.read(1 << 16):
            target.write(data)
            await target.drain()
    except OSError:
        pass
    finally:
        target.close()


async def main(listen_port: int, server_port: int) -> None:
    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            server_reader, server_writer = await asyncio.open_connection(HOST, server_port)
        except OSError:
            writer.transport.abort()
            return
        await asyncio.gather(forward(reader, server_writer), forward(server_reader, writer))

    async with await asyncio.start_server(accept, HOST, listen_port) as server:
        await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1]), int(sys.argv[2])))
