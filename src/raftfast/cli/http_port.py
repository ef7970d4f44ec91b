"""The HTTP port of `raftfast serve` and `raftfast govern`, for monitoring: `/livez`, `/readyz` and `/metrics`.

Requests never change the node.
"""

import socket
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from socketserver import ThreadingMixIn
from threading import Thread
from typing import Any, cast
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer

from prometheus_client import CollectorRegistry, make_wsgi_app

from raftfast.errors import NodeClosed
from raftfast.metrics import NodeCollector, look_at
from raftfast.node import Node
lazy from raftfast.valkey.governor import Governor

lazy from .governed_metrics import GovernedCollector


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
