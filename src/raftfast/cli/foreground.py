"""Runs `raftfast serve` and `raftfast govern` until they are told to stop, and opens their HTTP port."""

import asyncio
import os
import signal
from collections.abc import Coroutine
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any

import click

from raftfast import Node
from raftfast.valkey import server

if TYPE_CHECKING:
    from raftfast.valkey.governor import Governor


async def run_until(stop: asyncio.Event, work: Coroutine[Any, Any, None]) -> None:
    """Runs `work` until it ends or `stop` is set. Raises the exception that ends it."""
    running = asyncio.ensure_future(work)
    stopping = asyncio.ensure_future(stop.wait())
    await asyncio.wait([running, stopping], return_when=asyncio.FIRST_COMPLETED)
    running.cancel()  # works even while a node waits for its peers; has no effect on a finished task
    stopping.cancel()
    await asyncio.wait([running])
    if not running.cancelled():
        running.result()


def stop_on_signals() -> asyncio.Event:
    """Returns an event that the first SIGTERM, SIGINT or SIGHUP sets. A second signal ends the process at once.

    Call this first: until then, process 1 of a container ignores SIGTERM. SIGHUP means that the terminal was closed. It
    stays ignored if the process was started with `nohup`.
    """
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    signals = [signal.SIGTERM, signal.SIGINT]
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:
        signals.append(signal.SIGHUP)

    def requested() -> None:
        stop.set()
        for number in signals:
            loop.remove_signal_handler(number)
            if number != signal.SIGINT:  # Linux ignores the default effect in process 1 of a container
                signal.signal(number, lambda number, frame: os._exit(128 + number))

    for number in signals:
        loop.add_signal_handler(number, requested)
    return stop


def open_http(
    node: Node[Any], host: str, port: int | None, governor: Governor | None = None
) -> AbstractContextManager[None]:
    """Returns the context in which the HTTP port is open; it does nothing without a port."""
    if port is None:
        return nullcontext()
    try:
        from .http_port import serving_http
    except ModuleNotFoundError:
        raise click.ClickException("--http-port needs prometheus-client; run: pip install prometheus-client") from None
    return serving_http(node, server.bind(host, port), governor)
