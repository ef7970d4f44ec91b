"""A TCP proxy on the loopback interface that can have little bandwidth and a delay, and can cut its connections."""

from __future__ import annotations

import asyncio
import threading
import time
from contextlib import suppress
from typing import Self

from raftfast.cli.node_process import HOST, unused_ports

_SEGMENT_BYTES = 4096


class SlowProxy:
    """Forwards the connections of `port` to `target_port`, in a thread. It is fast until `slow_down` is called.

    `carried` counts the bytes towards the target since then. `cuts` counts how often it has cut all connections.
    """

    def __init__(self, target_port: int) -> None:
        (self.port,) = unused_ports(1)
        self.carried = 0
        self.cuts = 0
        self._target_port = target_port
        self._rate = float("inf")
        self._delay = 0.0
        self._cut_at = float("inf")
        self._free_at = {True: 0.0, False: 0.0}
        """When each direction has sent its last segment. All connections share the bandwidth."""
        self._writers: set[asyncio.StreamWriter] = set()
        self._stop = threading.Event()
        self._thread = threading.Thread(target=lambda: asyncio.run(self._serve()))

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        self._stop.set()
        self._thread.join()

    def slow_down(self, rate: float, delay: float, cut_at: int) -> None:
        """Carries `rate` bytes a second each way, `delay` seconds late. Cuts once, when `carried` reaches `cut_at`."""
        self.carried = 0
        self._rate = rate
        self._delay = delay
        self._cut_at = cut_at

    async def _serve(self) -> None:
        async with await asyncio.start_server(self._connect, HOST, self.port):
            await asyncio.to_thread(self._stop.wait)
            self._abort_all()

    def _abort_all(self) -> None:
        for writer in self._writers:
            writer.transport.abort()

    async def _connect(self, outer_reader: asyncio.StreamReader, outer: asyncio.StreamWriter) -> None:
        writers = [outer]
        with suppress(OSError, asyncio.CancelledError):
            inner_reader, inner = await asyncio.open_connection(HOST, self._target_port)
            writers.append(inner)
            self._writers.update(writers)
            inward = self._forward(outer_reader, inner, is_inward=True)
            await asyncio.gather(inward, self._forward(inner_reader, outer, is_inward=False))
        for writer in writers:
            self._writers.discard(writer)
            writer.transport.abort()

    async def _forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, is_inward: bool) -> None:
        loop = asyncio.get_running_loop()
        while not writer.is_closing() and (data := await reader.read(_SEGMENT_BYTES)):
            # A sleep may end late. The next segments make up for that.
            sent_at = max(self._free_at[is_inward], time.monotonic() - 0.05) + len(data) / self._rate
            self._free_at[is_inward] = sent_at
            await asyncio.sleep(sent_at - time.monotonic())
            loop.call_later(self._delay, _write, writer, data)
            if is_inward:
                self._count(len(data))
        await asyncio.sleep(self._delay)
        writer.close()

    def _count(self, nbytes: int) -> None:
        self.carried += nbytes
        if self.carried >= self._cut_at:
            self._cut_at = float("inf")
            self.cuts += 1
            self._abort_all()


def _write(writer: asyncio.StreamWriter, data: bytes) -> None:
    if not writer.is_closing():
        writer.write(data)
