"""The HTTP port of `raftfast serve` and `raftfast govern`, for monitoring: `/livez`, `/readyz` and `/metrics`.

Requests never change the node.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from socketserver import ThreadingMixIn
from threading import Thread
from typing import Any, cast
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer

from prometheus_client import CollectorRegistry, Metric, make_wsgi_app
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from raftfast.errors import NodeClosed
from raftfast.metrics import NodeCollector, look_at
from raftfast.node import Node
from raftfast.valkey.governor import Governor
from raftfast.valkey.governor.reports import ServerInfo

_OF_SERVERS: dict[str, tuple[str, Callable[[ServerInfo], float]]] = {
    "linked": ("1 if the server is a replica that hears its primary", lambda server: server.is_linked),
    "offset_bytes": ("position in the replication stream", lambda server: server.offset),
    "keys": ("number of keys", lambda server: server.keys),
    "disk_error": ("1 if the server refuses writes because it can't save", lambda server: server.cannot_save),
}


class GovernedCollector(Collector):
    """Exports what the members of a group say of their servers."""

    def __init__(self, governor: Governor) -> None:
        self._governor = governor

    def collect(self) -> Iterator[Metric]:
        group = self._governor.group
        servers = self._governor.servers
        yield GaugeMetricFamily("raftfast_governed_epoch", "number of decisions of the group", group.epoch)
        up = GaugeMetricFamily("raftfast_governed_up", "1 if the server answers", labels=["server"])
        primary = GaugeMetricFamily("raftfast_governed_primary", "1 if the server is the primary", labels=["server"])
        counted = GaugeMetricFamily("raftfast_governed_counted", "1 if the server's data counts", labels=["server"])
        for address in group.servers:
            up.add_metric([address], address in servers)
            primary.add_metric([address], address == group.primary and group.is_serving)
            counted.add_metric([address], address in servers and group.counts(address, servers[address]))
        yield from (up, primary, counted)
        for name, (text, value) in _OF_SERVERS.items():
            gauge = GaugeMetricFamily(f"raftfast_governed_{name}", text, labels=["server"])
            for address, server in servers.items():
                gauge.add_metric([address], value(server))
            yield gauge


class _HttpServer(ThreadingMixIn, WSGIServer):
    daemon_threads = True

    def __init__(self, sock: socket.socket, answer: Callable[..., Iterable[bytes]]) -> None:
        host, port = sock.getsockname()[:2]
        super().__init__((host, port), _Handler, bind_and_activate=False)
        self.socket.close()
        self.socket = sock
        self.server_name = host
        self.server_port = port
        self.setup_environ()
        self.set_app(answer)


class _Handler(WSGIRequestHandler):
    timeout = 10
    """Seconds that a client may take to send its request."""

    def log_message(self, format: str, *args: Any) -> None:
        """Logs nothing, because probes come every few seconds."""


@contextmanager
def serving_http(node: Node[Any], sock: socket.socket, governor: Governor | None) -> Iterator[None]:
    """Serves HTTP on the listening socket `sock`, in separate threads, until the context ends.

    With `governor`, the metrics include those of the governed servers.
    """
    registry = CollectorRegistry()
    if governor is not None:
        registry.register(GovernedCollector(governor))
    registry.register(NodeCollector(node))
    metrics = make_wsgi_app(registry)

    def answer(request: dict[str, Any], start: Callable[..., Any]) -> Iterable[bytes]:
        path = request["PATH_INFO"]
        if path == "/metrics":
            return cast(Iterable[bytes], metrics(request, start))
        status, text = _health(node, path)
        start(status, [("Content-Type", "text/plain; charset=utf-8")])
        return [f"{text}\n".encode()]

    with _HttpServer(sock, answer) as server:
        Thread(target=server.serve_forever, name="raftfast-http", daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


def _health(node: Node[Any], path: str) -> tuple[str, str]:
    """Returns the HTTP status and a short text. A node is alive if its event loop answers or has not started yet."""
    if path not in ("/livez", "/readyz"):
        return "404 Not Found", "not found: use /livez, /readyz or /metrics"
    try:
        is_ready, waits_for = look_at(node, lambda: (node.ready, node.status().waits_for))
    except NodeClosed as error:
        is_ready = False
        waits_for = str(error)
    except TimeoutError:
        return "503 Service Unavailable", "the event loop does not answer"
    if is_ready or path == "/livez":
        return "200 OK", "ok"
    return "503 Service Unavailable", waits_for
