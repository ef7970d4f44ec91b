"""`raftfast bench`: measures the writes per second of a `raftfast serve --kv` cluster, and their latency."""

import asyncio
import json
import math
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from pathlib import Path
from typing import TextIO

import click

from . import client_port
from .bus import endpoint
from .flag_types import Duration, Size
from .node_process import HOST, NodeProcess, ProcessFailed
from .plot import percentile, plot
from .resp_client import encode_command

_KEYS = 10_000
_PERCENTILES = (50, 90, 99, 99.9)
_START_SECONDS = 60.0
_REPLY_SECONDS = 30.0

_NO_CLIENT_PORT = (
    "HOST:PORT must be the client port of `raftfast serve --kv`, without TLS. A service with an embedded node has no "
    "such port. Without HOST:PORT, this command measures a temporary cluster"
)


@click.command("bench")
@click.argument("address", metavar="[HOST:PORT]", required=False)
@click.option("--seconds", default=5.0, show_default=True, type=Duration("s", 0.1, math.inf), help="How long to write.")
@click.option("--clients", default=32, show_default=True, type=click.IntRange(1), help="Number of connections.")
@click.option("--pipeline", default=1, show_default=True, type=click.IntRange(1), help="Writes sent at once.")
@click.option("--size", default=64, show_default=True, type=Size("bytes", 0, 1 << 20), help="Bytes of each value.")
@click.option("--nodes", default=3, show_default=True, type=click.IntRange(1, 9), help="Members to start.")
@click.option("--password-file", type=click.Path(path_type=Path), help="File with the password of the client port.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
@click.option(
    "--plot",
    "picture",
    type=click.File("w", "utf-8", lazy=False),
    metavar="FILE.svg",
    help="Draw throughput and latency over time.",
)
def command(
    address: str | None,
    seconds: float,
    clients: int,
    pipeline: int,
    size: int,
    nodes: int,
    password_file: Path | None,
    as_json: bool,
    picture: TextIO | None,
) -> None:
    """Measure the writes per second of a cluster, and their latency.

    Starts a temporary cluster on this machine. With HOST:PORT, the client port of a `raftfast serve --kv` node,
    measures that node's cluster instead, and deletes the test keys afterwards. The clients use CPU time too.
    """
    password = client_port.read_password(password_file) if password_file else None
    with _cluster(nodes) if address is None else nullcontext([endpoint(address)]) as places:
        load = _Load(places, pipeline, size, password)
        try:
            took = asyncio.run(load.run(clients, seconds))
        except TimeoutError:
            raise click.ClickException(f"bench: a node gave no answer within {_REPLY_SECONDS:g} s") from None
        except (OSError, EOFError) as error:
            raise click.ClickException(f"bench: {error}") from None
    times = sorted(duration for _, duration in load.requests)
    found = {f"p{percent:g}_ms": round(1000 * percentile(times, percent), 3) for percent in _PERCENTILES}
    result = {"writes_per_second": round(len(times) * pipeline / took), "writes": len(times) * pipeline, **found}
    if picture is not None:
        title = f"{result['writes_per_second']:,} writes per second, {clients} clients, values of {size} bytes"
        picture.write(plot(title, load.requests, pipeline, took))
    if as_json:
        click.echo(json.dumps({**result, "clients": clients, "pipeline": pipeline, "size": size, "seconds": took}))
    else:
        click.echo(f"{result['writes_per_second']:,} writes per second")
        click.echo(", ".join(f"{name.removesuffix('_ms')} {value:g} ms" for name, value in found.items()))


@contextmanager
def _cluster(count: int) -> Iterator[list[tuple[str, int]]]:
    """Runs a cluster, and yields the client ports of its members."""
    with ExitStack() as running:
        folder = running.enter_context(tempfile.TemporaryDirectory(prefix="raftfast-bench-"))
        nodes = [running.enter_context(NodeProcess(Path(folder, f"node-{number + 1}"))) for number in range(count)]
        peers = ",".join(f"{HOST}:{node.bus_port}" for node in nodes)
        try:
            for node in nodes:
                node.command += ["--peers", peers]
                node.start()
            for node in nodes:
                node.wait_ready(within=_START_SECONDS)
        except ProcessFailed as error:
            raise click.ClickException(f"bench: {error}") from None
        yield [(HOST, node.port) for node in nodes]


class _Load:
    """Connections that write as fast as they get answers.

    `requests` has the end of each pipeline, in seconds since the start, and its duration.
    """

    def __init__(self, places: list[tuple[str, int]], pipeline: int, size: int, password: bytes | None) -> None:
        self.requests: list[tuple[float, float]] = []
        self._addresses = places
        self._pipeline = pipeline
        self._value = b"x" * size
        self._password = password

    async def run(self, clients: int, seconds: float) -> float:
        """Writes for `seconds`, and returns the time that it really took.

        Raises OSError, or EOFError if a node closes a connection.
        """
        async with asyncio.timeout(seconds + _REPLY_SECONDS):
            await self._check()
            streams = [await self._connect(number) for number in range(clients)]
            began = time.monotonic()
            await asyncio.gather(*(self._write(*each, at, began, began + seconds) for at, each in enumerate(streams)))
        took = time.monotonic() - began
        await self._clean()
        return took

    async def _check(self) -> None:
        """Raises EOFError unless the port speaks the protocol of clients. An error reply is good enough."""
        reader, writer = await asyncio.open_connection(*self._addresses[0])
        try:
            writer.write(encode_command(["PING"]))
            first = await reader.read(1)
        except ConnectionError:
            first = b""
        finally:
            writer.close()
        if first not in (b"+", b"-"):
            raise EOFError(_NO_CLIENT_PORT)

    async def _connect(self, number: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = await asyncio.open_connection(*self._addresses[number % len(self._addresses)])
        if self._password is not None:
            await _exchange(reader, writer, encode_command(["AUTH", self._password]), 1)
        return reader, writer

    async def _write(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, number: int, start: float, until: float
    ) -> None:
        at = number * self._pipeline
        now = time.monotonic()
        while True:  # at least once
            began = now
            keys = [_key(each) for each in range(at, at + self._pipeline)]
            at += self._pipeline
            await _exchange(
                reader, writer, b"".join(encode_command(["SET", key, self._value]) for key in keys), self._pipeline
            )
            now = time.monotonic()
            self.requests.append((now - start, now - began))
            if now >= until:
                break
        writer.close()

    async def _clean(self) -> None:
        reader, writer = await self._connect(0)
        await _exchange(reader, writer, encode_command(["DEL", *map(_key, range(_KEYS))]), 1)
        writer.close()


def _key(number: int) -> str:
    return f"raftfast-bench:{number % _KEYS}"


async def _exchange(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, data: bytes, replies: int) -> None:
    """Sends commands and reads their replies. Raises OSError with the text of the first error."""
    writer.write(data)
    for _ in range(replies):
        line = await reader.readline()
        if not line:
            raise EOFError("the node closed the connection")
        if line.startswith(b"-"):
            raise OSError(line[1:].decode(errors="replace").strip())
