"""Limits the number, the time and the handshakes of inbound connections that have not authenticated themselves.

Authenticated links are never counted here (PROTOCOL 1.1).
"""

import asyncio
from collections import deque
from collections.abc import Callable

from raftfast.config import Config
from raftfast.core.connection_eviction import choose_victim, source_of

from .cipher import CLOSED
from .handshake import Handshake
from .link import Link, ip_of
from .peer_auth import PeerAuth
from .stats import LinkStats

_MAX_HANDSHAKE_SECONDS = 5.0
_BURST = 10
_HANDSHAKES_PER_SECOND = 100.0


class Stranger(Handshake):
    """An inbound connection that has not authenticated itself. Its handshake starts when `Strangers` says so.

    It belongs to `strangers`, or to `known` if a peer has authenticated itself at the same address before.
    """

    def __init__(self, strangers: Strangers, known: Strangers, new_link: Callable[[], Link]) -> None:
        super().__init__(strangers.auth, "listener", new_link, self._on_end)
        self._known = known
        self.ip = ""
        self._strangers = strangers
        self._is_started = False
        self._timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.ip = ip_of(transport.get_extra_info("peername"))
        if self._auth.is_known(self.ip):
            self._strangers = self._known
        limit = self._strangers.timeout
        self._timer = asyncio.get_running_loop().call_later(
            limit, self.end, f"it did not authenticate itself within {limit:g} s"
        )
        self._strangers.add(self)

    def data_received(self, data: bytes) -> None:
        is_first = not self._bytes
        if is_first and data[0] != 0x16:
            self.end("it uses no secret")
            return
        super().data_received(data)
        if is_first and self._on_done is not None:
            self._strangers.queue_handshake(self)

    def begin(self) -> None:
        self._is_started = True
        self._advance()

    def _advance(self) -> None:
        if self._is_started:
            super()._advance()

    def _on_end(self, reason: str | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._strangers.remove(self, reason)


class Strangers:
    """The unauthenticated connections of a listener.

    A source with many connections can't keep the others out. If there are too many, the oldest connection of the source
    with the most is closed. Handshakes, which cost much more than connections, alternate between the sources, and the
    newest connection of a source comes first.
    """

    def __init__(self, auth: PeerAuth, config: Config, stats: LinkStats) -> None:
        self.auth = auth
        self._config = config
        self._capacity = config.max_unknown_links
        self._stats = stats
        self._loop = asyncio.get_running_loop()
        self._connections: dict[Stranger, None] = {}
        """All connections, the oldest first."""
        self._waiting: deque[Stranger] = deque()
        self._served: deque[str] = deque(maxlen=self._capacity)
        """Sources in the order of their last handshake."""
        self._tokens = float(_BURST)
        self._counted_at = self._loop.time()
        self._timer: asyncio.TimerHandle | None = None
        self._closed = False

    @property
    def timeout(self) -> float:
        """Seconds that a connection has to authenticate itself."""
        return min(self._config.node_timeout, _MAX_HANDSHAKE_SECONDS)

    def add(self, stranger: Stranger) -> None:
        self._connections[stranger] = None
        if self._closed:
            stranger.end(CLOSED)
        if len(self._connections) > self._capacity:
            choose_victim(self._connections, lambda each: each.ip).end(
                "too many connections have not authenticated themselves"
            )

    def remove(self, stranger: Stranger, reason: str | None) -> None:
        """Removes a connection that has authenticated itself or ended."""
        self._connections.pop(stranger, None)
        if stranger in self._waiting:
            self._waiting.remove(stranger)
        if reason is not None and reason != CLOSED:
            self._stats.refuse(stranger.ip, reason, self._loop.time())

    def descriptors(self) -> list[int]:
        return [stranger.descriptor for stranger in self._connections]

    def queue_handshake(self, stranger: Stranger) -> None:
        """Queues a handshake, since the first bytes of the connection have arrived."""
        self._waiting.append(stranger)
        self._serve()

    def _serve(self) -> None:
        now = self._loop.time()
        self._tokens = min(_BURST, self._tokens + (now - self._counted_at) * _HANDSHAKES_PER_SECOND)
        self._counted_at = now
        while self._waiting and self._tokens >= 1:
            self._tokens -= 1
            self._next().begin()
        if self._waiting and self._timer is None:
            self._timer = self._loop.call_later((1 - self._tokens) / _HANDSHAKES_PER_SECOND, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._serve()

    def _next(self) -> Stranger:
        """Returns the newest connection of the source whose last handshake was longest ago."""
        served = {source: at for at, source in enumerate(self._served)}
        found = min(reversed(self._waiting), key=lambda each: served.get(source_of(each.ip), -1))
        self._waiting.remove(found)
        if (source := source_of(found.ip)) in served:
            self._served.remove(source)
        self._served.append(source)
        return found

    def close(self) -> None:
        """Closes all connections, and those that come later."""
        self._closed = True
        for stranger in list(self._connections):
            stranger.end(CLOSED)
        if self._timer is not None:
            self._timer.cancel()
